package engine

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func (l floorLab) changeFloor(change func(*work.Floor)) {
	floor := *l.e.pools.ByName["p"].Floor
	change(&floor)
	l.step(SetFloor{Pool: "p", Floor: &floor})
}

// replace cordons a worker's GPU, and returns its successor.
func (l floorLab) replace(worker *Task) *Task {
	l.step(SetGPUVerdict{GPU: worker.CurrentLease.Parts[0].Slices[0].GPU, Action: gpu.VerdictCordon})
	l.changeFloor(func(f *work.Floor) { f.ReplacedWorkers = []work.TaskID{worker.ID} })
	return l.worker()
}

func TestSuccessorPreemptsOnlyBorrowers(t *testing.T) {
	other := []work.Tenant{{Name: "b", GuaranteeGPUs: 1}}
	both := []work.Tenant{other[0], {Name: "a", GuaranteeGPUs: 1}}
	for name, c := range map[string]struct {
		job      work.Spec
		tenants  []work.Tenant
		preempts bool
	}{
		"silent":               {},
		"agreed":               {work.Spec{CheckpointInterval: time.Minute}, nil, true},
		"warned":               {work.Spec{}, other, true},
		"no-preempt":           {work.Spec{Elastic: work.Elastic{NoPreempt: true}}, other, false},
		"within its guarantee": {work.Spec{CheckpointInterval: time.Minute}, both, false},
	} {
		t.Run(name, func(t *testing.T) {
			l := newFloorLab(t, 3, work.Floor{GPUs: 1, Needed: 1, HadMilli: 1000}, c.tenants...)
			worker, bystander, job := l.worker(), l.job(1, work.Spec{Tenant: "b"}), l.job(1, c.job)
			if name == "warned" {
				l.says(l.e.DescribeBorrowing(job), "if the models lose a GPU")
			}
			next, successor := l.job(1, work.Spec{Tenant: "b"}), l.replace(worker)
			jobs := l.e.JobsInTheWay(successor.ID)
			l.pass(l.now.Add(9 * time.Minute))
			l.expect(work.StateRunning, job, bystander)
			if !jobs.Blocked || jobs.Preempts != c.preempts {
				t.Fatalf("the successor is told %+v", jobs)
			}
			if c.preempts {
				l.pass(jobs.Until)
			} else {
				l.pass(l.now.Add(time.Hour))
				l.expect(work.StateRunning, job)
				l.step(Cancel{Task: job.ID})
			}
			l.expect(work.StateRunning, successor, bystander)
			l.expect(work.Queued, next)
		})
	}
}

func TestRolloutGetsTheNextGPUAndPreemptsNobody(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1, HadMilli: 1000})
	old, borrower, next := l.worker(), l.job(1, work.Spec{CheckpointInterval: time.Minute}), l.job(1, work.Spec{})
	l.changeFloor(func(f *work.Floor) {
		f.LeavingWorkers = []work.TaskID{old.ID}
		f.SuccessorGPUs = 1
	})
	successor := l.worker()
	l.pass(l.now.Add(time.Hour))
	l.expect(work.StateRunning, borrower)
	l.step(Cancel{Task: borrower.ID})
	l.expect(work.StateRunning, successor)
	l.expect(work.Queued, next)
	l.reclaims(nil)
}

func TestGuaranteeIsAdvisedOnlyIfItHelps(t *testing.T) {
	for name, c := range map[string]struct {
		job     work.Spec
		tenants []work.Tenant
		helps   bool
	}{
		"plain":      {helps: true},
		"long limit": {job: work.Spec{MaxRuntime: time.Hour}, helps: true},
		"ends soon":  {job: work.Spec{MaxRuntime: time.Minute}},
		"no-preempt": {job: work.Spec{Elastic: work.Elastic{NoPreempt: true}}},
		"guaranteed": {tenants: []work.Tenant{{Name: "a", GuaranteeGPUs: 1}}},
	} {
		t.Run(name, func(t *testing.T) {
			l := newFloorLab(t, 1, work.Floor{}, c.tenants...)
			l.job(1, c.job)
			worker := l.worker()
			jobs := l.e.JobsInTheWay(worker.ID)
			if !jobs.Blocked || (jobs.AdvisedGPUs > 0) != c.helps || (jobs.Until > 0) != (c.job.MaxRuntime > 0) {
				t.Fatalf("got %+v", jobs)
			}
			if c.helps {
				l.step(SetTenant{work.Tenant{Name: work.ModelsTenant, GuaranteeGPUs: float64(jobs.AdvisedGPUs)}})
				if after := l.e.JobsInTheWay(worker.ID); after.Until != jobs.GuaranteeBy || after.AdvisedGPUs > 0 {
					t.Errorf("after following %+v: %+v", jobs, after)
				}
				l.pass(jobs.GuaranteeBy)
				l.expect(work.StateRunning, worker)
			}
		})
	}
}

