package query

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// maxQueuedChecked bounds the queued tasks that WorkerToRelease checks. It runs every second while a worker idles.
const maxQueuedChecked = 200

// WorkerToRelease looks for an idle model worker (a task that runs inference engines) that blocks another tenant's
// queued task. It returns the worker and that task, or zeros if there is none. tenant owns the workers, and those
// within its guaranteed quota are never released.
func (r Reader) WorkerToRelease(tenant string, idle []work.TaskID) (worker, task work.TaskID) {
	st := r.lock()
	defer st.Unlock()
	queued := 0
	for _, pool := range st.Pools() {
		queued += pool.Waiting
	}
	quota, _ := st.Tenant(tenant)
	overGuaranteeMilli := st.HeldMilli(tenant) - int(quota.GuaranteeGPUs*1000)
	if queued == 0 || overGuaranteeMilli <= 0 {
		return 0, 0
	}
	workers := st.idleWorkers(idle, overGuaranteeMilli)
	// Check the queued tasks, newest first. Of those with the same tenant, pool and request (shape), one is enough.
	var triedShapes []string
	left := min(queued, maxQueuedChecked)
	for t := range st.TasksBefore(st.LastTask() + 1) {
		if !t.Eligible() {
			continue
		}
		shape := t.Spec.Tenant + " " + t.Spec.Pool + " " + t.Spec.Request.String()
		if t.Spec.Tenant != tenant && !slices.Contains(triedShapes, shape) {
			triedShapes = append(triedShapes, shape)
			worker = st.blockingWorker(t, workers)
			if worker != 0 && waitsForGPUs(st.StateReason(t).Code) {
				return worker, t.ID
			}
		}
		left--
		if left == 0 {
			break
		}
	}
	return 0, 0
}

func waitsForGPUs(code work.Code) bool {
	return code == work.WaitGPUs || code == work.WaitOwnReservation
}

// idleWorker is a worker that could be released, with its allocation.
type idleWorker struct {
	id   work.TaskID
	part work.Part
}

// idleWorkers selects workers from ids whose allocations add up to at most spareMilli milli-GPUs.
func (st *State) idleWorkers(ids []work.TaskID, spareMilli int) (all []idleWorker) {
	for _, id := range ids {
		t := st.Task(id)
		if t == nil || t.Lease() == nil || len(t.Lease().Parts) == 0 {
			continue
		}
		if part := t.Lease().Parts[0].Part; part.Milli() <= spareMilli {
			all = append(all, idleWorker{id, part})
			spareMilli -= part.Milli()
		}
	}
	return all
}

// blockingWorker returns an idle worker that holds GPUs that t needs. It returns 0 if t would not fit even with all
// idle workers released, so that a model does not lose its warm engines for nothing.
func (st *State) blockingWorker(t *engine.Task, workers []idleWorker) work.TaskID {
	request := t.Spec.Request
	cluster := st.Cluster()
	gpuModels := cluster.CandidateModels(t.Spec.Pool, request)
	gpusPerMember := max(request.GPUs, 1)
	suitable := func(n int) bool {
		host := st.Hosts()[st.GPUs()[n].Host]
		return host.Pool == t.Spec.Pool && st.GPUs()[n].Health == gpu.HealthOK && slices.Contains(gpuModels, cluster.ModelOf(n)) &&
			(len(request.Hosts) == 0 || slices.Contains(request.Hosts, host.Info.Name))
	}

	idleSlices := map[int]int{} // by GPU
	for _, w := range workers {
		for _, slice := range w.part.Slices {
			idleSlices[slice.GPU]++
		}
	}
	// A GPU would be free if it has no allocations other than those of idle workers. For a fractional request it is
	// enough that one of them is an idle worker's, because the fraction may fit in its place.
	wouldBeFree := func(n int) bool {
		return len(st.GPUs()[n].Allocations) == idleSlices[n] || request.IsFractional() && idleSlices[n] > 0
	}

	// Count the gang members that would fit. Each needs all its GPUs on one host: with 2 GPUs per member, hosts with 3
	// and 5 free GPUs fit 1 + 2 members.
	freeByHost := map[int]int{}
	placeableMembers := 0
	for n, g := range st.GPUs() {
		if !g.Removed() && wouldBeFree(n) && suitable(n) {
			freeByHost[g.Host]++
			if freeByHost[g.Host]%gpusPerMember == 0 {
				placeableMembers++
			}
		}
	}
	for _, w := range workers {
		blocks := slices.ContainsFunc(w.part.Slices, func(s work.Slice) bool { return wouldBeFree(s.GPU) && suitable(s.GPU) })
		if blocks && placeableMembers >= request.MemberCount() && freeByHost[w.part.Host] >= gpusPerMember {
			return w.id
		}
	}
	return 0
}
