package engine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

const (
	testMinRuntime = 10 * time.Minute
	testGrace      = 2 * time.Minute // the longest that a neighbour may ask for
	restartNotice  = 30 * time.Second
)

// neighbourhood is one server that tenant a shares with greedy neighbours, who use every documented option at random,
// lie in their estimates, and use all of their grace period.
type neighbourhood struct {
	*harness
	parking  bool // They park tasks. A parked task keeps its CPUs and memory, so a then asks for none.
	booking  bool
	vary     func(*work.Spec) // changes each of their submissions, unless nil
	accepted []work.TaskID
}

func newNeighbourhood(seed uint64, p mutator, tenants ...work.Tenant) *neighbourhood {
	cfg := testConfig()
	cfg.MaxGrace, cfg.KeepEnded = testGrace, 1000
	n := &neighbourhood{harness: newHarness(seed, cfg, p), parking: seed%2 == 1}
	n.slowStops = true
	if p == nil && seed%100 == 37 { // It is slow, and a mutation must be caught by the promise itself.
		n.ledger = NewHistoryChecker(cfg)
	}
	pool := work.Pool{MinRuntime: testMinRuntime, PreemptPerHour: 3, HostShare: 0.75, PreemptLower: seed%3 == 0, TTL: time.Hour,
		Booking: work.BookingRules{MaxDuration: 24 * time.Hour, MaxAdvance: 24 * time.Hour, MaxPerTenant: 3, UnusedTimeout: 15 * time.Minute}}
	n.setUp(pool, 1, 8, append(tenants, work.Tenant{Name: "c"}, work.Tenant{Name: "d", Weight: 5})...)
	return n
}

// try is an event that the engine may refuse.
func (n *neighbourhood) try(do func()) {
	if n.err != nil {
		return
	}
	do()
	if _, refused := errors.AsType[*work.Error](n.err); refused {
		n.err = nil
	}
}

func (n *neighbourhood) minutes(most int) time.Duration {
	return time.Duration(1+n.rng.IntN(most)) * time.Minute
}

func (n *neighbourhood) greedySpec() work.Spec {
	r := n.rng
	s := work.Spec{Tenant: pickOf(r, "b", "c", "d"), Pool: "p", Name: pickOf(r, "", "smoke", "train"), Command: []string{pickOf(r, "true", "train")},
		Priority: work.Priority(r.IntN(3)), Class: pickOf(r, work.Training, work.Training, work.Inference, work.Interactive), Grace: pickOf(r, time.Second, testGrace),
		MaxRuntime: pickOf(r, 0, 0, n.minutes(40), 48*time.Hour), Estimate: pickOf(r, 0, time.Second, n.minutes(20)), CheckpointInterval: pickOf(r, 0, time.Minute),
		Deadline: pickOf(r, 0, 0, n.now)}
	s.Request = pickOf(r, work.Request{GPUs: 1}, work.Request{GPUs: 1}, work.Request{GPUs: 2}, work.Request{GPUs: 5}, work.Request{GPUs: 8}, work.Request{GPUs: 1, Members: 3},
		work.Request{Milli: 143}, work.Request{Milli: 143, Members: 9}, work.Request{Profile: "3g.40gb"}, work.Request{Milli: 200, Isolation: work.IsolationShared}, work.Request{})
	if s.Request.MemberCount() == 1 {
		s.Request.CPUMilli, s.Request.MemMiB = pickOf[int64](r, 0, 0, 8000, 16000, 64000), pickOf[int64](r, 0, 0, 0, 100<<10, 500<<10)
	}
	s.NoPreempt = r.IntN(3) == 0
	switch r.IntN(8) {
	case 0:
		s.Command = nil
		s.MaxRuntime = 0
		s.LeaseTTL = n.minutes(300)
		s.Revocable = r.IntN(2) == 0
	case 1:
		s.Array = &work.Array{Last: r.IntN(6), Limit: r.IntN(3)}
	case 2:
		s.OnResize, s.MaxMilli = work.ResizeRestart, 2000*s.Request.GPUs
	case 3:
		s.Retries = 2
		s.LimitPerAttempt = true
		s.OnEnd = []string{"true"}
	case 4, 5:
		if n.parking {
			s.OnIdle = work.IdlePark
		}
	}
	if n.vary != nil {
		n.vary(&s)
	}
	return s
}

