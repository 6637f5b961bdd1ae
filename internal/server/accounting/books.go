package accounting

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Books say what the pools of an engine held of GPUs, day by day and tenant by tenant, and what a
// static site would have held for their tasks: the whole GPUs of each member, for as long as its part
// is not freed, parked or not. A task is in the books of the pool that it was submitted to, wherever
// it was placed, and goes over to another's when the settings do not name that pool any more. Nothing
// is counted while its host is away, on either side: those GPUs serve nobody.
//
// They follow the engine's facts, which needs nothing of them. A fact costs a look at what its task
// holds.
type Books struct {
	e     *engine.Engine
	pools map[string]*pool
	tasks map[work.TaskID]*entry // that hold something
	on    []int                  // scratch

	restless bool // something moved since Falls was last asked
}

// entry is how a task stands in the books.
type entry struct {
	Holding
	pool   string // whose books these are
	kind   Kind
	since  work.Time      // it stands there so
	on     []int          // the GPU of each of its slices
	lent   map[string]int // thousandths that it holds of other pools; nil = nothing
	called work.Time      // when the lender asked for it
	shade  shade

	active, woken int  // 1 = the guard counts it
	requested     bool // a user parked it, and it has not run since
}

// Follow begins the books of an engine: what it holds already is held from now on.
func Follow(e *engine.Engine) *Books {
	b := begun(e)
	e.Follow(b.note)
	return b
}

func begun(e *engine.Engine) *Books {
	b := &Books{e: e, pools: map[string]*pool{}, tasks: map[work.TaskID]*entry{}}
	b.settings()
	for _, t := range e.Tasks() {
		b.look(t, nil)
	}
	return b
}

// note takes in a fact that was applied.
func (b *Books) note(f engine.Fact) {
	switch f := f.(type) {
	case engine.Submitted, engine.Carved, engine.Started, engine.Exited, engine.Reserved, engine.Renewed, engine.Checkpointed:
		return // most facts, and they say nothing of what is held
	case engine.PoolSet, engine.ModeSet:
		b.settings()
	case engine.HostChanged:
		b.lookOn(f.Host, f)
	case engine.HostMoved:
		b.lookOn(f.Host, f)
	}
	if t := b.e.Task(engine.TaskOf(f)); t != nil {
		b.moves(t, f)
		b.look(t, f)
		b.count(t, f)
	}
}

// settings takes in what became of the pools. Of one that would do something else with its tasks from
// now on, the shadow and the guard begin anew.
func (b *Books) settings() {
	for _, v := range b.e.Pools() {
		p := b.pools[v.Name]
		if p == nil {
			p = newPool(b.e.Now())
			b.pools[v.Name] = p
		} else if v.InForce == p.mode && maps.Equal(v.TenantModes, p.tenantModes) && reflect.DeepEqual(v.Elastic, p.elastic) {
			continue
		}
		p.mode, p.tenantModes, p.elastic, p.shadow = v.InForce, v.TenantModes, v.Elastic, shadow{}
		p.shadow.Reset(b.e.Now())
		p.guard.Notes = nil
		p.guard.Jitter.Reset(b.e.Now())
		for id, x := range b.tasks { // order: sums, and what is pending is sorted
			if t := b.e.Task(id); t.Spec.Pool == v.Name {
				x.shade = shade{}
				b.shade(t, p, x)
			}
		}
	}
}

// lookOn looks at all that stands on a host.
func (b *Books) lookOn(host int, f engine.Fact) {
	for _, l := range b.e.Leases() {
		if slices.ContainsFunc(l.Parts, func(p *engine.Part) bool { return p.Host == host }) {
			b.look(b.e.Task(l.Task), f)
		}
	}
}

// look brings what the books say of a task up to date.
func (b *Books) look(t *engine.Task, f engine.Fact) {
	p, x := b.pools[t.Spec.Pool], b.tasks[t.ID]
	if x != nil && x.pool != t.Spec.Pool {
		b.leave(t, x)
		x = nil
	}
	if x == nil {
		if !t.Holds() {
			return
		}
		x = &entry{pool: t.Spec.Pool}
		b.tasks[t.ID] = x
	}
	b.hold(t, p, x, f)
	b.turn(t, p, x, f)
	b.shade(t, p, x)
	p.present(t, x, b.e.Now())
	if t.Lease() == nil && x.None() {
		delete(b.tasks, t.ID)
	}
}

