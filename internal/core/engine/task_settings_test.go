package engine

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// taskSetting is a setting of a task that can change. All are live while the task is queued.
type taskSetting struct {
	whileRunning bool // it is live then too; otherwise it is refused
	fromChange   bool // it counts from the change, so that an old task does not expire at once
	submit       func(*work.Spec, work.Time)
	change       func(id work.TaskID, now work.Time) Event
}

// taskSettings has an entry for each field of ChangeSpec, and one for each other way to change it.
func taskSettings() map[string]taskSetting {
	return map[string]taskSetting{
		"Priority": {
			submit: func(s *work.Spec, _ work.Time) { s.Priority = work.High },
			change: func(id work.TaskID, _ work.Time) Event { return ChangeSpec{Task: id, Priority: new(work.High)} },
		},
		"SubPriority": {
			submit: func(s *work.Spec, _ work.Time) { s.SubPriority = 100 },
			change: func(id work.TaskID, _ work.Time) Event { return ChangeSpec{Task: id, SubPriority: new(int32(100))} },
		},
		"MaxRuntime": {
			whileRunning: true,
			submit:       func(s *work.Spec, _ work.Time) { s.MaxRuntime = time.Hour },
			change:       func(id work.TaskID, _ work.Time) Event { return ChangeSpec{Task: id, MaxRuntime: new(time.Hour)} },
		},
		"MaxRuntime none": {
			whileRunning: true,
			submit:       func(s *work.Spec, _ work.Time) { s.MaxRuntime = 0 },
			change: func(id work.TaskID, _ work.Time) Event {
				return ChangeSpec{Task: id, MaxRuntime: new(time.Duration(0))}
			},
		},
		"MaxRuntime added": {
			whileRunning: true,
			submit:       func(s *work.Spec, _ work.Time) { s.MaxRuntime += 2 * time.Hour },
			change: func(id work.TaskID, _ work.Time) Event {
				return ExtendLimit{ChangeSpec{Task: id, MaxRuntime: new(2 * time.Hour)}}
			},
		},
		"TTL": {
			fromChange: true,
			submit:     func(s *work.Spec, _ work.Time) { s.TTL = 30 * time.Minute },
			change:     func(id work.TaskID, _ work.Time) Event { return ChangeSpec{Task: id, TTL: new(30 * time.Minute)} },
		},
		"Begin": {
			submit: func(s *work.Spec, now work.Time) { s.Begin = now.Add(20 * time.Hour) },
			change: func(id work.TaskID, now work.Time) Event {
				return ChangeSpec{Task: id, Begin: new(now.Add(20 * time.Hour))}
			},
		},
		"Request": {
			submit: func(s *work.Spec, _ work.Time) { s.Request.GPUs = 2 },
			change: func(id work.TaskID, _ work.Time) Event { return ChangeSpec{Task: id, Request: &work.Request{GPUs: 2}} },
		},
		"MinRuntime": {
			submit: func(s *work.Spec, _ work.Time) { s.MinRuntime = time.Hour },
			change: func(id work.TaskID, _ work.Time) Event { return ChangeSpec{Task: id, MinRuntime: new(time.Hour)} },
		},
		"Move": {
			submit: func(s *work.Spec, _ work.Time) { s.Request.Models = []string{h100} },
			change: func(id work.TaskID, _ work.Time) Event {
				return ChangeSpec{Task: id, Move: &Move{Kinds: []string{h100}}}
			},
		},
		"Hold": {
			submit: func(s *work.Spec, _ work.Time) { s.Hold = true },
			change: func(id work.TaskID, _ work.Time) Event { return Hold{Task: id, On: true} },
		},
	}
}

func TestEachTaskSettingIsListed(t *testing.T) {
	noSetting := map[string]bool{"Task": true, "By": true, "Operator": true, "Token": true}
	for field := range reflect.TypeFor[ChangeSpec]().Fields() {
		if _, listed := taskSettings()[field.Name]; !listed && !noSetting[field.Name] {
			t.Errorf("add ChangeSpec.%s to taskSettings", field.Name)
		}
	}
}

