package endpoint

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// A worker that stops answering is missing. The scheduler forgets it as if it had ended, so its requests go elsewhere and
// it is replaced. Its task keeps its GPUs, and if it reports again, its engines are adopted as after a restart.

// missingTimeout is how long a worker on a healthy node may be missing before its task is cancelled. Kubernetes needs
// less than a minute to notice a lost node, and then evicts the pod itself.
const missingTimeout = 2 * time.Minute

// reachability is what the pings of a worker have shown.
type reachability struct {
	pingErr      error     // nil while it answers
	missingSince time.Time // zero unless it is missing
	lostModels   []string  // those that had an engine there
	cancelAt     time.Time // see missingTimeout
}

func (r *reachability) isMissing() bool { return !r.missingSince.IsZero() }

// applyPing is called with each failed ping of an unreachable worker, and with nil when it answers again.
func (l *workerLink) applyPing(err error) {
	if !l.isCurrent() || l.exitRequested {
		return
	}
	l.pingErr = err
	switch {
	case err == nil:
	case !l.isMissing():
		if l.isWorthReplacing() {
			l.markMissing()
		}
	case l.NodeLost:
		l.cancelAt = time.Now().Add(missingTimeout)
	case time.Now().After(l.cancelAt):
		l.cancelAt = time.Now().Add(missingTimeout)
		go l.e.cancel(l.workerID())
	}
}

// isWorthReplacing reports whether the fault is probably this worker's own. If a NetworkPolicy blocks all workers, one
// replacement after another would take every GPU of the cluster.
func (l *workerLink) isWorthReplacing() bool {
	if l.registered || l.NodeLost {
		return true
	}
	for _, other := range l.e.workers { // map order is irrelevant: any will do
		if other.registered && !l.e.fresh[l.workerID()] { // It may have died together with the last leader.
			return true
		}
	}
	return false
}

// markMissing replaces the link by one that waits for the worker's return.
func (l *workerLink) markMissing() {
	e, next := l.e, l.e.newLink(l.Task)
	e.Log.Warn("a model worker cannot be reached, and is replaced", "task", l.workerID(), "host", l.Host, "err", l.pingErr)
	next.reachability = reachability{pingErr: l.pingErr, missingSince: time.Now(), cancelAt: time.Now().Add(missingTimeout)}
	for name := range l.slots { // map order is irrelevant: a set
		next.lostModels = append(next.lostModels, event.ModelOf(name))
	}
	l.conn.Abort(l.pingErr)
	e.removeWorker(l, l.describeUnreachable())
	e.workers[l.workerID()] = next
	e.control.PoolChanged()
}

// markFound is called at a link's first report.
func (l *workerLink) markFound() {
	if l.isMissing() {
		l.e.Log.Info("a missing model worker answers again", "task", l.workerID(), "after", time.Since(l.missingSince).Round(time.Second))
		l.e.control.PoolChanged()
	}
	l.reachability = reachability{}
}

// setNodeLost has the models moved from a worker that answers although its kubelet does not, ahead of its eviction.
func (l *workerLink) setNodeLost(lost bool) {
	changed := lost != l.NodeLost
	l.NodeLost = lost
	if changed && l.registered {
		l.e.step(l.describe(nil))
	}
}

func (l *workerLink) describeUnreachable() string {
	return fmt.Sprintf("its worker on %s (task %d) is unreachable: %s", l.Host, l.workerID(), l.pingErr)
}

// whyUnreachable names an unreachable worker that had an engine of the model, or that the model needs.
func (e *Endpoint) whyUnreachable(m *resolve.Model, needsWorker bool) string {
	var worst *workerLink
	for _, l := range e.workers { // map order is irrelevant: a maximum
		if l.pingErr == nil || worst != nil && worst.workerID() > l.workerID() {
			continue
		}
		if slices.Contains(l.lostModels, m.EngineName()) || needsWorker && l.lostModels == nil && l.serves(m.Scheduling.Class.Name) {
			worst = l
		}
	}
	switch {
	case worst == nil:
		return ""
	case !worst.isMissing():
		return worst.describeUnreachable() + "; check that NetworkPolicies let the server connect"
	}
	shortage := e.control.Shortage(m.Scheduling.Class.Name)
	const waits = "; its replacement waits: "
	return strings.TrimSuffix(worst.describeUnreachable()+waits+cmp.Or(shortage.Fault, shortage.Reason.Msg), waits)
}

// hostsOfMissingWorkers lists the hosts that may be down, although the pool does not know that yet.
func (e *Endpoint) hostsOfMissingWorkers() (hosts []string) {
	for _, l := range e.workers { // map order is irrelevant: sorted below
		if l.isMissing() {
			hosts = append(hosts, l.Host)
		}
	}
	slices.Sort(hosts)
	return slices.Compact(hosts)
}