func TestSpareWorkersAreReclaimedTogether(t *testing.T) {
	l := newFloorLab(t, 4, work.Floor{GPUs: 1, Needed: 1}, work.Tenant{Name: "a", LimitGPUs: 2})
	workers := []*Task{l.worker(), l.worker(), l.worker(), l.worker()}
	l.expect(work.Queued, l.job(1, work.Spec{}), l.job(1, work.Spec{}), l.job(1, work.Spec{}))
	l.reclaims(nil, workers[3].ID, workers[2].ID) // The quota limit blocks the third job.
}

func TestGuaranteeWaitsForAMoveUntilItIsDue(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1}, work.Tenant{Name: "a", GuaranteeGPUs: 1})
	l.worker()
	spare, job := l.worker(), l.job(1, work.Spec{})
	due := l.e.Reclaim("p", nil)[0].By
	l.says(l.e.StateReason(job).Msg, "at most two engine starts")
	l.changeFloor(func(f *work.Floor) { f.MovesEnd = map[work.TaskID]work.Time{job.ID: due} })
	l.says(l.e.StateReason(job).Msg, "moving off its GPUs, by "+due.Text())
	l.pass(due.Add(-time.Second))
	l.expect(work.StateRunning, spare)
	l.pass(job.QueuedAt.Add(10*time.Minute + time.Second))
	l.expect(work.StateRunning, job)
}

func TestBookingIsNotBlamedOnJobs(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{})
	l.step(Book{Tenant: "a", Pool: "p", GPUs: 1, From: l.now, Duration: time.Hour, By: "ann", Operator: false, Kind: ""})
	l.says(l.e.JobsInTheWay(l.worker().ID).String(), "booked for jobs until "+l.e.Bookings()[0].To.Text())
}

func TestCordonIsNotBlamedOnTheFloor(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1, Busy: true})
	l.step(SetGPUVerdict{GPU: 0, Action: gpu.VerdictCordon})
	l.says(l.e.DescribeOversized(l.job(1, work.Spec{})), "while GPUs are out of service")
}

func TestWorkerOnABrokenGPUHasNoPlaceInTheFloor(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1, HadMilli: 1000})
	old := l.worker()
	l.job(1, work.Spec{CheckpointInterval: time.Minute})
	l.slowStops = true
	broken := Verdict{GPUID: l.e.env.GPUAt(old.CurrentLease.Parts[0].Slices[0].GPU).ID, Action: gpu.VerdictBroken}
	inv := Inventory{Site: "test", Hosts: []gpu.HostInfo{l.e.env.HostAt(0).Info}, Verdicts: []Verdict{broken}}
	for _, lease := range l.e.leases.Sorted() {
		inv.Parts = append(inv.Parts, ObservedPart{Host: inv.Hosts[0].Name, Owner: lease.Owner(0)})
	}
	l.step(inv)
	l.expect(work.Yielding, old)
	l.says(l.e.JobsInTheWay(l.worker().ID).String(), "minimum run time")
}

func TestReducedGuaranteeMakesBorrowers(t *testing.T) {
	l := newFloorLab(t, 3, work.Floor{GPUs: 1, Needed: 1, HadMilli: 1000},
		work.Tenant{Name: work.ModelsTenant, GuaranteeGPUs: 1}, work.Tenant{Name: "a", GuaranteeGPUs: 2})
	worker := l.worker()
	l.job(1, work.Spec{})
	job := l.job(1, work.Spec{})
	if warning := l.e.DescribeBorrowing(job); warning != "" {
		t.Errorf("a job within its guarantee is told %q", warning)
	}
	successor := l.replace(worker)
	l.says(l.e.DescribeBorrowing(job), "reduced to fit the GPUs in service")
	l.pass(l.now.Add(11 * time.Minute))
	l.expect(work.StateRunning, successor)
}

func TestWorkerAndSuccessorCountAsOne(t *testing.T) {
	for name, handOver := range map[string]func(*work.Floor, []work.TaskID){
		"a drain that was given up": func(f *work.Floor, old []work.TaskID) { f.ReplacedWorkers = old },
		"a rollout": func(f *work.Floor, old []work.TaskID) {
			f.LeavingWorkers = old
			f.SuccessorGPUs = 1
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1, HadMilli: 1000},
				work.Tenant{Name: work.ModelsTenant, GuaranteeGPUs: 1}, work.Tenant{Name: "a", GuaranteeGPUs: 1})
			old := l.worker()
			l.changeFloor(func(f *work.Floor) { handOver(f, []work.TaskID{old.ID}) })
			successor := l.worker()
			job := l.job(1, work.Spec{})
			l.pass(l.now.Add(12 * time.Minute))
			l.expect(work.StateRunning, old, successor)

			l.changeFloor(func(f *work.Floor) { *f = work.Floor{GPUs: 1, Needed: 1, Request: f.Request} })
			l.pass(l.now.Add(2 * time.Minute))
			l.expect(work.StateRunning, old, job)
		})
	}
}