// TestChangedTaskIsLikeSubmitted compares a task that is changed with one that was submitted with the new value: every
// task of the lab must start and end at the same time, and in the same way.
func TestChangedTaskIsLikeSubmitted(t *testing.T) {
	for name, setting := range taskSettings() {
		for seed := range uint64(20) {
			running := seed%2 == 0
			changed, err := labWithSetting(seed, running, setting, true)
			if running && !setting.whileRunning {
				if err == nil {
					t.Errorf("%s, seed %d: the change of a running task was accepted", name, seed)
				}
				continue
			}
			if want, _ := labWithSetting(seed, running, setting, false); err != nil || changed != want {
				t.Errorf("%s, seed %d: %v\nchanged:   %s\nsubmitted: %s", name, seed, err, changed, want)
			}
		}
	}
}

func labWithSetting(seed uint64, running bool, setting taskSetting, change bool) (outcomes string, err error) {
	l := newSweepLab(seed, 2)
	began, one := l.now, work.Request{GPUs: 1}
	if !running {
		l.sweep(work.Spec{Tenant: "s0", Request: one}, 3, 2*time.Hour)
		l.sweep(work.Spec{Tenant: "new", Request: one}, 2, 2*time.Hour)
	}
	s := work.Spec{Tenant: "new", Priority: work.Normal, Request: one, MaxRuntime: 4 * time.Hour}
	if !change {
		setting.submit(&s, began)
	}
	id := l.submit(s, 5*time.Hour)
	l.sweep(work.Spec{Tenant: "s1", Priority: work.Normal, Request: one}, 3, 2*time.Hour)
	if !setting.fromChange {
		l.pass(l.now.Add(l.between(0, 10, time.Minute)))
	}
	if change {
		l.step(setting.change(id, began))
	}
	l.pass(began.Add(48 * time.Hour))
	for _, t := range l.e.Tasks() {
		outcomes += fmt.Sprint(t.ID, " ", t.State, " ", max(t.StartedAt-began, 0)/1e9, "-", max(t.Ended-began, 0)/1e9, "; ")
	}
	return outcomes, l.err
}

func TestNothingIsAddedToNoLimit(t *testing.T) {
	l := newFloorLab(t, 1, work.Floor{})
	task := l.job(1, work.Spec{})
	if out := l.e.Step(l.now, ExtendLimit{ChangeSpec{Task: task.ID, MaxRuntime: new(time.Hour)}}); out.Err == nil || task.RunTimeLimit() != 0 {
		t.Errorf("got %v and a limit of %s", out.Err, task.RunTimeLimit())
	}
}

func TestOperatorsPriorityGoesBeforeFairShare(t *testing.T) {
	l := newFloorLab(t, 2, work.Floor{})
	normal := work.Spec{Priority: work.Normal, MaxRuntime: 8 * time.Hour}
	first := l.job(1, normal)
	l.job(1, normal)
	l.pass(l.now.Add(time.Hour))
	urgent := l.job(1, normal)
	normal.Tenant = "b"
	wide := l.job(2, normal)
	l.step(ChangeSpec{Task: urgent.ID, Priority: new(work.High)})
	if l.e.Positions("p")[urgent.ID] != 2 || wide.Reservation() == nil {
		t.Fatal("a user's own high priority went before fair share")
	}
	l.step(ChangeSpec{Task: urgent.ID, Priority: new(work.High), Operator: true})
	x, _ := l.e.Explain(wide.ID)
	l.says(x.Behind.Why, "an admin")
	l.step(Cancel{Task: first.ID})
	l.expect(work.StateRunning, urgent)
	if urgent.Backfill.For != 0 {
		t.Error("it only borrows the GPU")
	}
}
