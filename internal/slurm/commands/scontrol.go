package commands

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

const (
	scontrolOptions  = `o,oneliner d,details a,all local M,clusters|cluster=` // in the syntax of newOptionTable
	scontrolOperands = `COMMAND

  show job|node|partition [NAME]    show hostnames|hostlist [LIST]    show config    ping
  hold|release|requeue JOB...       update JobId=JOB [TimeLimit=[+|-]TIME] [StartTime=TIME] [QOS=QOS]`
)

func (inv *invocation) scontrol(ctx context.Context, opts job.Options, args []string) error {
	if len(args) == 0 {
		return errors.New("expected a command such as show job: see scontrol --help")
	}
	switch verb := strings.ToLower(args[0]); verb {
	case "show":
		return inv.show(ctx, opts, args[1:])
	case "hold", "uhold", "release":
		return inv.changeJobs(ctx, args[1:], func(api *client.Client, j record) error {
			if !j.pending() {
				return nil // As in Slurm, a running job is unaffected.
			}
			_, err := api.Act(ctx, j.ID, strings.TrimPrefix(verb, "u")) // uhold is the same as hold.
			return err
		})
	case "requeue":
		// A job that requeues itself gets SIGTERM, possibly before the server responds. Ignore the signal, because
		// submitit treats any non-zero exit code of scontrol as a failure.
		if job.InsideJob() {
			signal.Ignore(syscall.SIGTERM)
		}
		return inv.changeJobs(ctx, args[1:], func(api *client.Client, j record) error { return requeue(ctx, api, j) })
	case "update":
		return inv.update(ctx, args[1:])
	case "ping":
		api, err := inv.Connect()
		if err == nil {
			_, err = api.Whoami(ctx)
		}
		if err == nil {
			fmt.Fprintf(inv.Out, "Slurmctld(primary) at %s is UP\n", api.Server())
		}
		return err
	}
	return fmt.Errorf("invalid keyword: %s; scontrol --help lists the commands that gpupool has", args[0])
}

// changeJobs calls change for the unfinished tasks of the named jobs.
func (inv *invocation) changeJobs(ctx context.Context, lists []string, change func(*client.Client, record) error) error {
	refs, err := parseJobRefs(splitJobLists(lists...))
	if err != nil {
		return err
	}
	if refs == nil {
		return errors.New("too few arguments: expected a job ID")
	}
	api, jobs, err := inv.findJobs(ctx, client.TaskQuery{Everyone: true}, refs)
	if err != nil {
		return err
	}
	active := slices.DeleteFunc(slices.Clone(jobs), record.Terminal)
	err = inv.forEachJob(active, "job %s: %s", func(j record) error { return change(api, j) })
	for _, ref := range refs {
		switch {
		case slices.ContainsFunc(active, ref.matches):
			continue
		case slices.ContainsFunc(jobs, ref.matches):
			inv.Errorf("Job has already finished for job %s; gpupool task rerun submits it again", ref.text)
		default:
			inv.Errorf("%s for job %s", invalidJob, ref.text)
		}
		err = console.ExitWith(1)
	}
	return err
}

func requeue(ctx context.Context, api *client.Client, j record) error {
	switch {
	case j.State == string(work.Yielding):
		return nil // It is already being stopped and requeued.
	case j.pending():
		return console.Failf(pendingJob)
	case j.option("requeue") == "0":
		return errors.New("it was submitted with --no-requeue")
	}
	if j.State == string(work.Starting) { // A script can requeue itself before the server has recorded its start.
		if err := awaitStart(ctx, api, j.ID); err != nil {
			return err
		}
	}
	_, err := api.Act(ctx, j.ID, "preempt")
	return err
}

func awaitStart(ctx context.Context, api *client.Client, id uint64) error {
	for console.Sleep(ctx, 20*time.Millisecond) {
		if task, err := api.Task(ctx, id); err != nil || task.State != string(work.Starting) {
			return err
		}
	}
	return ctx.Err()
}

func (inv *invocation) update(ctx context.Context, args []string) error {
	var jobs []string
	var change apitype.TaskChange
	var extension time.Duration
	for i := 0; i < len(args); i++ {
		key, value, _ := strings.Cut(args[i], "=")
		ok := true
		switch strings.ToLower(key) {
		case "job", "jobid":
			if value == "" && i+1 < len(args) { // The ID is a separate word, as in "update job 7".
				i++
				value = args[i]
			}
			jobs = append(jobs, value)
		case "timelimit":
			change.MaxRuntime, extension, ok = parseNewLimit(value)
		case "timelimit+", "timelimit-": // TimeLimit+=30 means TimeLimit=+30.
			change.MaxRuntime, extension, ok = parseNewLimit(key[len(key)-1:] + value)
		case "starttime":
			var at time.Time
			at, ok = parseTime(value, time.Now(), true /* future */)
			change.Begin = at.UTC().Format(time.RFC3339)
		case "qos":
			change.Priority = value
		case "nice":
			nice, err := strconv.Atoi(value)
			change.Priority = priorityOfNice(nice)
			ok = err == nil
		default:
			return fmt.Errorf("update of %s is not supported: expected JobId with TimeLimit, StartTime, QOS or Nice", key)
		}
		if !ok {
			return fmt.Errorf("invalid value in %s", args[i])
		}
	}
	return inv.changeJobs(ctx, jobs, func(api *client.Client, j record) error {
		jobChange := change
		if extension != 0 {
			if j.timeLimit() == 0 || j.timeLimit()+extension <= 0 {
				return errors.New("it has no time limit that can be changed by that much")
			}
			jobChange.MaxRuntime = (j.timeLimit() + extension).String()
		}
		_, err := api.Change(ctx, j.ID, jobChange)
		return err
	})
}

// parseNewLimit parses the value of TimeLimit=. It returns an absolute limit in the API's format or, if text starts
// with + or -, the difference from the current limit.
func parseNewLimit(text string) (limit string, difference time.Duration, ok bool) {
	if job.HasAnyPrefix(text, "+", "-") {
		difference, ok = job.ParseTimeLimit(text[1:])
		if text[0] == '-' {
			difference = -difference
		}
		return "", difference, ok
	}
	d, ok := job.ParseTimeLimit(text)
	if d == 0 {
		return "none", 0, ok
	}
	return d.String(), 0, ok
}
