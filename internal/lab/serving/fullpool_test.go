package serving

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/exemptions"
)

// moveSlack is for a successor's worker to join, and for the old worker's last answers.
const moveSlack = time.Minute

// fullPoolWatch checks the promises of a full pool, from the core's facts and the scheduler's commands.
type fullPoolWatch struct {
	*fullPool
	broken map[string]string // the first example for each promise
	met    map[string]int    // the situations and the exemptions

	warned      map[work.TaskID]bool
	excessSince work.Time
	waited      map[int]time.Duration // by request, while jobs left its model no worker
}

func watchFullPool(f *fullPool, met map[string]int) *fullPoolWatch {
	w := &fullPoolWatch{fullPool: f, met: met, broken: map[string]string{}, warned: map[work.TaskID]bool{}, waited: map[int]time.Duration{}}
	f.sched = w
	f.writer.Engine.Follow(w.follow)
	f.after(firstJobAt, w.sample)
	return w
}

func (w *fullPoolWatch) breaks(promise, format string, args ...any) {
	w.broken[promise] = cmp.Or(w.broken[promise], promise+": "+fmt.Sprintf(format, args...))
}

func (w *fullPoolWatch) clock(at work.Time) time.Duration {
	return (at.Sub(epoch) - leadIn).Round(time.Second)
}

func (w *fullPoolWatch) Step(now work.Time, ev event.Event) []event.Command {
	out := w.operator.Step(now, ev)
	for _, c := range out {
		if x, ok := c.(event.RejectRequest); ok && strings.Contains(x.Reason.Msg, "has no GPU") {
			w.met["requests that were told of jobs"]++
			delete(w.waited, int(x.Request))
		}
	}
	return out
}

func (w *fullPoolWatch) follow(f engine.Fact) {
	e := w.writer.Engine
	switch f := f.(type) {
	case engine.Placed:
		if t := e.Task(f.Task); !t.IsModelWorker() {
			w.warned[t.ID] = strings.Contains(e.DescribeBorrowing(t), "models")
			w.checkStart(t, f.Parts[0])
		}
	case engine.Freed:
		w.noteFreeGPUs()
	case engine.ReservationSet:
		for _, id := range slices.Concat(f.OtherVictims, f.ReclaimVictims) {
			if v := e.Task(id); e.Task(f.Task).IsModelWorker() && v.Lease() != nil && !v.Lease().Closing {
				w.checkVictim(e.Task(f.Task), v)
			}
		}
	}
}

func (w *fullPoolWatch) freeGPUs(host int) (n int) {
	c := w.writer.Engine.Cluster()
	for _, g := range c.Hosts[host].GPUs {
		if c.GPUs[g].IsUnallocated() && !c.GPUs[g].Health.OutOfService() && !w.lostHosts[c.Hosts[host].Info.Name] {
			n++
		}
	}
	return n
}

func (w *fullPoolWatch) noteFreeGPUs() {
	for _, u := range w.upsets {
		for host := range w.writer.Engine.Cluster().Hosts {
			if u.freedAt == 0 && w.freeGPUs(host) >= u.widest {
				u.freedAt = w.now
			}
		}
	}
}

// floor is the GPUs that the models regularly need, as far as the pool keeps them.
func (w *fullPoolWatch) floor() int {
	floor, _ := w.writer.Engine.Floor(poolName)
	capacity, _, _ := w.writer.Engine.Cluster().Capacity(poolName)
	return min(floor.GPUs, max(capacity/1000-1, floor.Request.GPUs))
}

// isSuccessor reports whether a queued worker would give the models no more than they had within their floor.
func (w *fullPoolWatch) isSuccessor(worker *engine.Task, countsRollouts bool) bool {
	had, has, outdated := 0, worker.Spec.Request.GPUs, 0
	for _, u := range w.upsets {
		had = max(had, u.had)
	}
	for _, x := range w.reader.Workers(w.workerIDs) {
		isOld := func(u *upset) bool { return u.kind == "image" && slices.Contains(u.workers, x.ID) }
		switch {
		case !x.HoldsResources || x.State == work.Yielding || w.missing[x.ID] || w.workers[x.ID] != nil && w.workers[x.ID].Cordoned:
		case countsRollouts && slices.ContainsFunc(w.upsets, isOld):
			outdated += len(x.Part.Slices)
		default:
			has += len(x.Part.Slices)
		}
	}
	isOnlySuccessor := has+outdated <= w.floor()+worker.Spec.Request.GPUs
	return has <= min(had, w.floor()) && isOnlySuccessor
}

