package engine

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

// lab is one server whose members submit jobs, open shells and notebooks, leave them, and sometimes come back.
type lab struct {
	*neighbourhood
	settings  work.Pool
	leftAt    map[work.TaskID]work.Time // since when a task's user has been away
	sampledAt work.Time
	gpuTime   func() time.Duration // all that the usage report counts as held

	checked map[string]int
	broken  map[string]error // the first violation of each property
}

// UsageReport attaches the server's accounting to an engine. It returns a function for the GPU time held so far.
type UsageReport func(*Engine) func() time.Duration

func newLab(seed uint64, installed work.Pool, report UsageReport) *lab {
	cfg := testConfig()
	cfg.KeepEnded = 50
	l := &lab{
		neighbourhood: &neighbourhood{harness: newHarness(seed, cfg, nil)},
		leftAt:        map[work.TaskID]work.Time{},
		checked:       map[string]int{},
		broken:        map[string]error{},
	}
	l.gpuTime = report(l.e)
	installed.ReserveAfter = drawReserveAfter(seed)
	l.settings = drawLabPool(l.rng, installed)
	l.setUp(l.settings, 1, pickOf(l.rng, 4, 8), work.Tenant{Name: "a"}, drawLabTenant(l.rng, "b"), drawLabTenant(l.rng, "c"), drawLabTenant(l.rng, "d"))
	l.sampledAt = l.now
	return l
}

func (l *lab) expect(property string, holds bool, format string, args ...any) {
	l.checked[property]++
	if !holds && l.broken[property] == nil {
		l.broken[property] = fmt.Errorf("%s, at %s: %s", property, l.now.Text(), fmt.Sprintf(format, args...))
	}
}

func (l *lab) plainJob() work.Spec {
	return work.Spec{Tenant: pickOf(l.rng, "a", "a", "b", "c", "d"), Priority: work.Normal, Class: work.Training, Request: work.Request{GPUs: 1}}
}

// trySubmit returns nil if the task is refused.
func (l *lab) trySubmit(s work.Spec, runs time.Duration) (t *Task) {
	l.try(func() { t = l.e.Task(l.submit(s, runs)) })
	return t
}

func (l *lab) submitSome() {
	r, s, runs := l.rng, l.plainJob(), l.minutes(400)
	switch r.IntN(10) {
	case 0, 1, 2:
		s.Class, runs = work.Interactive, 1000*time.Hour
		s.Request.GPUs = pickOf(r, 1, 1, 1, 2)
		s.OnIdle = pickOf(r, "", "", work.IdlePark, work.IdleKeep)
		s.Terminal = pickOf(r, work.Terminal{}, work.Terminal{Cols: 80, Rows: 24})
	case 3:
		s.Request = pickOf(r, work.Request{GPUs: 2}, work.Request{GPUs: 4}, work.Request{Milli: 143}, work.Request{GPUs: 1, CPUMilli: 8000})
	case 4:
		s.Requeue = new(true)
	case 5:
		s.Priority = pickOf(r, work.Low, work.High)
		s.NoPreempt = r.IntN(2) == 0
	case 6:
		s.MaxRuntime = runs + time.Minute
	}
	l.trySubmit(s, runs)
}

func (l *lab) act() {
	if l.e.Pools()[0].Waiting < 4 {
		l.submitSome()
	}
	if l.rng.IntN(100) == 0 {
		l.try(func() {
			l.step(Book{Tenant: "b", Pool: "p", GPUs: 1, From: l.now.Add(l.minutes(600)), Duration: time.Hour, By: "b", Operator: false, Kind: ""})
		})
	}
	for _, t := range l.e.Tasks() {
		if t.Spec.Class != work.Interactive || t.Lease() == nil {
			continue
		}
		switch n, isAway := l.rng.IntN(40), l.leftAt[t.ID] != 0; {
		case n == 0:
			l.step(Cancel{Task: t.ID})
		case n < 3 && isAway:
			delete(l.leftAt, t.ID)
			l.step(SetTerminalAttached{Task: t.ID, Attached: true})
			l.step(Wake{Task: t.ID, By: "its user"})
		case n < 20 && !isAway && t.IsRunning():
			l.leftAt[t.ID] = l.now
			l.step(SetTerminalAttached{Task: t.ID, Attached: false})
		}
	}
}

// wait lets time pass, and then reports how busy the GPUs have been.
func (l *lab) wait(d time.Duration) {
	l.pass(l.now.Add(d))
	var usage Usage
	for _, lease := range l.e.Leases() {
		sample := UsageSample{Owner: lease.Owner(0), Period: l.now.Sub(max(l.sampledAt, lease.Since)), Compute: 0.95, MemMiB: 1000}
		if l.leftAt[lease.Task] != 0 {
			sample.Compute = 0
		}
		usage.Samples = append(usage.Samples, sample)
	}
	l.sampledAt = l.now
	l.step(usage)
}

