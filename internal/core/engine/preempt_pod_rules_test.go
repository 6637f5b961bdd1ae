package engine

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestPreemptionMustHelp(t *testing.T) {
	type ids = []work.TaskID
	const own, older, newer = 1, 2, 3
	for name, c := range map[string]struct {
		rule           work.HostRule
		tasks, members int
		victims        ids
	}{
		"open":                       {work.HostRule{}, 1, 1, ids{newer}},
		"closed":                     {work.HostRule{Closed: true}, 1, 1, nil},
		"a borrower has the port":    {work.HostRule{MustLeave: ids{older}}, 1, 1, ids{older}},
		"two borrowers have ports":   {work.HostRule{MustLeave: ids{older, newer}}, 1, 1, ids{older, newer}},
		"its tenant has the port":    {work.HostRule{MustLeave: ids{own}}, 1, 1, nil},
		"it needs a borrower":        {work.HostRule{OneMustStay: [][]work.TaskID{{newer}}}, 1, 1, ids{older}},
		"it needs both borrowers":    {work.HostRule{OneMustStay: [][]work.TaskID{{newer}, {older}}}, 1, 1, nil},
		"its gang shares the port":   {work.HostRule{}, 1, 2, nil},
		"another task wants it, too": {work.HostRule{}, 2, 1, ids{newer}},
	} {
		t.Run(name, func(t *testing.T) {
			l := newFloorLab(t, 3, work.Floor{}, work.Tenant{Name: "b", GuaranteeGPUs: 3})
			l.slowStops = true
			for _, tenant := range []string{"b", "a", "a"} {
				l.job(1, work.Spec{Tenant: tenant})
				l.pass(l.now.Add(11 * time.Minute))
			}
			victims := func() ids {
				return slices.DeleteFunc(ids{own, older, newer}, func(id work.TaskID) bool { return l.e.env.Tasks[id].IsRunning() })
			}
			hosts := map[string]work.HostRule{l.e.env.HostAt(0).Info.Name: c.rule}
			l.step(SetPodRules{map[string]work.PodRules{"w": {Ports: []string{"80"}, Hosts: hosts}}})
			for range c.tasks {
				l.job(1, work.Spec{Tenant: "b", AdoptedWorkload: "w", Request: work.Request{Members: c.members}})
			}
			if got := victims(); !slices.Equal(got, c.victims) {
				t.Errorf("tasks %v are preempted, want %v", got, c.victims)
			}
			l.step(SetPodRules{})
			if len(victims()) == 0 {
				t.Error("no task is preempted once nothing is in the way")
			}
		})
	}
}

func TestGangWithAFinishedPodIsPreempted(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{}, work.Tenant{Name: "b", GuaranteeGPUs: 2})
	gang := l.job(1, work.Spec{AdoptedWorkload: "w", Request: work.Request{Members: 2}})
	l.step(ProcessExited{Owner: gang.CurrentLease.Owner(0)})
	owner := l.job(2, work.Spec{Tenant: "b"})
	l.pass(l.now.Add(11 * time.Minute))
	l.expect(work.StateRunning, owner)
	l.expect(work.Queued, gang)
}
