package stepd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"mime"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// FindSendmail returns the path of this host's sendmail.
func FindSendmail() (string, error) {
	path, _, err := program.Find("sendmail", "", []string{"PATH=" + os.Getenv("PATH") + ":/usr/sbin:/usr/lib"})
	if err != nil {
		return "", errors.New("this host has no sendmail")
	}
	return path, nil
}

// mailStart reports the start of an attempt. A failure does not stop the job. The end is mailed by another
// task, because a job may end without a supervisor: killed, lost in a reboot, or cancelled in the queue.
func (s *supervisor) mailStart(ctx context.Context, restarts int) {
	id := os.Getenv("GPUPOOL_TASK")
	// If an array gets a single mail, its first task sends it. That task has the array's ID.
	sentByOtherTask := job.MailsWholeArray(s.Options) && id != os.Getenv("GPUPOOL_ARRAY_ID")
	wanted := job.WantsMail(s.Options, "BEGIN") || (restarts != 0 && job.WantsMail(s.Options, "REQUEUE"))
	if sentByOtherTask || !wanted {
		return
	}
	subject := fmt.Sprintf("Slurm Job_id=%s Name=%s Began", id, os.Getenv("GPUPOOL_NAME"))
	if restarts > 0 {
		subject += " again after it was Requeued"
	}
	if err := SendMail(ctx, s.Options, subject, "NodeList="+hostlist.Compress(s.hosts)); err != nil {
		s.Warnf("%s", err)
	}
}

// SendMail sends a mail to the job's --mail-user, or else to this process's user.
func SendMail(ctx context.Context, opts job.Options, subject string, lines ...string) error {
	sendmail, err := FindSendmail()
	if err != nil {
		return fmt.Errorf("no mail was sent: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	to := cmp.Or(opts.Get("mail-user"), job.CurrentUser())
	// -odi delivers before sendmail exits. A delivery in the background would be killed with the task.
	cmd := exec.CommandContext(ctx, sendmail, append([]string{"-i", "-odi", "--"}, strings.Split(to, ",")...)...)
	folded := strings.ReplaceAll(mime.QEncoding.Encode("utf-8", subject), "?= =?", "?=\n =?") // RFC 5322 allows 998 bytes in a line.
	cmd.Stdin = strings.NewReader(fmt.Sprintf("To: %s\nSubject: %s\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\n\n%s\n",
		to, folded, strings.Join(lines, "\n")))
	cmd.WaitDelay = time.Second
	if output, err := cmd.CombinedOutput(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("no mail was sent: %s: %w: %s", sendmail, err, strings.TrimSpace(string(output)))
	}
	return nil
}