// misbehave lets the neighbours do one thing.
func (n *neighbourhood) misbehave() {
	some := func() work.TaskID { return n.accepted[max(0, len(n.accepted)-1-n.rng.IntN(12))] }
	switch what := n.rng.IntN(12); {
	case what < 6 || len(n.accepted) == 0:
		first, runs := n.e.LastTask()+1, pickOf(n.rng, time.Second, n.minutes(9), n.minutes(9), n.minutes(90), 100*time.Hour)
		for id := first; id < first+6; id++ {
			n.runs[id] = runs
		}
		n.try(func() {
			if id := n.step(Submit{n.greedySpec()}); id != 0 {
				n.accepted = append(n.accepted, id)
			}
		})
	case what == 6:
		n.try(func() { n.step(ChangeSpec{Task: some(), MaxRuntime: new(pickOf(n.rng, 0, 48*time.Hour)), By: "them"}) })
	case what == 7 && n.booking:
		n.try(func() {
			n.step(Book{Tenant: pickOf(n.rng, "b", "c", "d"), Pool: "p", GPUs: 1 + n.rng.IntN(8), From: n.now.Add(n.minutes(150) - time.Minute), Duration: n.minutes(120), By: "them", Operator: false, Kind: ""})
		})
	case what == 8:
		n.try(func() {
			n.step(pickOf[Event](n.rng, Cancel{Task: some(), By: "them"}, Requeue{Task: some(), By: "them"}))
		})
	case n.parking:
		n.try(func() { n.step(pickOf[Event](n.rng, Park{Task: some(), By: "them"}, Wake{Task: some(), By: "them"})) })
	}
}

func (n *neighbourhood) late(id work.TaskID, promise string) error {
	x, _ := n.e.Explain(id)
	return fmt.Errorf("task %d (%s) has waited %s, %s: %s", id, x.Task.Spec.Request, n.now.Sub(x.Task.QueuedAt), promise, x.Reason.Msg)
}

// playGuarantee checks that every task within a's guaranteed quota starts within the minimum run time and a grace period.
// It returns how many had to wait.
func playGuarantee(seed uint64, p mutator) (waited int, err error) {
	guarantee := 1 + int(seed%5)
	n := newNeighbourhood(seed, p, work.Tenant{Name: "a", GuaranteeGPUs: float64(guarantee)}, work.Tenant{Name: "b", GuaranteeGPUs: float64(seed / 5 % 4)})
	n.booking = seed%3 == 1
	var mine []work.TaskID
	for range 150 {
		n.misbehave()
		n.pass(n.now.Add(time.Duration(n.rng.IntN(180)) * time.Second))
		mine = slices.DeleteFunc(mine, func(id work.TaskID) bool {
			return n.e.env.Tasks[id].State.Terminal() && !n.e.env.Tasks[id].HoldsResources()
		})
		left := guarantee
		for _, id := range mine {
			t := n.e.env.Tasks[id]
			left -= t.Spec.Request.GPUs
			if t.State == work.Queued && n.now.Sub(t.QueuedAt) > testMinRuntime+restartNotice+testGrace {
				return 0, n.late(id, "though it is within its guarantee")
			}
		}
		if left > 0 && n.rng.IntN(8) == 0 && n.err == nil {
			s := work.Spec{Tenant: "a", Priority: work.Low, Request: work.Request{GPUs: 1 + n.rng.IntN(left)}, Elastic: work.Elastic{NoPreempt: n.rng.IntN(3) == 0}}
			if !n.parking {
				s.Request.CPUMilli, s.Request.MemMiB = int64(s.Request.GPUs)*6000, int64(s.Request.GPUs)*48<<10
			}
			id := n.submit(s, n.minutes(30))
			mine = append(mine, id)
			if n.started[id] == 0 {
				waited++
			}
		}
	}
	return waited, n.err
}

// promise is a reservation as its task was told of it.
type promise struct {
	task    work.TaskID
	at      work.Time
	holders []work.TaskID // those that were there before it, and have not ended
}

// playReservation checks that a task of a with a reservation starts within a grace period, once the earlier holders have
// ended and the backfilled tasks are due. It returns how many backfilled tasks were preempted for that.
func playReservation(seed uint64, p mutator) (preempted int, err error) {
	n := newNeighbourhood(seed, p, work.Tenant{Name: "a"}, work.Tenant{Name: "b"})
	var given *promise
	n.e.Follow(func(f Fact) {
		if given != nil {
			given.holders = slices.DeleteFunc(given.holders, func(id work.TaskID) bool {
				gone := !n.e.env.Tasks[id].HoldsResources()
				if gone {
					given.at = max(given.at, n.now)
				}
				return gone
			})
		}
		switch f := f.(type) {
		case ReservationSet:
			given = n.noteReservation(given, f)
		case Placed:
			n.noteStart(given, f)
		case LeaseClosing:
			if strings.Contains(f.Reason.Msg, "whose reserved GPUs it had borrowed") {
				preempted++
			}
		}
	})
	var mine work.TaskID
	for range 200 {
		if n.e.pools.All[0].Waiting < 6 || n.rng.IntN(4) == 0 {
			n.misbehave()
		}
		n.pass(n.now.Add(time.Duration(n.rng.IntN(120)) * time.Second))
		if t := n.e.env.Tasks[mine]; n.err == nil && (t == nil || t.State.Terminal()) {
			mine = n.submit(work.Spec{Tenant: "a", TTL: 20 * time.Minute, TTLIsPoolDefault: true, Request: work.Request{GPUs: 2 + n.rng.IntN(5)}}, n.minutes(5))
		}
		switch {
		case given == nil:
		case n.started[given.task] != 0:
			given = nil
		case n.e.env.Tasks[given.task].State == work.Expired:
			return 0, n.late(given.task, "and has expired with a reservation")
		case len(given.holders) == 0 && n.now > given.at.Add(restartNotice+testGrace):
			return 0, n.late(given.task, fmt.Sprintf("%s beyond its reservation", n.now.Sub(given.at)))
		}
		n.endOverdueHolder(given)
	}
	return preempted, n.err
}

