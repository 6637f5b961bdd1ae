package commands

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/site/proc"
)

func (c *invocation) srun(ctx context.Context, given Options, command []string) error {
	if len(command) == 0 {
		return &exitError{1, "No command given to execute."}
	}
	if command[0] == ":" {
		return errors.New("heterogeneous jobs are not supported: run each component with its own srun")
	}
	opts := slices.Concat(environmentOptions("SRUN_", newOptionTable(srunOptions)), given)
	if err := c.checkOptions(opts); err != nil {
		return err
	}
	c.warnOf(opts, "srun waits for all of its tasks", "wait")
	switch id := opts.Get("jobid"); {
	case InsideJob() && (id == "" || id == os.Getenv("SLURM_JOB_ID")):
		a, err := currentAllocation()
		if err != nil {
			return err
		}
		return c.srunStep(ctx, a, opts, command, os.Environ())
	case id != "":
		return c.srunInOtherJob(ctx, opts, command)
	}
	// Inside a job the SLURM_ variables describe that job. Outside, some are defaults for srun.
	defaults := slices.DeleteFunc(environmentOptions("SLURM_", newOptionTable("partition= qos= time= account= gres= gpus=")),
		func(Option) bool { return os.Getenv(Variable) != "" })
	return c.srunJob(ctx, slices.Concat(defaults, opts), command)
}

// srunJob submits a job that consists of one step, and stays attached to it.
func (c *invocation) srunJob(ctx context.Context, opts Options, command []string) error {
	s, api, err := c.prepareAttached(ctx, opts, filepath.Base(command[0]), command)
	if err != nil {
		return err
	}
	code, err := c.Foreground(ctx, api, s.spec, opts.Has("pty"))
	return cmp.Or(s.explainRefusal("Unable to allocate resources: ", err), ExitWith(code))
}

// prepareAttached translates a job of srun or salloc.
func (c *invocation) prepareAttached(ctx context.Context, opts Options, name string, command []string) (*submission, *client.Client, error) {
	s, api, err := c.prepare(ctx, opts, name, command)
	if err != nil {
		return nil, nil, err
	}
	if err := s.attachEnvironment(nil); err != nil {
		return nil, nil, err
	}
	c.hintNoGPU(s.job)
	return s, api, c.setDependencies(ctx, api, &s.spec, opts.Get("dependency"))
}

// srunInOtherJob runs a step in an allocation of salloc. In any other job it runs one task on the first
// node, as in srun --jobid=N --pty bash.
func (c *invocation) srunInOtherJob(ctx context.Context, opts Options, command []string) error {
	refs, err := parseJobRefs([]string{opts.Get("jobid")})
	if err != nil {
		return err
	}
	api, err := c.Connect()
	if err != nil {
		return err
	}
	jobs, err := listJobs(ctx, api, client.TaskQuery{States: []string{activeStates}}, refs)
	if err != nil {
		return err
	}
	if len(jobs) == 0 {
		return &exitError{1, fmt.Sprintf("Unable to confirm allocation for job %s: %s", refs[0].text, invalidJob)}
	}
	if jobs[0].option("salloc") != "" {
		if command, err = JoinArguments(opts, command); err != nil {
			return err
		}
	} else {
		for _, s := range opts {
			if !slices.Contains([]string{"jobid", "pty", "overlap", "unbuffered", "quiet"}, s.Name) && ineffective(s.Name) == "" && !isHint(s.Name) {
				c.Warnf("--%s has no effect: with --jobid, srun runs one task on the job's first node", s.Name)
			}
		}
	}
	code, err := c.Exec(ctx, api, jobs[0].ID, command, opts.Has("pty"))
	return cmp.Or(err, ExitWith(code))
}

// srunStep runs a step of the job that this process belongs to.
func (c *invocation) srunStep(ctx context.Context, a *allocation, opts Options, command, env []string) error {
	c.warnOf(opts, "it applies to a job, and this is a step", "begin", "dependency", "hold", "signal")
	if memory := opts.Last("mem", "mem-per-cpu", "mem-per-gpu"); memory.Name != "" && memory.Value != "0" && memory != a.Options.Last(memory.Name) {
		c.warnOf(opts, "steps share the job's memory limit", memory.Name)
	}
	step, err := a.planStep(opts, command, ExportedEnvironment(env, opts.Get("export")))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	step.started = func() { go c.forwardSignals(ctx, step, catchSignals()) }
	setProcessName(launcherName)
	ended, err := c.runStep(ctx, step)
	if err != nil {
		return err
	}
	return ExitWith(ended.code)
}

// forwardSignals passes signals that were sent to srun on to its tasks.
func (c *invocation) forwardSignals(ctx context.Context, s *step, signals <-chan os.Signal) {
	for received := range signals {
		sig, _ := received.(syscall.Signal)
		if s.opts.Has("pty") && (sig == syscall.SIGINT || sig == syscall.SIGQUIT) {
			continue // The terminal has sent it to the program as well.
		}
		kill(proc.Below(os.Getpid()), sig)
		for _, place := range s.places {
			if place.node == s.node {
				continue
			}
			api, err := c.Connect()
			if err == nil {
				err = SignalNode(ctx, api, s.id, place.node, toStep(s.number), sig)
			}
			if err != nil && ctx.Err() == nil {
				c.Errorf("cannot signal the tasks on %s: %s", s.hosts[place.node], err)
			}
		}
	}
}
