package control

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

const monday = work.Time(1000 * time.Hour)

// threeGPUs is the load of a model whose three replicas are always busy.
func threeGPUs() poolLoad {
	m := &schedule.Model{Name: "m", MaxReplicas: 4, Class: schedule.Class{Name: "1", Milli: 1000, Request: work.Request{GPUs: 1}}}
	return poolLoad{models: []schedule.Demand{{Model: m, AwakeGPUs: 3, DutyCycle: 1}}, held: 3, desired: 4}
}

func (f *floor) serve(from work.Time, length time.Duration, users int, batch bool) (last *work.Floor) {
	for i := range int(length.Seconds()) {
		now := from.Add(time.Duration(i) * time.Second)
		f.count(now, schedule.RequestArrived{Model: "m", Key: fmt.Sprint(i % users), Backlog: batch})
		last = f.update(now, threeGPUs())
	}
	return last
}

func TestOnlyRegularNeedRaisesFloor(t *testing.T) {
	for _, c := range []struct {
		name        string
		length      time.Duration
		days, users int
		batch       bool
		want        int
	}{
		{"many users", time.Hour, 1, 5, false, 3},
		{"a short peak", 5 * time.Minute, 1, 5, false, 1},
		{"one user's burst", 3 * time.Hour, 1, 1, false, 1},
		{"a front end's key", time.Hour, 3, 1, false, 3},
		{"a nightly batch", time.Hour, 5, 1, true, 1},
	} {
		f := newFloor(monday)
		for day := range c.days {
			f.serve(monday.Add(time.Duration(day)*24*time.Hour), c.length, c.users, c.batch)
		}
		if f.size != c.want {
			t.Errorf("%s: a floor of %d, want %d", c.name, f.size, c.want)
		}
	}
}

func TestFloorIsLentAndForgotten(t *testing.T) {
	running, restarted := newFloor(monday), newFloor(monday.Add(time.Hour))
	restarted.restore(running.serve(monday, time.Hour, 5, false))
	for _, c := range []struct{ hours, gpus, needed int }{{2, 3, 3}, {4, 3, 0}, {160, 3, 0}, {170, 0, 0}} {
		for i, f := range []*floor{running, restarted} {
			got := f.update(monday.Add(time.Duration(c.hours)*time.Hour), threeGPUs())
			if got.GPUs != c.gpus || min(got.Needed, got.GPUs) != c.needed {
				t.Errorf("after %d restarts: got %+v, want %+v", i, got, c)
			}
		}
	}
}