// keptFromAJob lists the owners of the empty GPUs that are shown as kept for a parked task, if a job waits that nothing
// else could keep from them. Tenant a has no limits.
func (l *lab) keptFromAJob() (parked []*Task) {
	jobWaits, trainingGPUs := false, 1+l.settings.LatencyReserveGPUs
	for _, t := range l.e.Tasks() {
		jobWaits = jobWaits || t.IsQueued() && t.Tenant() == "a" && t.Spec.Request.GPUs == 1 && !t.Spec.NoPreempt
		if t.Spec.Class == work.Training && (t.Lease() != nil || t.Reservation() != nil) {
			trainingGPUs += float64(max(t.Spec.Request.GPUs, 1))
		}
	}
	meetsReserve := l.settings.LatencyReserveGPUs > 0 && trainingGPUs > float64(len(l.e.GPUs()))
	if !jobWaits || meetsReserve {
		return nil
	}
	states := l.e.GPUStates()
	for g := range l.e.GPUs() {
		isBooked := slices.ContainsFunc(l.e.Bookings(), func(b work.Booking) bool { return slices.Contains(b.GPUs, g) })
		if state, claim := states.Of(g); state == GPUKept && !isBooked && claim.Task != nil && claim.Task.IsParked() {
			parked = append(parked, claim.Task)
		}
	}
	return parked
}

func (l *lab) checkIdleLimit() {
	for _, t := range l.keptFromAJob() {
		if left := l.leftAt[t.ID]; left != 0 && len(l.settings.TimeLimits) > 0 && !t.WakeRequested {
			away := l.now.Sub(max(left, t.StartedAt))
			l.expect("idle limit", away <= l.settings.TimeLimits[0].MaxIdle, "task %d keeps an empty GPU after %s", t.ID, away)
		}
	}
}

func (l *lab) checkSavings() {
	kept, before := len(l.keptFromAJob()), l.gpuTime()
	milli := 1000 * kept
	for _, g := range l.e.GPUs() {
		milli += g.AllocatedMilli
	}
	l.now = l.now.Add(time.Millisecond)
	l.step(Tick{})
	if held := l.gpuTime() - before; kept > 0 {
		l.expect("savings", held >= time.Duration(milli)*time.Microsecond, "%d GPUs are kept, and %s of %dµs count as held", kept, held, milli)
	}
}

func (l *lab) checkViews() {
	s := l.plainJob()
	if next := l.e.NextGPU("p", s.Tenant); next.Blocked.Code != "" || next.Available == 0 && !l.showsFreeGPU() {
		return
	}
	if t := l.trySubmit(s, time.Hour); t != nil {
		l.expect("views", !t.IsQueued(), "a GPU is shown as free, but task %d waits: %s", t.ID, l.e.StateReason(t).Msg)
		l.step(Cancel{Task: t.ID})
	}
}

func (l *lab) showsFreeGPU() bool {
	states := l.e.GPUStates()
	for g := range l.e.GPUs() {
		if state, _ := states.Of(g); state == GPUFree {
			return true
		}
	}
	return false
}

// checkRank submits a job with a time limit, and then its twin without.
func (l *lab) checkRank() {
	s := l.plainJob()
	s.Name = pickOf(l.rng, "", "never run before")
	limited := s
	limited.MaxRuntime = pickOf(l.rng, 10*time.Minute, time.Hour, 8*time.Hour)
	twins := state.Without([]*Task{l.trySubmit(limited, time.Minute), l.trySubmit(s, time.Minute)}, nil)
	if at := l.e.Positions("p"); len(twins) == 2 && twins[0].IsQueued() && twins[1].IsQueued() {
		l.expect("rank", at[twins[0].ID] < at[twins[1].ID], "task %d is behind its twin without a limit", twins[0].ID)
	}
	for _, t := range slices.Backward(twins) {
		l.step(Cancel{Task: t.ID})
	}
}

func (l *lab) checkNoHarm() {
	mayPreempt := l.settings.PreemptLower || l.settings.Elastic.OnIdle[work.Training] == work.IdlePark
	for _, tenant := range l.e.Tenants() {
		mayPreempt = mayPreempt || tenant.GuaranteeGPUs > 0
		if held := state.MilliToGPUs(l.e.Usage(tenant.Name).Milli); tenant.LimitGPUs > 0 {
			l.expect("quota", held <= tenant.LimitGPUs, "tenant %s holds %g GPUs", tenant.Name, held)
		}
	}
	for _, t := range l.e.Tasks() {
		if !mayPreempt && !agreed(t) && t.Spec.Class == work.Training {
			l.expect("consent", t.PreemptionCount == 0, "task %d was %s", t.ID, t.RestartReason.Msg)
		}
	}
}

func (l *lab) play() error {
	for i := 0; i < 100 && l.err == nil; i++ {
		l.act()
		l.wait(l.minutes(30))
		l.checkSavings()
		l.checkIdleLimit()
		l.checkViews()
		if i%5 == 0 {
			l.checkRank()
			l.err = errors.Join(l.err, l.e.Check())
		}
		l.checkNoHarm()
	}
	return errors.Join(append(slices.Collect(maps.Values(l.broken)), l.err)...)
}

// PlayLabs is the body of TestLabSettingsCompose, which is in another package because the server's imports this one.
func PlayLabs(t *testing.T, installed work.Pool, report UsageReport) {
	labs := hosttest.Scaled(t, 500)
	if testing.Short() {
		labs = 4
	}
	checked, broken := map[string]int{}, map[string]int{}
	seeds := labSeeds(t, labs)
	for _, seed := range seeds {
		l := newLab(seed, installed, report)
		exemptions.Judge(t, seed, l.play())
		l.tally(checked, broken)
	}
	t.Logf("%d labs; checks: %v; labs that fail: %v", len(seeds), checked, broken)
	if len(checked) < 6 && !testing.Short() {
		t.Error("a property was never checked")
	}
}

// tally adds the lab's checks and its violations to the totals of each property.
func (l *lab) tally(checked, broken map[string]int) {
	for property, n := range l.checked { // map order is irrelevant: sums
		checked[property] += n
		if l.broken[property] != nil {
			broken[property]++
		}
	}
}
