package serving

import (
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// quotaProvider is a workerProvider with a fixed number of GPUs. Once a second it grants the oldest worker request that
// fits, on the fullest host.
type quotaProvider struct {
	*cluster
	free     []int                 // GPUs by host
	desired  [maxHostGPUs + 1]int  // desired number of workers, indexed by GPUs per worker
	blocked  [maxHostGPUs + 1]bool // whether a worker of that size cannot be granted, as last reported to the scheduler
	queue    []int                 // GPUs of each requested worker
	nextAt   work.Time             // time of the next grant or release
	released []schedule.WorkerID
	lastID   schedule.WorkerID
}

const grantTime = time.Second

// newQuotaCluster returns a cluster that begins without workers.
func newQuotaCluster(t *Traffic, gpus int, c ClusterConfig, o Objectives, s scheduler) *cluster {
	q := &quotaProvider{cluster: newCluster(t, c, o, s)}
	for ; gpus > 0; gpus -= c.hostGPUs() {
		q.free = append(q.free, min(gpus, c.hostGPUs()))
	}
	q.provider = q
	return q.cluster
}

func (q *quotaProvider) next() work.Time { return q.nextAt }

func (q *quotaProvider) setDemand(n schedule.SetDesiredWorkers) {
	q.desired[parseNumericName(n.Class)] = n.Workers // A class is named after its workers' GPU count.
	q.nextAt = earliest(q.nextAt, q.now.Add(grantTime))
}

func (q *quotaProvider) release(id schedule.WorkerID) {
	q.released = append(q.released, id)
	q.nextAt = q.now
}

// advanceTo frees the GPUs of released workers, updates the queue, and grants at most one worker.
func (q *quotaProvider) advanceTo(now work.Time) {
	q.nextAt = 0
	for ; len(q.released) > 0; q.released = q.released[1:] {
		w := q.workers[q.released[0]]
		q.free[parseNumericName(w.Host)] += w.Devices // A host is named after its index.
		q.removeWorker(w.ID)
	}

	// Count the missing workers of each size.
	missing := q.desired          // a copy, since it is an array
	for _, w := range q.workers { // map order is irrelevant: only counts
		missing[w.Devices]--
	}
	// Each queued request covers one missing worker of its size. Drop the surplus, and then queue what is still
	// missing.
	q.queue = slices.DeleteFunc(q.queue, func(gpus int) bool {
		missing[gpus]--
		return missing[gpus] < 0
	})
	for gpus, n := range missing {
		q.queue = append(q.queue, slices.Repeat([]int{gpus}, max(n, 0))...)
	}

	// Grant the oldest request that fits.
	for i, gpus := range q.queue {
		// Best fit: look for a host with exactly that many GPUs free, then with one more, and so on.
		for freeGPUs := gpus; freeGPUs <= maxHostGPUs; freeGPUs++ {
			if host := slices.Index(q.free, freeGPUs); host >= 0 {
				q.free[host] -= gpus
				q.lastID++
				q.queue = slices.Delete(q.queue, i, i+1)
				q.nextAt = now.Add(grantTime)
				q.setBlocked(gpus, false)
				q.joinWorker(q.lastID, strconv.Itoa(host), gpus)
				return
			}
		}
	}

	// Nothing could be granted, so every size in the queue is blocked.
	for gpus := range q.blocked {
		q.setBlocked(gpus, slices.Contains(q.queue, gpus))
	}
}

func (q *quotaProvider) setBlocked(gpus int, blocked bool) {
	if q.blocked[gpus] != blocked {
		q.blocked[gpus] = blocked
		q.send(schedule.ClassBlocked{Class: strconv.Itoa(gpus), Blocked: blocked})
	}
}
