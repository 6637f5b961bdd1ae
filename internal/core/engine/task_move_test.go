package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

const h100 = "H100-80GB"

func moveTo(t *Task, kinds ...string) ChangeSpec {
	return ChangeSpec{Task: t.ID, By: t.Tenant(), Move: &Move{Kinds: kinds, NamesKind: true}}
}

func TestQueuedTaskMovesToAFreeKind(t *testing.T) {
	l := newRulesLab(t)
	running, wide, next := l.start("ann", 1, 0), l.start("bob", 2, 0), l.start("eve", 1, 10*time.Hour)
	l.after(time.Minute, "running queued queued", running, wide, next)
	l.refuses(moveTo(running, h100), "only while it is queued")
	l.step(moveTo(wide, h100))
	l.after(0, "running running", wide, next) // The T4 that was reserved is free again.
	if got := kindsAndLimit(wide); got != "[H100-80GB] 4h" || wide.Kind != h100 {
		t.Errorf("the task has %s, and runs on %s", got, wide.Kind)
	}
}

func TestMovedTaskKeepsItsAgeAndTakesNoReservation(t *testing.T) {
	l := newRulesLab(t)
	l.start("ann", 2, 0)
	l.run(onKinds("ann", 2, h100), time.Hour)
	older := l.start("bob", 2, 0)
	l.after(10*time.Minute, "queued", older)
	first, younger := l.run(onKinds("eve", 2, h100), time.Hour), l.run(onKinds("bob", 2, h100), time.Hour)
	l.step(moveTo(older, h100))
	l.after(time.Hour, "running queued queued", first, older, younger)
	l.after(time.Hour, "running queued", older, younger)
}

func TestNoMoveGetsAroundALimit(t *testing.T) {
	l := newRulesLab(t)
	l.step(SetTenant{work.Tenant{Name: "lim", LimitModels: map[string]float64{"h100": 0}}})
	l.start("ann", 2, 0)
	l.refuses(moveTo(l.start("lim", 1, 0), h100), "limit")

	student := l.start("eve", 1, 20*time.Hour)
	l.refuses(moveTo(student, "A100-80GB"), "A100")
	l.refuses(moveTo(student, h100), "is 8h on the kind H100")
	l.step(ChangeSpec{Task: student.ID, MaxRuntime: new(100 * time.Hour), Operator: true})
	l.refuses(moveTo(student, h100), "is 8h on the kind H100")
	shorter := moveTo(student, h100)
	shorter.MaxRuntime = new(8 * time.Hour)
	l.step(shorter)
	l.after(0, "running", student)
}

func TestQueuedTaskMovesToAnotherPool(t *testing.T) {
	l := newMembersLab(t, 1)
	p := l.e.pools.ByName["p"].Pool
	l.step(SetPools{[]work.Pool{p, {Name: "q", Mode: work.Dynamic, Hosts: []string{"other"}, MaxQueueLength: 1}}})
	l.step(Inventory{Site: "second", Hosts: []gpu.HostInfo{{Name: "other", CPUMilli: 8000, MemMiB: 64 << 10, GPUs: []gpu.GPUInfo{{ID: "o", Model: "T4"}}}}})
	toQ := func(t *Task) ChangeSpec { return ChangeSpec{Task: t.ID, By: "bob", Move: &Move{Pool: "q"}} }
	l.start("ann", 4, 0)
	first, second, third := l.start("bob", 1, 0), l.start("bob", 1, 0), l.start("bob", 1, 0)
	l.refuses(toQ(l.start("bob", 2, 0)), "pool q")
	l.step(toQ(first))
	l.step(toQ(second))
	l.refuses(toQ(third), "is full")
	l.after(0, "running queued", first, second)

	throttled := onKinds("bob", 1)
	throttled.Array = &work.Array{First: 1, Last: 3, Limit: 1}
	l.refuses(toQ(l.run(throttled, time.Hour)), "must stay in pool p")
}

func TestRerunOfAnArrayKeepsEachTasksKind(t *testing.T) {
	l, s := newRulesLab(t), onKinds("ann", 2)
	s.Array, s.MaxRuntime = &work.Array{First: 1, Last: 3}, time.Minute
	first := l.e.LastTask() + 1
	for i := range work.TaskID(6) {
		l.runs[first+i] = time.Hour
	}
	l.run(s, time.Hour)
	l.step(moveTo(l.e.Task(first+1), h100))
	l.after(time.Hour, "failed failed failed", l.e.Task(first), l.e.Task(first+1), l.e.Task(first+2))
	var got []string
	for range 2 {
		ev, err := l.e.PlanRerun(l.e.Task(first), true)
		if err != nil {
			t.Fatal(err)
		}
		l.step(ev)
		got = append(got, ev.Spec.Array.String()+" on "+ev.Spec.Request.Models[0])
	}
	if want := "1-3:2 on T4; 2-2 on H100-80GB"; strings.Join(got, "; ") != want {
		t.Errorf("got %q, want %s", got, want)
	}
}