// leave takes a task out of the books of the pool that it was in until now.
func (b *Books) leave(t *engine.Task, x *entry) {
	p, now := b.pools[x.pool], b.e.Now()
	p.both(t.Spec.Tenant, now, func(a *Account) { a.Change(x.kind, Holding{-x.Static, -x.Held}, now) })
	p.occupy(x.on, nil)
	for lender, milli := range x.lent { // order: each by itself
		b.debt(lender, x.pool).Milli -= milli
	}
	if x.shade.Milli > 0 {
		p.shadow.pass(now)
		p.shadow.leave(t.ID, &x.shade)
	}
	p.guard.Jitter.Pass(now, p.bounds().Window)
	p.guard.Jitter.Active -= x.active
	p.guard.Jitter.Woken -= x.woken
}

// hold takes note of what a task holds.
func (b *Books) hold(t *engine.Task, p *pool, x *entry, f engine.Fact) {
	var h Holding
	var lent map[string]int
	b.on = b.on[:0]
	for l := range t.Leases() {
		for _, part := range l.Parts {
			host := b.e.Hosts()[part.Host]
			if part.Phase == engine.PhaseFreed || !host.Up {
				continue
			}
			h.Static += staticMilli(t)
			h.Held += int64(part.Milli())
			for _, s := range part.Slices {
				b.on = append(b.on, s.GPU)
			}
			if host.Pool != t.Spec.Pool && part.Milli() > 0 {
				if lent == nil {
					lent = map[string]int{}
				}
				lent[host.Pool] += part.Milli()
			}
		}
	}
	if len(lent)+len(x.lent) > 0 {
		b.owe(t, x, lent, f)
	}
	if h == x.Holding && slices.Equal(b.on, x.on) {
		return
	}
	if x.None() {
		x.kind = kindOf(t)
	}
	now, more := b.e.Now(), Holding{h.Static - x.Static, h.Held - x.Held}
	p.both(t.Spec.Tenant, now, func(a *Account) { a.Change(x.kind, more, now) })
	p.occupy(x.on, b.on)
	p.Grown = p.Grown || h.Held > h.Static
	x.Holding, x.on, x.since = h, append(x.on[:0], b.on...), now
}

// staticMilli is what a static site would grant each member of a task.
func staticMilli(t *engine.Task) int64 { return 1000 * int64(t.Spec.Request.WholeGPUs().GPUs) }

// kindOf is what is known of the GPU time of a task at this moment. One that is suspended
// would idle at a static site until somebody wants it again; from then on nobody can say.
func kindOf(t *engine.Task) Kind {
	switch l := t.Lease(); {
	case l == nil || t.Awake && l.Parts[0].Phase.Halted():
		return Unknown
	case l.Parts[0].Phase.Halted() || t.Use.Kind == elastic.Idle:
		return Idle
	case t.Use.Kind == elastic.Unknown:
		return Unknown
	}
	return Busy
}

// turn takes note of another kind. A task was idle before it was judged so: that time is counted
// as idle too, from when it began to hold what it holds. What was measured before the first
// judgement of another kind stays unknown.
func (b *Books) turn(t *engine.Task, p *pool, x *entry, f engine.Fact) {
	kind, now := kindOf(t), b.e.Now()
	if x.None() || kind == x.kind {
		return
	}
	since := now
	if j, judged := f.(engine.Judged); judged && kind == Idle {
		since = min(max(j.Use.Since, x.since), now)
	}
	p.both(t.Spec.Tenant, now, func(a *Account) { a.Turn(x.Holding, x.kind, kind, since, now) })
	x.kind, x.since = kind, since
}

// count counts what happened to a task.
func (b *Books) count(t *engine.Task, f engine.Fact) {
	var c Counts
	now := b.e.Now()
	switch f := f.(type) {
	case engine.Placed:
		waited := max(now.Sub(t.Queued).Milliseconds(), 0)
		if c.Placed, c.WaitedMs = 1, waited; f.Runs != 0 {
			c = Counts{Woken: 1, WokenMs: waited}
		}
	case engine.Suspending, engine.Resizing:
		c.Moves = 1
	case engine.MoveFailed:
		c.MoveFailed = 1
	case engine.Closing:
		if f.Reason.Code == work.Resized || f.Reason.Code == work.Moved {
			c.Moves = 1
		}
	case engine.Became:
		c = countState(f)
	}
	if c != (Counts{}) {
		b.pools[t.Spec.Pool].both(t.Spec.Tenant, now, func(a *Account) { a.Today(now).add(c) })
	}
}

