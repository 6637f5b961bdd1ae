// Package fairqueue shares a model's engines among tenants, and among their API keys. It only compares and charges
// requests, each in constant time; the caller keeps them.
package fairqueue

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Queue orders the queued requests of one model by start-time fair queuing (Goyal, Vin and Cheng, 1996). Tenants
// with a backlog get the engines' time in proportion to their weights, and a tenant that has used less than its share
// is dispatched next. A tenant's API keys share its time equally, in the same way.
type Queue struct {
	root        node
	requests    int
	meanSeconds float64
	starts      uint64    // requests so far
	lastStart   work.Time // in real rather than virtual time
	lastEnd     work.Time
}

// Len counts the requests that are queued or in flight.
func (q *Queue) Len() int { return q.requests }

// MeanSeconds is the moving average of a request's time on an engine.
func (q *Queue) MeanSeconds() float64 { return q.meanSeconds }

// LastStart is when a request last started, or 0.
func (q *Queue) LastStart() work.Time { return q.lastStart }

// LastEnd is when a request last left an engine, or 0.
func (q *Queue) LastEnd() work.Time { return q.lastEnd }

// node is a node of a Queue's tree: the root, a tenant, or an API key.
//
// Virtual time is seconds of engine time divided by weight. For example, a request of 2 s advances nextStart by 2 for a
// tenant of weight 1, and by 1 for a tenant of weight 2. The child with the earliest start goes next.
type node struct {
	weight       float64
	nextStart    float64 // earliest start of its next request, in its parent's virtual time
	lastSequence uint64  // sequence number of its last request; breaks ties

	children    map[string]*node
	virtualTime float64 // the virtual time at which the last request of its children started
}

func (n *node) child(name string, weight float64) *node {
	if n.children == nil {
		n.children = map[string]*node{}
	}
	if n.children[name] == nil {
		n.children[name] = &node{}
	}
	n.children[name].weight = weight
	return n.children[name]
}

// before reports whether its child x goes before y.
func (n *node) before(x, y *node) bool {
	return x != y && cmp.Or(
		cmp.Compare(max(x.nextStart, n.virtualTime), max(y.nextStart, n.virtualTime)), // Idle time earns no credit.
		cmp.Compare(x.lastSequence, y.lastSequence),
	) < 0
}

// start advances n's virtual time to the start of a child's request, and charges the child seconds of engine time.
func (n *node) start(child *node, seconds float64, sequence uint64) {
	n.virtualTime = max(child.nextStart, n.virtualTime)
	child.nextStart = n.virtualTime + seconds/child.weight
	child.lastSequence = sequence
}

// Entry is a request's state in a Queue.
type Entry struct {
	tenant, key *node
	started     work.Time
	charged     float64 // seconds; 0 while it is queued
}

// Join enters a request. The weight 0 means 1.
func (q *Queue) Join(tenant, key string, weight float64) Entry {
	q.requests++
	t := q.root.child(tenant, cmp.Or(weight, 1))
	return Entry{tenant: t, key: t.child(key, 1)}
}

// Before reports whether a starts before b. It is false for two requests of one key.
func (q *Queue) Before(a, b Entry) bool {
	if a.tenant == b.tenant {
		return a.tenant.before(a.key, b.key)
	}
	return q.root.before(a.tenant, b.tenant)
}

// Start charges a request the mean duration, because its own is known only when it leaves.
func (q *Queue) Start(r *Entry, now work.Time) {
	r.started = now
	r.charged = cmp.Or(q.meanSeconds, 1)
	q.starts++
	q.lastStart = now
	q.root.start(r.tenant, r.charged, q.starts)
	r.tenant.start(r.key, r.charged, q.starts)
}

// Leave removes a request and corrects its charge to its real duration. When the model becomes idle, all accounts are
// reset.
func (q *Queue) Leave(r Entry, now work.Time) {
	if r.charged > 0 { // The request had started.
		q.lastEnd = now
		took := max(now.Sub(r.started).Seconds(), 0.001)
		r.tenant.nextStart += (took - r.charged) / r.tenant.weight
		r.key.nextStart += took - r.charged
		q.meanSeconds = (7*cmp.Or(q.meanSeconds, took) + took) / 8
	}
	q.requests--
	if q.requests == 0 {
		q.root = node{}
	}
}
