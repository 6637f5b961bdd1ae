package schedule

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/work"
)

// fairQueue orders the queued requests of one model by start-time fair queuing (Goyal, Vin and Cheng,
// 1996). Tenants with a backlog get the engines' time in proportion to their weights, and a tenant that
// has used less than its share gets the next free place. The keys of a tenant share its time equally, in the same way.
type fairQueue struct {
	all       fairTurn
	requests  int       // queued and in flight
	mean      float64   // seconds that a request holds its place, as a moving average
	starts    uint64    // requests so far
	lastStart work.Time // when the last one started
}

// fairTurn is a position in a fairQueue: that of a key, of a tenant, or of all tenants.
type fairTurn struct {
	weight    float64
	next      float64 // its parent's virtual time before which its next request does not start
	lastStart uint64

	children map[string]*fairTurn
	clock    float64 // the virtual time at which the last request of its children started
}

func (t *fairTurn) child(name string, weight float64) *fairTurn {
	if t.children == nil {
		t.children = map[string]*fairTurn{}
	}
	if t.children[name] == nil {
		t.children[name] = &fairTurn{}
	}
	t.children[name].weight = weight
	return t.children[name]
}

// before reports whether its child x goes before y.
func (t *fairTurn) before(x, y *fairTurn) bool {
	return x != y && cmp.Or(cmp.Compare(max(x.next, t.clock), max(y.next, t.clock)), cmp.Compare(x.lastStart, y.lastStart)) < 0
}

func (t *fairTurn) start(child *fairTurn, seconds float64, sequence uint64) {
	t.clock = max(child.next, t.clock)
	child.next, child.lastStart = t.clock+seconds/child.weight, sequence
}

// fairShare is a request's part in a fairQueue.
type fairShare struct {
	tenant, key *fairTurn
	started     work.Time
	charged     float64 // seconds; 0 while it is queued
}

// join enters a request. The weight 0 means 1.
func (q *fairQueue) join(tenant, key string, weight float64) fairShare {
	q.requests++
	t := q.all.child(tenant, cmp.Or(weight, 1))
	return fairShare{tenant: t, key: t.child(key, 1)}
}

// before reports whether a starts before b. It is false for two requests of one key.
func (q *fairQueue) before(a, b fairShare) bool {
	if a.tenant == b.tenant {
		return a.tenant.before(a.key, b.key)
	}
	return q.all.before(a.tenant, b.tenant)
}

// start charges a request the mean duration, because its own is known only when it leaves.
func (q *fairQueue) start(r *fairShare, now work.Time) {
	r.started, r.charged = now, cmp.Or(q.mean, 1)
	q.starts++
	q.lastStart = now
	q.all.start(r.tenant, r.charged, q.starts)
	r.tenant.start(r.key, r.charged, q.starts)
}

// leave corrects a request's charge. Once the model is idle, nobody owes anything.
func (q *fairQueue) leave(r fairShare, now work.Time) {
	if r.charged > 0 {
		took := max(now.Sub(r.started).Seconds(), 0.001)
		r.tenant.next += (took - r.charged) / r.tenant.weight
		r.key.next += took - r.charged
		q.mean = (7*cmp.Or(q.mean, took) + took) / 8
	}
	q.requests--
	if q.requests == 0 {
		q.all = fairTurn{}
	}
}
