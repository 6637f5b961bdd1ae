package control

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// Sharing is the scheduler core's side of sharing GPUs with other tasks. Package engine documents the queries.
type Sharing interface {
	// Floor returns the stored floor of a pool. It reports false instead of waiting for a busy core.
	Floor(pool string) (floor *work.Floor, ok bool)
	// PoolsWithFloor lists the pools that have a stored floor.
	PoolsWithFloor() []string
	// SetFloor stores a floor, some time later. It is called again until that has happened.
	SetFloor(pool string, floor *work.Floor)
	Reclaim(pool string, idle []work.TaskID) []work.Reclaim
	HasSpareGPUs(pool string, r work.Request) bool
	JobsInTheWay(worker work.TaskID) work.JobsInTheWay
	ModelGPUs(pool string) []work.HostGPUs
	TasksWillMakeRoom(worker work.TaskID) bool
	WasDismissed(worker work.TaskID) bool
}

const (
	// MinIdle is how long a worker must have had no request before a task may get its GPUs, where work.FloorQuiet does not
	// apply. It outlasts the pauses of a client that sends one request after another.
	MinIdle = 10 * time.Second
	// rewarmDelay outlasts the gap between two jobs of a script.
	rewarmDelay = 3 * time.Second
)

// share keeps each pool's floor up to date, gives tasks the workers that they may have, and gives free GPUs to spare
// workers. It runs when workers change, after Poll, and once a minute.
func (c *Controller) share() {
	if c.Sharing == nil || c.now < c.shareAt {
		return
	}
	c.shareAt = c.now.Add(time.Minute)
	// A successor is idle only because its models have yet to come.
	idle := slices.DeleteFunc(c.IdleWorkers(c.now, MinIdle), func(id work.TaskID) bool { return id == c.Handover().To })
	for _, pool := range slices.Sorted(maps.Keys(c.floors)) {
		stored, ok := c.Sharing.Floor(pool)
		if !ok {
			c.Poll()
			return
		}
		f := c.floors[pool]
		var storedHandover *work.Handover
		if stored != nil {
			storedHandover = stored.Handover
		}
		if !f.restored {
			c.resumeHandover(storedHandover)
			c.stale = true // See awaitsStoredFloor.
		}
		f.restore(stored)
		c.replaceOutdated(pool, storedHandover)
		load := c.loadOf(pool, c.IdleWorkers(c.now, work.FloorQuiet))
		c.reportGPUs(pool, load)
		floor := f.update(c.now, load)
		if floor != nil && c.Autoscaled { // An empty GPU would keep its node, or hide from the autoscaler that one is needed.
			floor.GPUs = min(floor.GPUs, ceil(max(load.held, load.desired)))
		}
		if floor != nil {
			floor.InUse = load.busy
			c.describeLeftovers(pool, floor)
			floor.Models, floor.Until = f.keptFor(c.now, load)
			c.describeSuccession(pool, floor)
		}
		if !reflect.DeepEqual(floor, stored) {
			c.Sharing.SetFloor(pool, floor)
			continue // Any answer below would rest on the old floor.
		}
		if c.resizeWorkers(pool, idle) {
			continue // No worker is drained for a job that is about to run beside it.
		}
		c.giveBack(pool, c.Sharing.Reclaim(pool, idle))
		for _, name := range slices.Sorted(maps.Keys(c.classes)) {
			if cl := c.classes[name]; cl.Pool == pool {
				c.reportJobs(cl)
			}
		}
		if !c.Autoscaled {
			c.useSpareGPUs(pool)
		}
	}
}

// describeLeftovers lists a pool's workers whose class has lost its last model. Their pins do not keep them from a queued
// task, which would otherwise never get the GPUs that only that model needed.
func (c *Controller) describeLeftovers(pool string, out *work.Floor) {
	for _, id := range slices.Sorted(maps.Keys(c.classOf)) {
		if cl := c.classOf[id]; cl.Pool == pool && cl.isLeftover {
			out.LeftoverWorkers = append(out.LeftoverWorkers, id)
		}
	}
	out.PinnedWorkers = slices.DeleteFunc(out.PinnedWorkers, func(id work.TaskID) bool { return slices.Contains(out.LeftoverWorkers, id) })
	if len(out.PinnedWorkers) == 0 {
		out.PinnedWorkers = nil // As in a stored floor, with which this one is compared.
	}
}

