package commands

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

const (
	scontrolOptions  = `o,oneliner d,details a,all local M,clusters|cluster=` // in the syntax of newOptionTable
	scontrolOperands = `COMMAND

  show job|node|partition|reservation [NAME]    show hostnames|hostlist [LIST]    show config    ping
  hold|release|requeue JOB...
  update JobId=JOB [TimeLimit=[+|-]TIME] [TimeMin=TIME] [StartTime=TIME] [QOS=QOS] [Partition=LIST] [Gres=gpu:TYPE:N]`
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