// aboveGuarantee is how many GPUs a tenant holds beyond its guarantee.
func (w *fullPoolWatch) aboveGuarantee(tenant string) (gpus int) {
	for _, t := range w.writer.Engine.Tasks() {
		if l := t.Lease(); t.Tenant() == tenant && l != nil && !l.Closing && w.writer.Engine.Cluster().Hosts[l.Parts[0].Host].Up {
			gpus += t.Spec.Request.GPUs
		}
	}
	return gpus - w.guarantees[tenant]
}

func (w *fullPoolWatch) checkStart(job *engine.Task, part work.Part) {
	e := w.writer.Engine
	for _, id := range w.workerIDs {
		worker := e.Task(id)
		if worker == nil || !worker.IsQueued() || worker.Reservation() != nil || !w.isSuccessor(worker, true) {
			continue
		}
		switch {
		case w.lostHosts[e.Cluster().Hosts[part.Host].Info.Name] || w.freeGPUs(part.Host)+len(part.Slices) < worker.Spec.Request.GPUs:
		case w.aboveGuarantee(job.Tenant()) <= 0:
			w.met["exempt: a guarantee went before a successor"]++
			w.upsets[len(w.upsets)-1].freedAt = 0
		default:
			w.after(0, func() { // The same pass may give the successor another GPU.
				if worker.IsQueued() {
					w.breaks("a job took a successor's GPU", "task %d at %s", job.ID, w.clock(w.now))
				}
			})
		}
	}
}

func (w *fullPoolWatch) checkVictim(worker, job *engine.Task) {
	agreed := job.Spec.CheckpointInterval > 0
	isBorrower := (agreed || w.warned[job.ID]) && !job.Spec.NoPreempt && w.aboveGuarantee(job.Tenant()) > 0
	hasRun := w.now.Sub(min(job.StartedAt, worker.QueuedAt)) >= 10*time.Minute
	if !isBorrower || !hasRun || !w.isSuccessor(worker, false) {
		w.breaks("a job was restarted", "task %d at %s", job.ID, w.clock(w.now))
	}
	w.met[fmt.Sprint("borrowers preempted, agreed ", agreed)]++
}

// sample runs as often as it takes to stand for the endpoint's polling.
func (w *fullPoolWatch) sample() {
	const interval = 5 * time.Second
	w.after(interval, w.sample)
	w.noteFreeGPUs()
	isQuiet, held, widest := true, 0, 0
	for _, u := range w.upsets {
		if u.endedAt == 0 && (u.isLoss() || !slices.ContainsFunc(u.workers, func(id work.TaskID) bool { return w.workers[id] != nil })) {
			u.endedAt = w.now
		}
		isQuiet = isQuiet && u.endedAt != 0
	}
	for _, x := range w.workers {
		widest = max(widest, x.Devices)
		if !x.Cordoned {
			held += x.Devices
		}
	}
	for _, r := range w.requests[w.nextTimeout:] {
		if gpus := w.traffic.Models[r.Model].devices(); !r.finished && gpus > widest && w.writer.Engine.Cluster().Feasible(poolName, work.Request{GPUs: gpus}, true) {
			w.waited[r.id] += interval
		}
	}

	allowed := w.floor() + max(widest-1, 0) // A worker is kept whole.
	if !isQuiet {
		allowed += widest
	}
	if held <= allowed || w.clock(w.now) < queueAt-leadIn || !w.hasJobForAnyGPU() {
		w.excessSince = w.now
	} else if w.now.Sub(w.excessSince) > 8*time.Minute {
		w.breaks("the models kept too much", "%d GPUs for %d at %s", held, allowed, w.clock(w.now))
	}
}

// hasJobForAnyGPU reports whether the first job in the queue would start on any one GPU.
func (w *fullPoolWatch) hasJobForAnyGPU() bool {
	return slices.ContainsFunc(w.writer.Engine.Tasks(), func(t *engine.Task) bool {
		return t.Reservation() != nil && !t.IsModelWorker() && t.Spec.Request.GPUs == 1 && !t.Spec.NoPreempt
	})
}