// giveBack empties the workers whose GPUs queued tasks may have, and keeps those that are no longer wanted.
func (c *Controller) giveBack(pool string, reclaims []work.Reclaim) {
	var change event.WorkersReclaimed
	unwanted := map[work.TaskID]schedule.Departure{}
	for _, d := range c.Departures() {
		if d.ForTask != 0 && c.classOf[d.Worker].Pool == pool {
			unwanted[d.Worker] = d
		}
	}
	for _, r := range reclaims {
		why := event.Reason{Code: event.Reclaimed, Detail: "a queued task needs its GPUs, and the floor does not keep them", ForTask: r.Task}
		for _, id := range r.Workers {
			known := unwanted[id]
			delete(unwanted, id)
			if c.classOf[id] == nil || c.leaving[id] || known.ForTask == r.Task {
				continue
			}
			c.classOf[id].spareIsSlow = true
			c.cancelHandoverOf(id)
			if r.Spare {
				change.Wanted = append(change.Wanted, event.ReclaimedWorker{Worker: id, Reason: why, By: r.By})
			} else {
				c.apply(event.DrainWorker{Worker: id, Reason: why})
			}
		}
	}
	change.Kept = slices.Sorted(maps.Keys(unwanted))
	if len(change.Wanted)+len(change.Kept) > 0 {
		c.apply(change)
		c.shareAt = c.now.Add(time.Millisecond) // The floor must say so.
	}
}

// useSpareGPUs offers free GPUs to one class at a time. The widest goes first, since it needs adjacent ones.
func (c *Controller) useSpareGPUs(pool string) {
	widestFirst := func(a, b *class) int { return cmp.Or(b.Milli-a.Milli, cmp.Compare(a.Name, b.Name)) }
	taken := false
	for _, cl := range slices.SortedFunc(maps.Values(c.classes), widestFirst) {
		if cl.Pool == pool {
			if !taken {
				c.submitSpare(cl)
			}
			taken = taken || cl.withSpare > 0
		}
	}
}

// keptFor lists the models that count for the floor, and the hour in which the last of them stops counting.
func (f *floor) keptFor(now work.Time, l poolLoad) (models []string, until work.Time) {
	until = (f.usedAt - f.usedAt%work.Time(time.Hour)).Add(floorMemory + time.Hour)
	for _, d := range l.models {
		if f.counts(now, d) {
			models = append(models, d.Name)
		}
	}
	slices.Sort(models)
	if until < now {
		return models, 0
	}
	return models, until
}

func (c *Controller) loadOf(pool string, idle []work.TaskID) (l poolLoad) {
	l.models = c.Demands(pool)
	l.need = func(models []string, maxRate float64) float64 { return c.NeededFor(pool, models, maxRate) }
	heldMilli, desiredMilli, pinned := 0, 0, l.pinnedWorkers()
	hasEngines := map[work.TaskID]bool{}
	for _, d := range l.models {
		for _, id := range d.Workers {
			hasEngines[id] = true
		}
	}
	for id, cl := range c.classOf { // map order is irrelevant: a sum of whole numbers, and a list that is sorted below
		if cl.Pool == pool && !c.leaving[id] && !cl.Request.NeedsNoGPU() {
			heldMilli += cl.Milli
			if !hasEngines[id] {
				l.empty = append(l.empty, id)
			}
			l.busy = l.busy || !slices.Contains(idle, id) && !slices.Contains(pinned, id)
		}
	}
	for _, cl := range c.classes { // map order is irrelevant: a sum of whole numbers
		if cl.Pool == pool && !cl.Request.NeedsNoGPU() {
			desiredMilli += cl.desired * cl.Milli
		}
	}
	slices.Sort(l.empty)
	l.held, l.desired = float64(heldMilli)/1000, float64(desiredMilli)/1000
	return l
}

// reportJobs tells the scheduler whether jobs keep a class from its next worker.
func (c *Controller) reportJobs(cl *class) {
	var jobs work.JobsInTheWay
	if len(cl.Pending) > 0 {
		jobs = c.Sharing.JobsInTheWay(cl.Pending[0].ID)
	}
	if jobs != cl.jobs {
		cl.jobs = jobs
		c.apply(event.ClassStarved{Class: cl.Name, Jobs: jobs})
	}
}

// JobsInTheWayOf says whether jobs keep a class from its next worker, and until when.
func (c *Controller) JobsInTheWayOf(class string) work.JobsInTheWay { return c.class(class).jobs }

