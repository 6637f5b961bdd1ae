package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"unicode"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
	"github.com/gpupool/gpupool/internal/slurm/stepd"
)

// setMail checks the mail options, and arranges the mail at the job's end.
func (inv *invocation) setMail(s *submission, opts job.Options) error {
	for _, t := range job.MailTypes(opts) {
		if !slices.Contains(strings.Fields("NONE ALL BEGIN END FAIL REQUEUE INVALID_DEPEND STAGE_OUT ARRAY_TASKS TIME_LIMIT TIME_LIMIT_50 TIME_LIMIT_80 TIME_LIMIT_90"), t) {
			return console.BadOption("Invalid --mail-type specification %q: expected BEGIN, END, FAIL, REQUEUE, TIME_LIMIT or ALL", t)
		}
	}
	if job.MailTypes(opts) == nil {
		return nil
	}
	_, err := stepd.FindSendmail()
	if to := opts.Get("mail-user"); strings.HasPrefix(to, "-") || strings.ContainsFunc(to, unicode.IsControl) {
		err = fmt.Errorf("--mail-user=%q is not an address", to)
	}
	if err != nil {
		inv.WarnIgnored(opts, err.Error(), "mail-type")
		// The last --mail-type wins if it is none, so this turns all mail off.
		s.job.Options = append(s.job.Options, job.Option{Name: "mail-type", Value: "none"})
		return nil
	}
	if job.WantsMail(opts, "TIME_LIMIT_50", "TIME_LIMIT_80", "TIME_LIMIT_90") {
		inv.Warnf("--mail-type: no mail is sent at a percentage of the time limit")
	}
	if job.WantsMail(opts, "END", "FAIL", "TIME_LIMIT", "INVALID_DEPEND") {
		s.spec.OnEnd = []string{s.spec.Command[0], "slurm", job.MailCommand}
	}
	return nil
}

// submitArrayMail submits a task that waits for a whole array to end, and then sends its summary mail.
func submitArrayMail(ctx context.Context, api *client.Client, spec apitype.TaskSpec, array uint64) error {
	id := fmt.Sprint(array)
	_, err := api.Submit(ctx, apitype.TaskSpec{
		Name:     "mail-" + id,
		Pool:     spec.Pool,
		GPUs:     "0",
		TTL:      "none",
		Dir:      spec.Dir,
		Shell:    spec.Shell,
		Command:  append(spec.OnEnd, id),
		AfterAny: []uint64{array},
	}, "")
	return err
}

// mailEnd sends the end-of-job mail. If args holds an array's ID, the mail summarises that array. Otherwise mailEnd is
// running as a task's on-end hook, and reports on the task in GPUPOOL_ENDED_TASK.
func (inv *invocation) mailEnd(ctx context.Context, args []string) error {
	submitted, err1 := job.FromEnvironment()
	isArraySummary := len(args) > 0
	id := os.Getenv("GPUPOOL_ENDED_TASK")
	if isArraySummary {
		id = args[0]
	}
	refs, err2 := parseJobRefs([]string{id})
	api, err3 := inv.Connect()
	if err := cmp.Or(err1, err2, err3); err != nil {
		return err
	}
	jobs, err := console.RetryWhileUnavailable(ctx, func() ([]record, error) { return listJobs(ctx, api, client.TaskQuery{}, refs) })
	// An array has the ID of its first task, so a query for that task also returns the others.
	jobs = slices.DeleteFunc(jobs, func(j record) bool { return !isArraySummary && j.ID != refs[0].id })
	if len(jobs) == 0 {
		return cmp.Or(err, errors.New("the job is no longer retained"))
	}
	// For an array, report its first failed task, or else its first cancelled (CA) one, or else its first. As in Slurm,
	// a cancelled job counts as ended, like a completed (CD) one, and not as failed.
	failed := slices.IndexFunc(jobs, func(j record) bool { return j.state().code != "CD" && j.state().code != "CA" })
	cancelled := slices.IndexFunc(jobs, func(j record) bool { return j.state().code == "CA" })
	shown := jobs[0]
	if failed >= 0 {
		shown = jobs[failed]
	} else if cancelled >= 0 {
		shown = jobs[cancelled]
	}
	var event string
	switch {
	case failed >= 0 && job.WantsMail(submitted.Options, "FAIL"):
		event = "Failed"
	case shown.state().code == "TO" && job.WantsMail(submitted.Options, "TIME_LIMIT"):
		event = "Reached time limit"
	case shown.dependencyFailed() && job.WantsMail(submitted.Options, "INVALID_DEPEND"):
		event = "Invalid dependency"
	case job.WantsMail(submitted.Options, "END"):
		event = "Ended"
	default:
		return nil
	}
	what := "Job_id=" + shown.jobID()
	if isArraySummary {
		what = fmt.Sprintf("Array Summary Job_id=%d_* (%[1]d)", shown.Array)
	}
	code, _ := shown.exitStatus()
	subject := fmt.Sprintf("Slurm %s Name=%s %s, Run time %s, %s, ExitCode %d",
		what, shown.name(), event, longDuration(shown.elapsed()), shown.state().name, code)
	return stepd.SendMail(ctx, submitted.Options, subject,
		append(shown.describe(), "Usage="+shown.tresUsage(true /* withUtilization */))...)
}
