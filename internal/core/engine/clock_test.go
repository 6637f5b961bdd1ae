package engine

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

const year = 365 * 24 * time.Hour

// timesThatStay are the fields that a step of the clock does not shift.
var timesThatStay = strings.Fields(`
	Booking.From Booking.To Spec.Begin Spec.Deadline Termination.Until
	Token.Created Token.Rotated Token.Expires Token.PreviousExpires Tenant.Created
	FaultRecord.At VerdictRecord.At ModeChange.At TaskStore.PurgedUntil Floor.UsedAt Floor.Until Floor.MovesEnd Override.Until wideTasks.now`)

// unexaminedTypes hold scratch values, or mix appointments with durations and have tests of their own.
var unexaminedTypes = strings.Fields(`timer.Heap state.Clock state.Output calendar.Calendar queue.Walk control.PostponedPurge`)

// timesOf collects every work.Time that can be reached, by the name of its field. It leaves out those of ended tasks.
func timesOf(e *Engine) map[string][]work.Time {
	out, seen := map[string][]work.Time{}, map[[2]any]bool{}
	var walk func(v reflect.Value, field string)
	walk = func(v reflect.Value, field string) {
		switch v.Kind() {
		case reflect.Int64:
			if at := work.Time(v.Int()); v.Type() == reflect.TypeOf(at) && at != 0 && at < 1<<62 {
				out[field] = append(out[field], at)
			}
		case reflect.Pointer:
			if key := [2]any{v.Type(), v.Pointer()}; !v.IsNil() && !seen[key] {
				seen[key] = true
				walk(v.Elem(), field)
			}
		case reflect.Slice, reflect.Array, reflect.Map:
			for _, element := range v.Seq2() {
				walk(element, field)
			}
		case reflect.Struct:
			hasEnded := v.Type() == reflect.TypeFor[Task]() && v.FieldByName("Ended").Int() != 0
			if hasEnded || slices.Contains(unexaminedTypes, v.Type().String()) {
				return
			}
			first := 0
			if v.Type().String() == "queue.SubQueue" { // Its items before the head have left.
				first = int(v.FieldByName("start").Int())
			}
			for f, value := range v.Fields() {
				if first > 0 && f.Name == "items" {
					value = value.Slice(first, value.Len())
				}
				walk(value, v.Type().Name()+"."+f.Name)
			}
		}
	}
	walk(reflect.ValueOf(e), "")
	for times := range maps.Values(out) {
		slices.Sort(times)
	}
	return out
}

// playWithSteps plays a random history, and calls step before some of its events.
func playWithSteps(t *testing.T, seed uint64, step func(*world) error) {
	t.Helper()
	w := newWorld(seed)
	w.now = w.now.Add(50 * year)
	err := w.setUp()
	for i := 0; i < 120 && err == nil; i++ {
		if w.booking && i%6 == 0 {
			err = w.step(w.ruleEvent())
		}
		if i%12 == 11 && err == nil {
			err = step(w)
		}
		if err == nil {
			err = w.step(w.randomEvent())
		}
	}
	if err == nil {
		err = w.ledger.CheckRecovery(w.e)
	}
	if err != nil {
		t.Fatalf("seed %d: %v", seed, err)
	}
}

func TestEveryTimeIsShiftedOrStays(t *testing.T) {
	for seed := range uint64(12) {
		playWithSteps(t, seed, func(w *world) error {
			for _, task := range w.e.Tasks() {
				if task.Spec.Deadline != 0 { // That orders it anew.
					return nil
				}
			}
			set, before := ClockSet{Step: 8 * time.Hour}, timesOf(w.e)
			w.e.record(set)
			w.now = w.now.Add(set.Step)
			for field, got := range timesOf(w.e) {
				want := before[field]
				if !slices.Contains(timesThatStay, field) {
					want = work.Shifted(set.Step, want)
				}
				if !slices.Equal(got, want) {
					t.Errorf("seed %d: shift %s in state/clock.go, or list it in timesThatStay", seed, field)
				}
			}
			if err := w.ledger.Add(w.e, []Fact{set}); err != nil {
				return err
			}
			return w.step(Tick{})
		})
	}
}

func TestStepsOfTheClockKeepTheInvariants(t *testing.T) {
	for seed := range uint64(20) {
		playWithSteps(t, seed, func(w *world) error {
			step := pick(w, time.Second, time.Minute, 8*time.Hour, 3*year)
			step = pick(w, step, -step)
			w.now = w.now.Add(step)
			return w.step(SetClock{ClockSet: ClockSet{Step: step}})
		})
	}
}

func (l membersLab) stepClock(by time.Duration) {
	l.now = l.now.Add(by)
	l.step(SetClock{ClockSet: ClockSet{Step: by}})
}

func TestBookingReturnsAfterAWrongYear(t *testing.T) {
	l := newMembersLab(t, 1)
	l.step(l.booking("ann", 1, 5*time.Hour))
	l.step(l.booking("bob", 1, 0))
	l.step(l.booking("eve", 1, time.Hour))
	want := l.e.Bookings()
	l.stepClock(3 * year)
	if got := l.e.Bookings(); len(got) > 0 {
		t.Errorf("three years later, the bookings are %+v", got)
	}
	l.step(RemoveTenant{"eve"})
	l.step(SetTenant{work.Tenant{Name: "eve"}})
	l.stepClock(-3 * year)
	want = slices.DeleteFunc(want, func(b work.Booking) bool { return b.Tenant == "eve" })
	if got := l.e.Bookings(); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
