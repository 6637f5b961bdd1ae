package commands

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
	"github.com/gpupool/gpupool/internal/slurm/stepd"
)

// srun runs a command in one of three ways: as a step of the job that it is called from, in the job that --jobid names,
// or else as a new job.
func (inv *invocation) srun(ctx context.Context, given job.Options, command []string) error {
	if len(command) == 0 {
		return console.Failf("No command given to execute.")
	}
	if command[0] == ":" {
		return errors.New("heterogeneous jobs are not supported: run each component with its own srun")
	}
	opts, err := inv.settleOptions(environmentOptions("SRUN_", newOptionTable(srunOptions)), given)
	if err != nil {
		return err
	}
	inv.WarnIgnored(opts, "srun waits for all of its tasks", "wait")
	switch id := opts.Get("jobid"); {
	case job.InsideJob() && (id == "" || id == os.Getenv("SLURM_JOB_ID")):
		return inv.inJob().RunStep(ctx, opts, command)
	case id != "":
		return inv.srunInOtherJob(ctx, opts, command)
	}
	// Inside a job the SLURM_ variables describe that job. Outside, some are defaults for srun.
	var defaults job.Options
	if os.Getenv(job.Variable) == "" { // The environment was not inherited from a job.
		defaults = environmentOptions("SLURM_", newOptionTable("partition= qos= time= account= gres= gpus="))
	}
	return inv.srunJob(ctx, slices.Concat(defaults, opts), command)
}

// srunJob submits a job that consists of one step, and stays attached to it.
func (inv *invocation) srunJob(ctx context.Context, opts job.Options, command []string) error {
	s, api, err := inv.prepareAttached(ctx, opts, filepath.Base(command[0]), command)
	if err != nil {
		return err
	}
	code, err := inv.cli.Foreground(ctx, api, s.spec, opts.Has("pty"))
	return cmp.Or(s.explainRefusal("Unable to allocate resources: ", err), console.ExitWith(code))
}

// prepareAttached translates a job of srun or salloc into a task spec.
func (inv *invocation) prepareAttached(ctx context.Context, opts job.Options, name string, command []string) (*submission, *client.Client, error) {
	s, api, err := inv.prepare(ctx, opts, name, command)
	if err != nil {
		return nil, nil, err
	}
	if err := s.attachEnvironment(nil /* script */); err != nil {
		return nil, nil, err
	}
	inv.hintNoGPU(s.job)
	return s, api, inv.setDependencies(ctx, api, &s.spec, opts.Get("dependency"))
}

// srunInOtherJob runs a command in the job that --jobid names. If salloc created that job, the command runs as a full
// step. Otherwise it runs as one task on the job's first node, as in srun --jobid=N --pty bash.
func (inv *invocation) srunInOtherJob(ctx context.Context, opts job.Options, command []string) error {
	refs, err := parseJobRefs([]string{opts.Get("jobid")})
	if err != nil {
		return err
	}
	api, jobs, err := inv.findJobs(ctx, client.TaskQuery{States: []string{activeStates}}, refs)
	if err != nil {
		return err
	}
	if len(jobs) == 0 {
		return console.Failf("Unable to confirm allocation for job %s: %s", refs[0].text, invalidJob)
	}
	if jobs[0].option("salloc") != "" {
		command, err = stepd.JoinArguments(opts, command)
		if err != nil {
			return err
		}
	} else {
		for _, s := range opts {
			supported := slices.Contains([]string{"jobid", "pty", "overlap", "unbuffered", "quiet"}, s.Name)
			// checkOptions has warned of the options that never have an effect, and tuning hints get no warning.
			if !supported && noEffectReason(s.Name) == "" && !isHint(s.Name) {
				inv.Warnf("--%s has no effect: with --jobid, srun runs one task on the job's first node", s.Name)
			}
		}
	}
	code, err := inv.cli.Exec(ctx, api, jobs[0].ID, command, opts.Has("pty"))
	return cmp.Or(err, console.ExitWith(code))
}
