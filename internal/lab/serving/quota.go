package serving

import (
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// quota is a workerProvider with a fixed number of GPUs. Once a second it grants the oldest worker request that
// fits, on the fullest host.
type quota struct {
	*cluster
	free     []int                 // GPUs by host
	needs    [maxHostGPUs + 1]int  // wanted workers, by GPUs per worker
	blocked  [maxHostGPUs + 1]bool // as last reported to the scheduler
	queue    []int                 // GPUs of each requested worker
	at       work.Time             // of the next grant or release
	released []schedule.WorkerID
	lastID   schedule.WorkerID
}

const grantTime = time.Second

// newQuotaCluster returns a cluster that begins without workers.
func newQuotaCluster(t *Traffic, gpus int, c Costs, o Objectives, s scheduler) *cluster {
	q := &quota{cluster: newCluster(t, c, o, s)}
	for ; gpus > 0; gpus -= c.hostGPUs() {
		q.free = append(q.free, min(gpus, c.hostGPUs()))
	}
	q.provider = q
	return q.cluster
}

func (q *quota) next() work.Time { return q.at }

func (q *quota) setDemand(n schedule.Need) {
	q.needs[engineIndex(n.Class)] = n.Workers
	q.at = earliest(q.at, q.now.Add(grantTime))
}

func (q *quota) release(id schedule.WorkerID) { q.released, q.at = append(q.released, id), q.now }

func (q *quota) advanceTo(now work.Time) {
	for q.at = 0; len(q.released) > 0; q.released = q.released[1:] {
		w := q.workers[q.released[0]]
		q.free[engineIndex(w.Host)] += w.Devices
		q.leave(w.ID)
	}
	missing := q.needs
	for _, w := range q.workers { // order: sums
		missing[w.Devices]--
	}
	q.queue = slices.DeleteFunc(q.queue, func(gpus int) bool { missing[gpus]--; return missing[gpus] < 0 })
	for gpus, n := range missing {
		q.queue = append(q.queue, slices.Repeat([]int{gpus}, max(n, 0))...)
	}
	for i, gpus := range q.queue {
		for left := gpus; left <= maxHostGPUs; left++ {
			if host := slices.Index(q.free, left); host >= 0 {
				q.free[host] -= gpus
				q.lastID++
				q.queue = slices.Delete(q.queue, i, i+1)
				q.at = now.Add(grantTime)
				q.setBlocked(gpus, false)
				q.join(q.lastID, strconv.Itoa(host), gpus)
				return
			}
		}
	}
	for gpus := range q.blocked {
		q.setBlocked(gpus, slices.Contains(q.queue, gpus))
	}
}

func (q *quota) setBlocked(gpus int, blocked bool) {
	if q.blocked[gpus] != blocked {
		q.blocked[gpus] = blocked
		q.send(schedule.Blocked{Class: strconv.Itoa(gpus), Blocked: blocked})
	}
}