// verdict returns the broken promises of a run that has ended.
func (w *fullPoolWatch) verdict() string {
	for i, u := range w.upsets {
		w.met[u.kind]++
		end := cmp.Or(u.endedAt, w.now)
		if i+1 < len(w.upsets) { // The next one may hit its successor.
			end = min(end, w.upsets[i+1].at)
		}
		if took := end.Sub(u.freedAt); !u.isLoss() && u.freedAt != 0 && took > u.starts+moveSlack {
			w.breaks("a move was slow", "%s at %s took %s for starts of %s", u.kind, w.clock(u.freedAt), took.Round(time.Second), u.starts.Round(time.Second))
		}
	}
	for _, r := range w.requests {
		switch {
		case r.generated >= r.Output:
		case r.generated > 0 && !w.faulted[r.id]:
			w.breaks("a stream was cut", "from %s", w.clock(r.arrival))
		case w.waited[r.id] > time.Minute:
			w.breaks("a request waited in silence", "from %s", w.clock(r.arrival))
		}
	}
	if err := w.writer.Engine.Check(); err != nil {
		w.breaks("the core is inconsistent", "%v", err)
	}
	return violations(slices.Sorted(maps.Values(w.broken))...)
}

// TestFullPool drains, loses and upgrades the models' workers while jobs queue for every GPU. GPUPOOL_SEED and
// GPUPOOL_RUNS select other draws.
func TestFullPool(t *testing.T) {
	t.Parallel()
	draws := 8
	if !testing.Short() {
		draws = hosttest.Scaled(t, 200)
	}
	met := map[string]int{}
	for _, seed := range drawnSeeds(t, draws) {
		w := watchFullPool(drawFullPool(seed), met)
		w.run()
		judge(t, seed, w.verdict(), w.story)
	}
	for _, what := range slices.Sorted(maps.Keys(met)) {
		t.Logf("%5d %s", met[what], what)
	}
	useCounted(t, "guarantee-before-successor", met["exempt: a guarantee went before a successor"])
}

// holdsAwake reports whether GPUs with so much free memory can have all of some models awake.
func (f *fullPool) holdsAwake(models []Model, freeMiB []int64) bool {
	if len(models) == 0 {
		return true
	}
	for i := range freeMiB {
		left := slices.Clone(freeMiB)
		left[i] -= models[0].Memory.Size(f.costs.deviceMiB(), cost.Usable(f.costs.deviceMiB())).AwakeMiB
		if left[i] >= 0 && f.holdsAwake(models[1:], left) {
			return true
		}
	}
	return false
}

// TestSpareGPUIsTakenBackByAMove has jobs take spare GPUs from models under steady traffic. No first token may be late,
// if the other GPUs can hold all models.
func TestSpareGPUIsTakenBackByAMove(t *testing.T) {
	t.Parallel()
	draws := 6
	if !testing.Short() {
		draws = hosttest.Scaled(t, 100)
	}
	judged, lateWithoutRoom := 0, 0
	seeds := drawnSeeds(t, draws)
	for _, seed := range seeds {
		f, before := drawSpareGPUs(seed), 0
		f.after(firstJobAt, func() { before = len(f.workers) })
		f.run()
		late := slices.DeleteFunc(f.requests, func(r *request) bool {
			return r.At < firstJobAt || r.generated > 0 && r.client.First <= teamObjectives.TTFT
		})
		var violation error
		switch left := slices.Repeat([]int64{cost.Usable(f.costs.deviceMiB())}, len(f.workers)); {
		case len(left) >= before:
		case !f.holdsAwake(f.traffic.Models, left):
			lateWithoutRoom += min(len(late), 1)
		case len(late) > 0:
			violation = fmt.Errorf("%d first tokens were late, from %d workers to %d: %s", len(late), before, len(left), f.story)
		default:
			judged++
		}
		exemptions.Judge(t, seed, violation)
	}
	t.Logf("%d of %d draws left room for all models and were in time", judged, len(seeds))
	useCounted(t, "late-without-room", lateWithoutRoom)
	if judged == 0 {
		t.Error("no job took a GPU that the models could spare")
	}
}
