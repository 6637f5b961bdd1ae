package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"mime"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/program"
)

// The supervisor mails the start of a job. Its end is mailed by another task, because a job may end
// without a supervisor: killed, lost in a reboot, or cancelled in the queue.

// MailTypes returns the events of all --mail-type options.
func MailTypes(opts Options) []string {
	if strings.EqualFold(opts.Get("mail-type"), "none") {
		return nil
	}
	types := strings.Fields(strings.ToUpper(strings.Join(opts.List("mail-type"), " ")))
	if slices.Contains(types, "ALL") {
		types = append(types, "BEGIN", "END", "FAIL", "REQUEUE", "INVALID_DEPEND")
	}
	return types
}

func WantsMail(opts Options, events ...string) bool {
	return slices.ContainsFunc(MailTypes(opts), func(t string) bool { return slices.Contains(events, t) })
}

// MailsWholeArray reports whether one mail stands for all tasks of an array.
func MailsWholeArray(opts Options) bool { return opts.Has("array") && !WantsMail(opts, "ARRAY_TASKS") }

func FindSendmail() (string, error) {
	path, _, err := program.Find("sendmail", "", []string{"PATH=" + os.Getenv("PATH") + ":/usr/sbin:/usr/lib"})
	if err != nil {
		return "", errors.New("this host has no sendmail")
	}
	return path, nil
}

// setMail checks the mail options, and arranges the mail at the job's end.
func (c *invocation) setMail(s *submission, opts Options) error {
	for _, t := range MailTypes(opts) {
		if !slices.Contains(strings.Fields("NONE ALL BEGIN END FAIL REQUEUE INVALID_DEPEND STAGE_OUT ARRAY_TASKS TIME_LIMIT TIME_LIMIT_50 TIME_LIMIT_80 TIME_LIMIT_90"), t) {
			return BadOption("Invalid --mail-type specification %q: expected BEGIN, END, FAIL, REQUEUE, TIME_LIMIT or ALL", t)
		}
	}
	if MailTypes(opts) == nil {
		return nil
	}
	_, err := FindSendmail()
	if to := opts.Get("mail-user"); strings.HasPrefix(to, "-") || strings.ContainsFunc(to, unicode.IsControl) {
		err = fmt.Errorf("--mail-user=%q is not an address", to)
	}
	if err != nil {
		c.warnOf(opts, err.Error(), "mail-type")
		s.job.Options = append(s.job.Options, Option{"mail-type", "none"})
		return nil
	}
	if WantsMail(opts, "TIME_LIMIT_50", "TIME_LIMIT_80", "TIME_LIMIT_90") {
		c.Warnf("--mail-type: no mail is sent at a percentage of the time limit")
	}
	if WantsMail(opts, "END", "FAIL", "TIME_LIMIT", "INVALID_DEPEND") {
		s.spec.OnEnd = []string{s.spec.Command[0], "slurm", MailCommand}
	}
	return nil
}

// submitArrayMail submits the task that mails the end of a whole array.
func submitArrayMail(ctx context.Context, api *client.Client, job apitype.TaskSpec, array uint64) error {
	id := strconv.FormatUint(array, 10)
	_, err := api.Submit(ctx, apitype.TaskSpec{
		Name: "mail-" + id, Pool: job.Pool, GPUs: "0", TTL: "none", Dir: job.Dir, Shell: job.Shell,
		Command: append(job.OnEnd, id), AfterAny: []uint64{array},
	}, "")
	return err
}

// mailStart reports the start of an attempt. A failure does not stop the job.
func (s *supervisor) mailStart(ctx context.Context, restarts int) {
	id := os.Getenv("GPUPOOL_TASK")
	if MailsWholeArray(s.Options) && id != os.Getenv("GPUPOOL_ARRAY_ID") || !WantsMail(s.Options, "BEGIN") && (restarts == 0 || !WantsMail(s.Options, "REQUEUE")) {
		return
	}
	subject := fmt.Sprintf("Slurm Job_id=%s Name=%s Began", id, os.Getenv("GPUPOOL_NAME"))
	if restarts > 0 {
		subject += " again after it was Requeued"
	}
	if err := SendMail(ctx, s.Options, subject, "NodeList="+Compress(s.hosts)); err != nil {
		s.Warnf("%s", err)
	}
}

// mailEnd reports the end of the array that args names, or else of the task whose on-end command it is.
func (c *invocation) mailEnd(ctx context.Context, args []string) error {
	j, err1 := FromEnvironment()
	refs, err2 := parseJobRefs([]string{append(args, os.Getenv("GPUPOOL_ENDED_TASK"))[0]})
	api, err3 := c.Connect()
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	}
	jobs, err := Patiently(ctx, func() ([]record, error) { return listJobs(ctx, api, client.TaskQuery{}, refs) })
	jobs = slices.DeleteFunc(jobs, func(j record) bool { return len(args) == 0 && j.ID != refs[0].id })
	if len(jobs) == 0 {
		return cmp.Or(err, errors.New("the job is no longer retained"))
	}
	// The first failure stands for an array. As in Slurm, a cancelled job has ended and not failed.
	failed := slices.IndexFunc(jobs, func(j record) bool { return j.state().code != "CD" && j.state().code != "CA" })
	shown := jobs[max(failed, slices.IndexFunc(jobs, func(j record) bool { return j.state().code != "CD" && failed < 0 }), 0)]
	var event string
	switch {
	case failed >= 0 && WantsMail(j.Options, "FAIL"):
		event = "Failed"
	case shown.state().code == "TO" && WantsMail(j.Options, "TIME_LIMIT"):
		event = "Reached time limit"
	case shown.dependencyFailed() && WantsMail(j.Options, "INVALID_DEPEND"):
		event = "Invalid dependency"
	case WantsMail(j.Options, "END"):
		event = "Ended"
	default:
		return nil
	}
	what := "Job_id=" + shown.jobID()
	if len(args) > 0 {
		what = fmt.Sprintf("Array Summary Job_id=%d_* (%[1]d)", shown.Array)
	}
	code, _ := shown.exitStatus()
	subject := fmt.Sprintf("Slurm %s Name=%s %s, Run time %s, %s, ExitCode %d", what, shown.name(), event, longDuration(shown.elapsed()), shown.state().name, code)
	return SendMail(ctx, j.Options, subject, append(shown.describe(), "Usage="+shown.tresUsage(true))...)
}

func SendMail(ctx context.Context, opts Options, subject string, lines ...string) error {
	sendmail, err := FindSendmail()
	if err != nil {
		return fmt.Errorf("no mail was sent: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	to := cmp.Or(opts.Get("mail-user"), CurrentUser())
	// -odi delivers before sendmail exits. A delivery in the background would be killed with the task.
	cmd := exec.CommandContext(ctx, sendmail, append([]string{"-i", "-odi", "--"}, strings.Split(to, ",")...)...)
	cmd.Stdin = strings.NewReader(fmt.Sprintf("To: %s\nSubject: %s\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\n\n%s\n",
		to, mime.QEncoding.Encode("utf-8", subject), strings.Join(lines, "\n")))
	cmd.WaitDelay = time.Second
	if said, err := cmd.CombinedOutput(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("no mail was sent: %s: %w: %s", sendmail, err, strings.TrimSpace(string(said)))
	}
	return nil
}