func countState(f engine.Became) (c Counts) {
	switch f.State {
	case work.Yielding:
		if f.Reason.Code == work.Preempted || f.Reason.Code == work.Requeued {
			c.Preempted = 1
		}
	case work.Succeeded:
		c.Succeeded = 1
	case work.Failed:
		c.Failed = 1
	case work.StateCancel:
		c.Cancelled = 1
	case work.Expired:
		c.Expired = 1
	}
	return c
}

// State is what a snapshot keeps of the books: what is held now follows from the engine.
type State struct {
	Pools []poolState  `json:"pools"`          // in the order of the pools
	Open  []entryState `json:"open,omitempty"` // of tasks that hold something, by number
}

type entryState struct {
	Task   work.TaskID `json:"task"`
	Since  work.Time   `json:"since"`
	Called work.Time   `json:"called,omitempty"`
	Shade  shade       `json:"shade,omitzero"`

	Requested bool `json:"requested,omitempty"`
}

// State copies what is to be kept.
func (b *Books) State() State {
	var s State
	for _, v := range b.e.Pools() {
		s.Pools = append(s.Pools, b.pools[v.Name].state())
	}
	for _, id := range slices.Sorted(maps.Keys(b.tasks)) {
		x := b.tasks[id]
		s.Open = append(s.Open, entryState{id, x.since, x.called, x.shade, x.requested})
	}
	return s
}

// AddTo adds the books to the snapshot of their engine.
func (s State) AddTo(snapshot []byte) ([]byte, error) {
	b, err := json.Marshal(struct {
		Books State `json:"books"`
	}{s})
	if err != nil {
		return nil, err
	}
	return slices.Concat(snapshot[:len(snapshot)-1], []byte{','}, b[1:]), nil
}

// Restore goes on with the books in the snapshot that an engine was restored from. One without
// books begins them.
func Restore(e *engine.Engine, snapshot []byte) (b *Books, err error) {
	var s format1
	if err := json.Unmarshal(snapshot, &s); err != nil {
		return nil, fmt.Errorf("cannot read the accounting data in the snapshot: %w", err)
	}
	defer func() { // only damage could make them name what the engine does not have
		if r := recover(); r != nil {
			b, err = nil, fmt.Errorf("the accounting data in the snapshot is inconsistent with it: %v", r)
		}
	}()
	s.moveIntoBooks(e)
	b = Follow(e)
	b.restless = true
	for i, v := range e.Pools()[:len(s.Books.Pools)] {
		b.pools[v.Name].restore(s.Books.Pools[i])
	}
	for _, o := range s.Books.Open {
		x := b.tasks[o.Task]
		x.since, x.called, x.shade = o.Since, o.Called, o.Shade
		x.requested = o.Requested
	}
	for id, x := range b.tasks { // order: sums, and what is pending is sorted
		if x.shade.Milli > 0 {
			b.pools[e.Task(id).Spec.Pool].shadow.enter(id, &x.shade)
		}
	}
	return b, nil
}

// PoolBooks are the books of a pool.
type PoolBooks struct {
	Pool    string
	Began   work.Time // what was before is not known
	Whole   []Day     // of all its tasks, the oldest first
	Tenants []TenantBooks
}

// TenantBooks are those of a tenant's tasks in a pool.
type TenantBooks struct {
	Tenant string
	Days   []Day
}

// Days shows what is in the books from one day to another, both included, as if time had
// passed to the last Step; by pool in their order and tenants by name. It changes nothing
// and costs a copy of the days that are kept.
func (b *Books) Days(from, to int) []PoolBooks {
	now := b.e.Now()
	first := max(from, DayOf(now)-Keep+1) // who did nothing lately may still have older ones
	within := func(a *Account) []Day {
		return slices.DeleteFunc(a.UpTo(now), func(d Day) bool { return d.Day < first || d.Day > to })
	}
	var out []PoolBooks
	for _, v := range b.e.Pools() {
		p := b.pools[v.Name]
		x := PoolBooks{Pool: v.Name, Began: p.Began, Whole: within(&p.Whole)}
		for _, name := range slices.Sorted(maps.Keys(p.Tenants)) {
			if days := within(p.Tenants[name]); len(days) > 0 {
				x.Tenants = append(x.Tenants, TenantBooks{name, days})
			}
		}
		out = append(out, x)
	}
	return out
}
