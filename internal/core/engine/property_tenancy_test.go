package engine

import (
	"flag"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/preempt"
	"github.com/gpupool/gpupool/internal/core/engine/quota"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/queue"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

// tenancy checks the promises of docs/scheduling.md in a neighbourhood with a random configuration. Tenant a stays within
// its guarantee, if it has one, and parks and wakes its tasks. Now and then a new tenant asks for a GPU.
type tenancy struct {
	*neighbourhood
	pool     work.Pool
	tenants  []work.Tenant
	mine     []*Task
	newcomer *Task
	beyondAt work.Time      // when a last asked for more than its guarantee
	tested   map[string]int // how often each promise was at stake

	told     map[work.TaskID]bool // it was told at its start that it borrows
	promised map[work.TaskID]bool // it has a reservation
}

func newTenancy(seed uint64, p mutator) *tenancy {
	cfg := testConfig()
	cfg.MaxGrace, cfg.KeepEnded = testGrace, 1000
	n := &tenancy{neighbourhood: &neighbourhood{harness: newHarness(seed, cfg, p), parking: true, booking: seed%3 == 0},
		tested: map[string]int{}, told: map[work.TaskID]bool{}, promised: map[work.TaskID]bool{}}
	n.slowStops, n.vary = true, n.rarerOptions
	n.model = pickOf(n.rng, "H100-80GB", "T4")
	n.pool = drawPool(n.rng)
	n.pool.ReserveAfter = drawReserveAfter(seed)
	n.tenants = drawTenants(n.rng, n.pool, n.model)
	n.setUp(n.pool, 1, 8, n.tenants...)
	n.e.Follow(n.observe)
	return n
}

func (n *tenancy) expect(promise string, kept bool, t *Task) {
	n.tested[promise]++
	if !kept && n.err == nil {
		// This can run inside a Step, where Explain would disturb the walk over the queue.
		n.err = fmt.Errorf("at %s, task %d (%s) is %s, which breaks the promise: %s", n.now.Text(), t.ID, t.Spec.Request, t.State, promise)
	}
}

func (n *tenancy) play() error {
	for range 50 {
		n.misbehave()
		n.try(n.behave)
		n.pass(n.now.Add(time.Duration(n.rng.IntN(180)) * time.Second))
		n.checkWaits()
		n.checkReason(n.e.env.Tasks[n.e.LastTask()-work.TaskID(n.rng.IntN(8))])
		if n.err != nil {
			break
		}
	}
	return n.err
}

// behave lets tenant a or a new tenant do one thing.
func (n *tenancy) behave() {
	n.mine = slices.DeleteFunc(n.mine, func(t *Task) bool { return t.State.Terminal() && !t.HoldsResources() })
	left := max(int(n.tenants[0].GuaranteeGPUs), 1)
	for _, t := range n.mine {
		left -= max(t.Spec.Request.GPUs, 1)
	}
	switch r, what := n.rng, n.rng.IntN(12); {
	case what < 2 && left > 0:
		whole := work.Request{GPUs: 1 + r.IntN(left)}
		s := work.Spec{Tenant: "a", Priority: work.Low, Request: pickOf(r, whole, whole, whole, work.Request{Milli: 143}, work.Request{GPUMemMiB: 20 << 10})}
		size := int64(max(s.Request.GPUs, 1))
		s.Request.CPUMilli, s.Request.MemMiB = size*pickOf[int64](r, 0, 4000, 8000), size*pickOf[int64](r, 0, 0, 64<<10)
		s.NoPreempt = r.IntN(4) == 0
		if id := n.submit(s, n.minutes(60)); id != 0 {
			n.mine = append(n.mine, n.e.env.Tasks[id])
		}
	case what < 6 && len(n.mine) > 0:
		id := pickOf(r, n.mine...).ID
		n.step(pickOf[Event](r, Park{Task: id, By: "a"}, Wake{Task: id, By: "a"}))
	case what == 6 && (n.newcomer == nil || n.newcomer.State.Terminal()):
		name := fmt.Sprint("new", n.e.LastTask())
		n.step(SetTenant{work.Tenant{Name: name}})
		n.newcomer = n.e.env.Tasks[n.submit(work.Spec{Tenant: name, Priority: work.Low, Request: work.Request{GPUs: 1}}, n.minutes(5))]
	}
}

func (n *tenancy) checkWaits() {
	guarantee := n.tenants[0].GuaranteeGPUs
	memory := n.e.quota.Usage("a").MemMiB // Parking moves GPU memory there, which can use up the guarantee.
	for _, t := range n.mine {
		if t.State == work.Queued {
			memory += t.Spec.Request.MemMiB
		}
	}
	for _, t := range n.mine {
		switch waited := n.now.Sub(max(t.QueuedAt, n.beyondAt)); {
		case t.State == work.Queued && t.Spec.Request.MemMiB > 0 && float64(memory) > guarantee*(64<<10):
			n.beyondAt = n.now
		case t.State == work.Queued && guarantee > 0:
			n.expect("guarantee", waited <= testMinRuntime+restartNotice+testGrace, t)
		}
	}
	for _, t := range n.e.pools.QueuedTasks(n.e.pools.All[0]) {
		if t.State != work.Parked {
			continue
		}
		n.checkReason(t)
		// A task that borrows has nothing to lend. Where there are guarantees, only tenant a never borrows them.
		if !n.told[t.ID] && (guarantee == 0 || t.Spec.Tenant == "a") {
			n.expect("wake", n.now.Sub(t.QueuedAt) <= state.BorrowerGrace+preempt.UrgentSearchInterval+testGrace, t)
		}
	}
}

func (n *tenancy) observe(fact Fact) {
	t := n.e.env.Tasks[TaskOf(fact)]
	switch f := fact.(type) {
	case ReservationSet:
		n.promised[t.ID] = len(f.Parts) > 0
	case Placed:
		n.checkLimit(t)
		n.checkTurn(t, f)
		n.promised[t.ID] = false
		n.told[t.ID] = f.ResumedFromEpoch != 0 && n.told[t.ID] || n.e.explainer.DescribeBorrowing(t) != ""
	case Suspending: // Its own user may have moved its end into a booking.
		n.told[t.ID] = n.told[t.ID] || t.RunTimeLimit() > 0 && n.booking
	case SpecChanged: // The same.
		n.told[t.ID] = n.told[t.ID] || n.e.explainer.DescribeBorrowing(t) != ""
	case StateChanged:
		if t == n.newcomer && f.State.Terminal() {
			n.expect("first task", f.State != work.Expired, t)
		}
	case LeaseClosing:
		byOwnTenant := strings.Contains(f.Reason.Msg, "preempted by task") // Other tenants' tasks are never named.
		if f.Reason.Code == work.Preempted && !byOwnTenant && !n.e.quota.AnyGuarantee() {
			n.expect("no restart", n.told[t.ID], t)
		}
	}
}

// checkLimit counts from the leases what the tenant of a task that was just placed keeps from others.
func (n *tenancy) checkLimit(t *Task) {
	i := slices.IndexFunc(n.tenants, func(x work.Tenant) bool { return x.Name == t.Spec.Tenant })
	if i < 0 || n.tenants[i].LimitGPUs+n.tenants[i].LimitModels[n.model] == 0 {
		return
	}
	const whole = 7000 // A GPU, in a unit in which both sevenths and thousandths are exact.
	var closed [8]int
	var cpu int64
	for _, l := range n.e.Leases() {
		for _, p := range l.Parts {
			if l.OwningTask.Spec.Tenant != t.Spec.Tenant || p.Phase == PhaseFreed || l.OwningTask.Spec.Request.NeedsNoGPU() {
				continue
			}
			cpu += p.CPUMilli
			for _, s := range slices.Concat(p.Slices, p.ParkedSlices) {
				switch {
				case s.Mode == gpu.ModeShared && !n.pool.CrossTenantTimeSlicing:
					closed[s.GPU] = whole
				case s.Mode == gpu.ModeMIG && s.Milli%143 == 0: // Each seventh has been rounded up.
					closed[s.GPU] += s.Milli / 143 * whole / 7
				default:
					closed[s.GPU] += s.Milli * whole / 1000
				}
			}
		}
	}
	kept, x := 0, n.tenants[i]
	for _, part := range closed {
		kept += min(part, whole)
	}
	if x.LimitGPUs > 0 {
		kept = max(kept, int(cpu/8)*whole/1000)
	}
	n.expect("limit", float64(kept)/whole <= math.Ceil(x.LimitGPUs+x.LimitModels[n.model]), t)
}

// checkTurn verifies that a whole GPU goes past a waiting newcomer only by a right, or to a tenant that has used as little.
func (n *tenancy) checkTurn(t *Task, f Placed) {
	waits := n.newcomer
	if waits == nil || waits.State != work.Queued || waits.Epoch > 0 || waits.Reservation() != nil || t.Spec.Request.GPUs == 0 {
		return
	}
	if charged, _, _ := t.Pool.Shares.FairShare(n.now, waits.Tenant()); charged > 0 {
		n.tested["charged newcomer"]++
		return // GPUs have stood empty for it. That counts as usage, so it is no longer a newcomer.
	}
	used, _, _ := t.Pool.Shares.FairShare(n.now, t.Spec.Tenant)
	setAside := state.AnyGPU(f.Parts, func(g int) bool {
		// The newcomer has not agreed to be requeued, so it may not borrow a parked task's GPU.
		return n.e.env.Cluster.GPUs[g].Reserved || slices.Contains(n.e.placer.BookedGPUs(waits), g) ||
			!n.pool.RequeueByDefault && slices.Contains(n.e.placer.ForbiddenLentGPUs(waits), g)
	}) ||
		slices.ContainsFunc(t.Pool.Reservations, func(r *Reservation) bool { return !r.InForce })
	byRule := n.e.quota.Guarantee(t.Spec.Tenant) > 0 || n.pool.HighPriority.Restricted && t.Spec.Priority == work.High || n.pool.LatencyReserveGPUs > 0 && t.Spec.Class.LatencySensitive()
	n.expect("turn", used < 0.001 || f.ResumedFromEpoch != 0 || n.promised[t.ID] || setAside || byRule, waits)
}

// checkReason compares the reason that show gives for a waiting task with the state.
func (n *tenancy) checkReason(t *Task) {
	if t == nil || !t.InQueue {
		return
	}
	holds, tenant := true, n.e.quota.Tenant(t.Spec.Tenant)
	why := n.e.StateReason
	if t.State == work.Parked {
		why = n.e.explainer.WhyParked
	}
	switch why := why(t); why.Code {
	case work.WaitLimit:
		holds = tenant.LimitGPUs > 0 || len(tenant.LimitModels) > 0 || t.Array != 0 || t.OnEndOf != 0
		idle := n.e.quota.Charged(tenant.Name) == quota.Charge{} && n.e.pools.PendingDemand(t) == quota.Usage{}
		if idle && t.Array == 0 && t.OnEndOf == 0 && len(n.e.Leases()) == 0 { // Admission must refuse what can never start.
			holds = false
		}
	case work.WaitGuarantee:
		holds = t.NonPreemptible() && n.e.quota.AnyGuarantee()
	case work.WaitLatencyReserve:
		holds = n.pool.LatencyReserveGPUs > 0 && !t.Spec.Class.LatencySensitive()
	case work.WaitOwnReservation:
		holds = n.promised[t.ID]
	case work.WaitOtherTenantBooking:
		holds = slices.ContainsFunc(n.e.Bookings(), func(b work.Booking) bool { return b.Tenant != tenant.Name })
	case work.WaitTurn:
		holds = !strings.Contains(why.Msg, "is next in the queue") && (len(t.Pool.Reservations) > 0 || t.HoldsResources())
	case work.WaitWake:
		holds = !strings.Contains(why.Msg, "being preempted") || slices.ContainsFunc(n.e.Leases(), (*Lease).Vacating)
	case work.WaitGPUs:
		holds = n.e.env.Cluster.Find(n.e.placer.Query(t)) == nil || strings.Contains(why.Msg, "lent") && !t.MayBorrowParked() && t.Pool.Parked > 0
	}
	n.expect("true reason", holds, t)
}

const defaultTenancySeeds = 500

var tenancySeeds = flag.Int("tenancy-seeds", defaultTenancySeeds, "random configurations in which to check the promises between tenants")

func TestTenancy(t *testing.T) {
	t.Parallel()
	seeds, tested := hosttest.Scaled(t, *tenancySeeds), map[string]int{}
	if testing.Short() {
		seeds = 20
	}
	all := []uint64{875, 1333, 2246, 3234, 4276, 4300, 4610, 6141, 7491, 7805, 9870, 9945} // These reach rare states.
	all = append(all, labSeeds(t, seeds)...)
	for _, seed := range all {
		n := newTenancy(seed, nil)
		if err := n.play(); err != nil {
			t.Errorf("seed %d: %v", seed, err)
		}
		for promise, count := range n.tested { // map order is irrelevant: sums
			tested[promise] += count
		}
	}
	t.Logf("%d histories exercised the properties: %v", len(all), tested)
	if *firstLab == 0 && seeds <= defaultTenancySeeds { // The limit was counted on these.
		exemptions.Use(t, "charged-newcomers", tested["charged newcomer"])
	}
}

// TestTenancyLong plays histories ten times as long, in which usage decays and distant bookings begin.
func TestTenancyLong(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	all := []uint64{50028, 50037} // In these, a task's end moves into a booking after it has started.
	for seed := range uint64(hosttest.Scaled(t, *tenancySeeds/25)) {
		all = append(all, 50000+seed)
	}
	for _, seed := range all {
		n := newTenancy(seed, nil)
		for range 10 {
			if err := n.play(); err != nil {
				t.Errorf("seed %d: %v", seed, err)
				break
			}
		}
	}
}

// TestTenancyMutations shows that the check of each promise catches a bug.
func TestTenancyMutations(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	for promise, mutation := range map[string]mutator{ // map order is irrelevant: the iterations are independent
		"guarantee":   after(func(e *Engine, _ PoolSet) { e.pools.All[0].MinRuntime = time.Hour }),
		"limit":       after(func(e *Engine, f TenantSet) { e.quota.InForce(f.Tenant.Name).LimitGPUs *= 2 }),
		"wake":        after(func(e *Engine, _ WakeRequested) { clear(e.leases.ParkedTasksByGPU) }),
		"turn":        after(func(e *Engine, _ PoolSet) { e.pools.FairShareClassOf = func(float64) int { return queue.BelowShare } }),
		"first task":  after(func(_ *Engine, f Submitted) { f.Spec.TTLIsPoolDefault = false }),
		"no restart":  after(func(e *Engine, f Booked) { e.bookings.Get(f.Booking.ID).GPUs = []int{0, 1, 2, 3, 4, 5, 6, 7} }),
		"true reason": after(func(e *Engine, _ Submitted) { e.pools.MarkScheduled(e.pools.All[0]) }),
	} {
		t.Run(promise, func(t *testing.T) {
			for seed := range uint64(300) {
				if err := newTenancy(seed, mutation).play(); err != nil && strings.Contains(err.Error(), "promise: "+promise) {
					t.Logf("caught by seed %d: %v", seed, err)
					return
				}
			}
			t.Error("no history caught the mutation")
		})
	}
}