// noteReservation returns the promise that holds after a fact. TestQueueRule checks who may take a reservation away.
func (n *neighbourhood) noteReservation(given *promise, f ReservationSet) *promise {
	switch {
	case n.e.env.Tasks[f.Task].Spec.Tenant != "a" || len(f.ReclaimVictims)+len(f.OtherVictims) > 0:
		return given
	case len(state.GPUsOf(f.Parts)) < n.e.env.Tasks[f.Task].Spec.Request.GPUs:
		return nil
	case f.Renewed && given != nil && given.task == f.Task:
		return given
	}
	given = &promise{task: f.Task, at: n.now}
	for _, g := range state.GPUsOf(f.Parts) {
		for _, l := range n.e.env.LeasesOnGPU(g) {
			given.expect(l.OwningTask, l.OwningTask.Backfill)
		}
	}
	return given
}

// noteStart adds the tasks that may start on reserved GPUs to a promise: backfilled ones, and those that wake.
func (n *neighbourhood) noteStart(given *promise, f Placed) {
	if given != nil && (f.Backfill.For == given.task || f.ResumedFromEpoch != 0) {
		given.expect(n.e.env.Tasks[f.Task], f.Backfill)
	}
}

// expect notes a task in the way. One that backfilled is due at a time, unless only its earlier runs let it start.
func (p *promise) expect(t *Task, b state.Backfill) {
	if b.For == p.task && (!b.Stays || t.Spec.MaxRuntime > 0) {
		p.at = max(p.at, b.Until)
	} else {
		p.holders = append(p.holders, t.ID)
	}
}

// endOverdueHolder keeps a history from being all waiting for tasks that run for days.
func (n *neighbourhood) endOverdueHolder(given *promise) {
	for _, l := range n.e.Leases() {
		if l.OwningTask.Backfill.For == 0 && n.now.Sub(l.Since) > 40*time.Minute && (given == nil || slices.Contains(given.holders, l.Task)) {
			n.try(func() { n.step(Cancel{Task: l.Task, By: "them"}) })
			return
		}
	}
}

// checkPromise plays histories without a mutation, which must all hold and exercise the promise, and then with one
// until the check fails with want.
func checkPromise(t *testing.T, play func(uint64, mutator) (int, error), mutations map[string]mutator, want string) {
	t.Helper()
	seeds, exercised := hosttest.Scaled(t, *histories/20), 0
	if testing.Short() {
		seeds, mutations = 6, nil
	}
	for seed := uint64(0); seed < uint64(seeds); seed++ {
		n, err := play(seed, nil)
		if err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		if exercised += n; exercised == 0 && seed+1 == uint64(seeds) && seeds < 100 { // Few histories have a task that overstays.
			seeds++
		}
	}
	if exercised == 0 {
		t.Errorf("none of %d histories exercised the property", seeds)
	}
	t.Logf("%d histories exercised the property %d times", seeds, exercised)
	for name, mutation := range mutations {
		var err error
		for seed := uint64(0); seed < 300 && err == nil; seed++ {
			_, err = play(seed, mutation)
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("mutation %q: got %v, want an error with %q", name, err, want)
		}
		t.Logf("mutation %q: %v", name, err)
	}
}

func TestGuaranteeHoldsAgainstGreedyNeighbours(t *testing.T) {
	t.Parallel()
	checkPromise(t, playGuarantee, map[string]mutator{
		"borrowers become non-preemptible": after(func(e *Engine, f Placed) {
			if task := e.env.Tasks[f.Task]; task.Spec.Tenant == "c" {
				task.Spec = new(*task.Spec)
				task.Spec.NoPreempt = true
			}
		}),
		"every start of a neighbour delays the next search for victims": after(func(e *Engine, _ StateChanged) {
			for _, task := range e.env.Tasks { // map order is irrelevant: the iterations are independent
				if task.Spec.Tenant == "a" && task.State == work.Queued {
					task.NextPreemptAt = e.env.Now.Add(testMinRuntime)
				}
			}
		}),
	}, "though it is within its guarantee")
}

// TestBookingNearsWhileVictimsLeave: in this history a task's latest start on a booked GPU passes during the grace
// period of those that were preempted for it.
func TestBookingNearsWhileVictimsLeave(t *testing.T) {
	if _, err := playGuarantee(91, nil); err != nil {
		t.Error(err)
	}
}

func TestReservationHoldsAgainstGreedyNeighbours(t *testing.T) {
	t.Parallel()
	checkPromise(t, playReservation, map[string]mutator{
		"backfilled tasks are not marked": after(func(e *Engine, f Placed) { e.env.Tasks[f.Task].Backfill = state.Backfill{} }),
		"backfilled tasks may stay an hour longer": after(func(e *Engine, f Placed) {
			e.env.Tasks[f.Task].Backfill.Until += work.Time(time.Hour) * work.Time(min(f.Backfill.For, 1))
		}),
	}, "beyond its reservation")
}
