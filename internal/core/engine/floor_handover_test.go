package engine

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func (l floorLab) workerFor(r work.Request) *Task {
	s := work.Spec{Tenant: work.ModelsTenant, Class: work.Inference, Request: r}
	s.Labels = map[string]string{work.WorkerLabel: "1"}
	return l.job(r.GPUs, s)
}

func TestSuccessorInheritsItsPredecessorsGPUs(t *testing.T) {
	whole, half := work.Request{GPUs: 1}, work.Request{Profile: "4g.40gb"}
	noFloor := work.Tenant{Name: work.ModelsTenant, ZeroGuarantee: true}
	for name, c := range map[string]struct {
		request work.Request
		tenant  work.Tenant
		job     work.Spec
	}{
		"an oversized job":        {request: whole},
		"no floor":                {request: whole, tenant: noFloor},
		"a quota limit":           {request: whole, tenant: work.Tenant{Name: work.ModelsTenant, LimitGPUs: 1}},
		"an urgent job":           {request: whole, tenant: noFloor, job: work.Spec{Priority: work.High}},
		"a guarantee not yet due": {request: whole, tenant: work.Tenant{Name: "a", GuaranteeGPUs: 1}},
		"a slice":                 {request: half},
		"a slice without a floor": {request: half, tenant: noFloor},
	} {
		t.Run(name, func(t *testing.T) {
			l := newFloorLab(t, 1, work.Floor{GPUs: 1, Needed: 1, InUse: true})
			old := l.workerFor(c.request)
			if c.tenant.Name != "" {
				l.step(SetTenant{c.tenant})
			}
			c.job.Request = c.request
			job := l.job(c.request.GPUs, c.job)
			l.pass(l.now.Add(time.Minute))
			successor := l.workerFor(c.request)
			l.changeFloor(func(f *work.Floor) { f.Handover = &work.Handover{From: old.ID, To: successor.ID} })
			l.expect(work.StateRunning, old)
			l.step(Cancel{Task: old.ID})
			l.expect(work.StateRunning, successor)
			l.expect(work.Queued, job)
		})
	}
}

func TestSuccessorInheritsWhatAnOwnersJobLeaves(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{GPUs: 1, Needed: 1, InUse: true})
	beside, old := l.smallJob("a", true), l.worker()
	held := old.CurrentLease.Milli()
	next, successor := l.smallJob("a", true), l.worker()
	l.changeFloor(func(f *work.Floor) { f.Handover = &work.Handover{From: old.ID, To: successor.ID} })
	l.step(Cancel{Task: old.ID})
	l.expect(work.StateRunning, beside, successor)
	l.expect(work.Queued, next)
	if got := successor.CurrentLease.Milli(); got != held {
		t.Errorf("the successor has %d/1000 of the GPU, and its predecessor had %d", got, held)
	}
}

func TestSuccessorTakesNoGPUWhileItsPredecessorRuns(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{GPUs: 1, Needed: 1})
	old, first, next := l.worker(), l.job(1, work.Spec{}), l.job(1, work.Spec{})
	successor := l.worker()
	l.changeFloor(func(f *work.Floor) { f.Handover = &work.Handover{From: old.ID, To: successor.ID} })
	l.step(Cancel{Task: first.ID})
	l.expect(work.StateRunning, next)
	l.expect(work.Queued, successor)
}
