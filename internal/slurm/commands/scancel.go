package commands

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/cancelorder"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
	"github.com/gpupool/gpupool/internal/slurm/stepd"
)

// scancelOptions is in the syntax of newOptionTable: [SHORT,]NAME[|ALIAS], followed by = if the option takes a value.
const scancelOptions = `u,user= me n,name|jobname= p,partition= A,account= q,qos= t,states|state= w,nodelist= s,signal= b,batch f,full
	Q,quiet M,clusters|cluster=`

func (inv *invocation) scancel(ctx context.Context, opts job.Options, operands []string) error {
	filter, err1 := newJobFilter(opts)
	refs, err2 := parseJobRefs(splitJobLists(operands...))
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	hasFilter := slices.Concat(filter.users, filter.names, filter.partitions, filter.accounts, filter.qos,
		filter.states, filter.nodes) != nil
	if refs == nil && !hasFilter {
		return console.Failf("No job identification provided")
	}
	if i := slices.IndexFunc(refs, func(r jobRef) bool { return r.step != "" }); i >= 0 {
		return fmt.Errorf("single steps such as %s cannot be cancelled: name the job, or signal the step's srun", refs[i].text)
	}
	sig, ok := job.ParseSignal(cmp.Or(opts.Get("signal"), "KILL"))
	if !ok {
		return console.Failf("Unknown job signal: %s", opts.Get("signal"))
	}
	// Filters select only the caller's own jobs, unless they name other members of its tenant. Job IDs are looked up among
	// everyone's, so that naming another tenant's job gives a permission error.
	namesOthers := slices.ContainsFunc(filter.users, func(name string) bool { return name != job.CurrentUser() })
	q := client.TaskQuery{States: []string{activeStates}, Everyone: refs != nil, Mine: refs == nil && !namesOthers}
	api, active, err := inv.findJobs(ctx, q, refs)
	if err != nil {
		return err
	}
	jobs := filter.apply(slices.Clone(active), record.state)
	// A plain scancel cancels the jobs. With another signal, --batch or --full, it only signals their processes.
	if sig == syscall.SIGKILL && opts.Last("batch", "full").Name == "" {
		return inv.cancelJobs(ctx, api, jobs, wholeArrays(refs, active, jobs))
	}
	to := map[string]job.SignalTarget{"": job.ToSteps, "batch": job.ToShell, "full": job.ToAll}[opts.Last("batch", "full").Name]
	err = inv.forEachJob(jobs, killFailure, func(j record) error { return signalJob(ctx, api, j, to, sig) })
	for _, ref := range refs {
		if !slices.ContainsFunc(active, ref.matches) && !opts.Has("quiet") {
			inv.Errorf(killFailure, ref.text, invalidJob)
			err = console.ExitWith(1)
		}
	}
	return err
}

const (
	killFailure = "Kill job error on job id %s: %s"
	pendingJob  = "Job is pending execution"
)

// wholeArrays returns the arrays of which all active tasks are selected, so that one call cancels each.
func wholeArrays(refs []jobRef, active, selected []record) map[uint64]bool {
	unselected := map[uint64]int{} // the number of tasks by array ID; 0 collects the jobs outside arrays
	for _, j := range active {
		unselected[j.Array]++
	}
	for _, j := range selected {
		unselected[j.Array]--
	}
	whole := map[uint64]bool{}
	for array, n := range unselected {
		// active holds all of an array's tasks only if the query was not limited to some of them.
		listedWhole := refs == nil || slices.ContainsFunc(refs, func(r jobRef) bool { return r.id == array && r.indices == nil })
		whole[array] = array != 0 && n == 0 && listedWhole
	}
	return whole
}

// cancelJobs cancels jobs. whole marks the arrays that may be cancelled with a single call.
func (inv *invocation) cancelJobs(ctx context.Context, api *client.Client, jobs []record, whole map[uint64]bool) (failure error) {
	var tasks []*apitype.Task
	for _, j := range jobs {
		tasks = append(tasks, j.Task)
	}
	for _, batch := range cancelorder.Batches(tasks, whole) {
		var some []record
		isArray := map[uint64]bool{}
		for _, call := range batch {
			some, isArray[call.Task.ID] = append(some, record{Task: call.Task}), call.Array
		}
		failure = cmp.Or(failure, inv.forEachJob(some, killFailure, func(j record) error {
			call := api.Cancel
			if isArray[j.ID] {
				call = api.CancelArray
			}
			if _, err := call(ctx, j.ID); !console.HasCode(err, work.CodeConflict) { // A conflict means that it has ended.
				return err
			}
			return nil
		}))
	}
	return failure
}

func signalJob(ctx context.Context, api *client.Client, j record, to job.SignalTarget, sig syscall.Signal) error {
	switch {
	case j.pending() && j.Array != 0:
		return nil // A signal for an array applies only to its running tasks.
	case j.pending():
		return console.Failf(pendingJob)
	case j.supervisorArgs() == nil: // It was not submitted with a Slurm command, so it has no steps.
		return api.Signal(ctx, j.ID, strings.TrimPrefix(unix.SignalName(sig), "SIG"))
	}
	for node := range j.nodes() {
		// A fatal signal also kills the helper that delivers it before the helper can reply, so ignore the error if the
		// job is ending.
		if err := stepd.SignalNode(ctx, api, j.ID, node, to, sig); err != nil && !isEnding(ctx, api, j.ID) {
			return err
		}
	}
	return nil
}

func isEnding(ctx context.Context, api *client.Client, id uint64) bool {
	task, err := api.WaitTask(ctx, id, 5*time.Second)
	return err == nil && task.State != string(work.StateRunning) && task.State != string(work.Parked)
}

// forEachJob calls do for several jobs at a time, so that the server can commit them together. It reports
// each failure with a format that takes the job's ID and the error.
func (inv *invocation) forEachJob(jobs []record, failureFormat string, do func(record) error) error {
	errs := make([]error, len(jobs))
	slots := make(chan struct{}, 16)
	var all sync.WaitGroup
	for i, j := range jobs {
		if j.Redacted { // It belongs to another tenant.
			errs[i] = console.Failf("Access/permission denied")
			continue
		}
		slots <- struct{}{}
		all.Go(func() {
			errs[i] = do(j)
			<-slots
		})
	}
	all.Wait()
	code := 0
	for i, err := range errs {
		if err != nil {
			inv.Errorf(failureFormat, jobs[i].jobID(), err)
			code = 1
		}
	}
	return console.ExitWith(code)
}
