package schedule

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/work"
)

// fairQueue orders the queued requests of one model by start-time fair queuing (Goyal, Vin and Cheng, 1996). Tenants
// with a backlog get the engines' time in proportion to their weights, and a tenant that has used less than its share
// is dispatched next. A tenant's API keys share its time equally, in the same way.
type fairQueue struct {
	root        fairNode
	requests    int       // queued and in flight
	meanSeconds float64   // moving average of a request's time on an engine
	starts      uint64    // requests so far
	lastStart   work.Time // when the last one started, in real rather than virtual time
	lastEnd     work.Time // when one last left an engine
	extraWindow int       // see adjustBacklogWindow
}

// fairNode is a node of a fairQueue's tree: the root, a tenant, or an API key.
//
// Virtual time is seconds of engine time divided by weight. For example, a request of 2 s advances nextStart by 2 for a
// tenant of weight 1, and by 1 for a tenant of weight 2. The child with the earliest start goes next.
type fairNode struct {
	weight       float64
	nextStart    float64 // earliest start of its next request, in its parent's virtual time
	lastSequence uint64  // sequence number of its last request; breaks ties

	children    map[string]*fairNode
	virtualTime float64 // the virtual time at which the last request of its children started
}

func (n *fairNode) child(name string, weight float64) *fairNode {
	if n.children == nil {
		n.children = map[string]*fairNode{}
	}
	if n.children[name] == nil {
		n.children[name] = &fairNode{}
	}
	n.children[name].weight = weight
	return n.children[name]
}

// before reports whether its child x goes before y.
func (n *fairNode) before(x, y *fairNode) bool {
	return x != y && cmp.Or(
		cmp.Compare(max(x.nextStart, n.virtualTime), max(y.nextStart, n.virtualTime)), // Idle time earns no credit.
		cmp.Compare(x.lastSequence, y.lastSequence),
	) < 0
}

// start advances n's virtual time to the start of a child's request, and charges the child seconds of engine time.
func (n *fairNode) start(child *fairNode, seconds float64, sequence uint64) {
	n.virtualTime = max(child.nextStart, n.virtualTime)
	child.nextStart = n.virtualTime + seconds/child.weight
	child.lastSequence = sequence
}

// fairEntry is a request's state in a fairQueue.
type fairEntry struct {
	tenant, key *fairNode
	started     work.Time
	charged     float64 // seconds; 0 while it is queued
}

// join enters a request. The weight 0 means 1.
func (q *fairQueue) join(tenant, key string, weight float64) fairEntry {
	q.requests++
	t := q.root.child(tenant, cmp.Or(weight, 1))
	return fairEntry{tenant: t, key: t.child(key, 1)}
}

// before reports whether a starts before b. It is false for two requests of one key.
func (q *fairQueue) before(a, b fairEntry) bool {
	if a.tenant == b.tenant {
		return a.tenant.before(a.key, b.key)
	}
	return q.root.before(a.tenant, b.tenant)
}

// start charges a request the mean duration, because its own is known only when it leaves.
func (q *fairQueue) start(r *fairEntry, now work.Time) {
	r.started = now
	r.charged = cmp.Or(q.meanSeconds, 1)
	q.starts++
	q.lastStart = now
	q.root.start(r.tenant, r.charged, q.starts)
	r.tenant.start(r.key, r.charged, q.starts)
}

// leave removes a request and corrects its charge to its real duration. When the model becomes idle, all accounts are
// reset.
func (q *fairQueue) leave(r fairEntry, now work.Time) {
	if r.charged > 0 { // The request had started.
		q.lastEnd = now
		took := max(now.Sub(r.started).Seconds(), 0.001)
		r.tenant.nextStart += (took - r.charged) / r.tenant.weight
		r.key.nextStart += took - r.charged
		q.meanSeconds = (7*cmp.Or(q.meanSeconds, took) + took) / 8
	}
	q.requests--
	if q.requests == 0 {
		q.root, q.extraWindow = fairNode{}, 0
	}
}