// submitSpare submits the next of the spare workers that the scheduler wants. It is never queued, so it preempts no task.
func (c *Controller) submitSpare(cl *class) {
	workers := 0
	for id, other := range c.classOf { // map order is irrelevant: it only counts
		if other == cl && !c.leaving[id] {
			workers++
		}
	}
	wanted := cl.spare > 0 && workers < cl.desired+cl.spare
	switch {
	case !wanted || cl.withSpare > 0 || len(cl.Pending) > 0 || !c.Sharing.HasSpareGPUs(cl.Pool, cl.Request):
		cl.spareAt = 0
	case cl.spareIsSlow && (cl.spareAt == 0 || c.now < cl.spareAt):
		cl.spareAt = cmp.Or(cl.spareAt, c.now.Add(rewarmDelay))
		c.shareAt = min(c.shareAt, cl.spareAt)
	default:
		cl.withSpare, cl.spareAt, cl.spareIsSlow, c.stale = workers+1, 0, true, true
	}
}

// observe notes what an event means for the floors.
func (c *Controller) observe(ev event.Event) {
	switch ev := ev.(type) {
	case event.ModelsChanged:
		c.observeModels(ev)
	case event.RequestArrived:
		if m := c.models[ev.Model]; m != nil && !m.Class.Request.NeedsNoGPU() {
			f := c.floors[m.Class.Pool]
			f.count(c.now, ev)
			if cl := c.class(m.Class.Name); cl.jobs.Blocked { // A task may just have ended.
				c.reportJobs(cl)
			}
		}
	case event.WorkerUpdated:
		c.observeWorker(ev)
	case event.WorkerPreempted:
		c.cancelHandoverOf(ev.Worker)
		if cl := c.classOf[ev.Worker]; cl != nil && !c.leaving[ev.Worker] {
			cl.spareIsSlow = true
			if c.Sharing != nil && c.Sharing.WasDismissed(ev.Worker) {
				c.giveUp(ev.Worker)
			}
		}
	case event.DrainWorker:
		c.giveUp(ev.Worker)
	case event.UnloadModel:
		c.Poll()
	case event.WorkerExited:
		delete(c.classOf, ev.Worker)
		delete(c.drained, ev.Worker)
		delete(c.outdated, ev.Worker)
	}
}

// observeModels replaces the known models, and gives each a class and its pool a floor.
func (c *Controller) observeModels(ev event.ModelsChanged) {
	clear(c.models)
	if c.Sharing != nil && len(c.floors) == 0 { // A pool may have lost its models while the server was down.
		for _, pool := range c.Sharing.PoolsWithFloor() {
			c.floors[pool] = newFloor(c.now)
		}
	}
	c.Poll()
	for _, cl := range c.classes { // map order is irrelevant: the iterations are independent
		if !slices.ContainsFunc(ev.All, func(m event.Model) bool { return m.Class.Name == cl.Name }) {
			cl.withSpare = 0
		}
		cl.isLeftover = false
	}
	for _, x := range ev.Leftover {
		cl := c.class(x.Name)
		cl.Class, cl.isLeftover = x, true
	}
	for _, m := range ev.All {
		c.class(m.Class.Name).Class = m.Class
		if c.floors[m.Class.Pool] == nil {
			c.floors[m.Class.Pool] = newFloor(c.now)
		}
		c.models[m.Name] = &m
	}
}

// observeWorker notes a worker's class, and whether it is outdated or drained.
func (c *Controller) observeWorker(ev event.WorkerUpdated) {
	if cl := c.class(ev.Class); c.classOf[ev.ID] == nil {
		c.classOf[ev.ID], cl.withSpare, cl.spareIsSlow = cl, 0, false
	}
	if _, known := c.outdated[ev.ID]; ev.Outdated && !known {
		c.outdated[ev.ID] = 0
	}
	if ev.Outdated || c.handover != nil {
		c.Poll()
	}
	if ev.Cordoned {
		c.cancelHandoverOf(ev.ID)
	}
	if isDrained := ev.Cordoned && !ev.Obsolete; isDrained != c.drained[ev.ID] {
		c.drained[ev.ID] = isDrained
		c.Poll()
	}
}

// BestGuarantee returns the wait of a queued worker that a guaranteed quota would shorten most, or the zero value.
func (c *Controller) BestGuarantee() (best work.JobsInTheWay) {
	for _, name := range slices.Sorted(maps.Keys(c.classes)) {
		if j := c.classes[name].jobs; j.AdvisedGPUs > 0 && (best.AdvisedGPUs == 0 || j.GuaranteeBy < best.GuaranteeBy) {
			best = j
		}
	}
	return best
}
