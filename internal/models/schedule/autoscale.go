package schedule

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/load"
)

// class is a set of interchangeable workers, and the state of their autoscaler. A worker is a task that holds GPUs and
// runs inference engines on them. A fallback class is another class whose workers can also run this class's models.
//
// The autoscaler counts in slots: a slot is the GPUs that one engine of the class runs on. Each of the class's own
// workers is one slot, and a worker of a fallback class with more GPUs provides several.
type class struct {
	Class
	workers           []*worker
	meanStartDuration time.Duration // moving average over its models, for those that have not started yet

	models              []*model
	fallbackClasses     []string
	coldModelsDutyCycle float64 // total dutyCycle of its models that have no engine
	meanInFlight        float64 // total mean requests in flight of its models

	// contentionFloor is a minimum number of slots, learned when engines last interfered with each other, with the load
	// and the time of that observation.
	contentionFloor struct {
		slots    int
		inFlight float64
		at       work.Time
	}
	boundsValid            bool // false after new load estimates, or when a model comes into use
	lowerBound, upperBound int  // on slots; see updateSlotBounds

	desiredWorkers    int       // as last sent in SetDesiredWorkers
	awaitingGPUsSince work.Time // since when the pool has had no GPU for another worker; 0 if not waiting
	load              load.Mean
	peak              load.Peak // recent maximum of the slots that load justified; delays scale-down
	desiredSlots      int       // as of the last cycle

	evictedSleepers int // stopped for their GPU memory since its last worker joined; see planLayout

	spareSlots int // a minimum of slots until spareUntil; see askForSpareSlot
	spareUntil work.Time

	// Set by each cycle.
	slots               int     // that it has
	slotShortfall       float64 // slots needed by waiting models that will be late or cannot be placed
	hasUnplaceableModel bool    // a waiting model has no worker that could serve it

	starved             bool      // see ClassStarved
	nextDisplacementAt  work.Time // backoff after failing to take other classes' GPUs; see displacement
	failedDisplacements int
	abortedStarts       int // times in a row that a worker was drained before its first request
}

func (s *Scheduler) class(name string) *class {
	i, ok := slices.BinarySearchFunc(s.classes, name, func(c *class, name string) int { return cmp.Compare(c.Name, name) })
	if !ok {
		s.classes = slices.Insert(s.classes, i, &class{Class: Class{Name: name}})
	}
	return s.classes[i]
}

// setAwaitingGPUs records whether the pool lacks GPUs for another worker. A wait that continues keeps its start time.
func (c *class) setAwaitingGPUs(blocked bool, now work.Time) {
	c.awaitingGPUsSince = cmp.Or(c.awaitingGPUsSince, now)
	if !blocked {
		c.awaitingGPUsSince = 0
	}
}

// gpuCount is the number of GPUs of each of the class's workers and engines.
//
// c.Milli is that number in thousandths of a GPU. A fraction of a GPU counts as one.
func (c *class) gpuCount() int { return max(c.Milli/1000, 1) }

// ownsOrBorrows reports whether a worker's slots count as the class's own. A class of whole GPUs borrows a worker of a
// fallback class if that worker has more GPUs than the class needs, and is not restricted to certain models.
func (c *class) ownsOrBorrows(w *worker) bool {
	return w.class == c || slices.Contains(w.AlsoClasses, c.Name) ||
		c.Milli >= 1000 &&
			len(w.devices) > c.gpuCount() &&
			w.OnlyModels == nil &&
			slices.Contains(c.fallbackClasses, w.Class)
}

// size counts the class's schedulable workers.
func (c *class) size() int { return count(c.workers, (*worker).schedulable) }

// resetLoad forgets load beyond the workers that are left, so that lost ones are not replaced.
func (c *class) resetLoad(now work.Time) {
	c.load.Cap(float64(c.size()) * minUtilisation)
	c.peak = load.Peak{}
	c.peak.Add(now, 0, c.size())
	c.contentionFloor.slots, c.spareSlots = 0, 0
	c.boundsValid = false
}

// askForSpareSlot requests one more slot than the class has, whatever its load.
func (c *class) askForSpareSlot(now work.Time) {
	c.spareSlots, c.spareUntil = c.slots+1, now.Add(spareSlotTime)
}

// gpuShare is the part of a slot that the model takes while it is awake.
func (s *workerSet) gpuShare(m *model) float64 {
	i := slices.IndexFunc(s.workers, m.class.ownsOrBorrows)
	if i < 0 {
		return 1 / float64(max(m.class.desiredWorkers, 1)+2) // Worker size is still unknown, so start by requesting one.
	}
	e := defaultEngine(s.workers[i].allGPUs(), m)
	return float64(cmp.Or(e.awakeMiB, e.worker.capacity())) / float64(e.worker.capacity())
}

// scale requests workers before requests wait too long, and releases those that have not been needed for
// Config.WorkerIdleTimeout. Slots borrowed on a fallback class's workers reduce the number of workers requested.
//
// For example, a class that needs 5 slots (c.desiredSlots) and borrows 2 requests 3 workers. If it has 4 workers of its
// own, currentSlots is 6, and one worker is surplus.
func (s *Scheduler) scale(c *class) {
	// Measure the class's capacity and load.
	currentSlots := 0 // slots that the class can use, including borrowed ones
	borrowed := 0     // slots on other classes' workers
	busy := 0         // slots with a busy engine or a waiting model
	for _, w := range s.workers {
		// Release a draining or preempted worker once it has no requests, or just before its preemption deadline.
		if w.class == c && !w.schedulable() &&
			(w.inFlight == 0 || w.exitDeadline != 0 && s.dueOrSetTimer(w.exitDeadline.Add(-releaseLeadTime))) {
			s.release(w)
		}
		if !w.schedulable() || !c.ownsOrBorrows(w) {
			continue
		}
		workerSlots := w.slots(c)
		if w.class == c {
			currentSlots++
		} else if w.surplusSince == 0 { // Another class's worker counts unless it is being scaled down.
			currentSlots += len(workerSlots)
			borrowed += len(workerSlots)
		}
		busy += count(workerSlots, func(gpus slot) bool {
			modelWaits := w.class == c && c.gpuCount() == 1 && gpus.contended()
			return modelWaits ||
				slices.ContainsFunc(gpus.occupants(), func(e *engine) bool { return e.gpuCount >= gpus.gpuCount && e.busy() })
		})
	}
	meanLoad := c.load.Add(s.now, loadWindow, float64(busy)+c.slotShortfall)
	if !c.boundsValid {
		s.updateSlotBounds(c, currentSlots)
	}

	// Scale up to the slots that keep the mean load under maxUtilisation.
	needed := max(c.lowerBound, s.minSlots(c), int(math.Ceil(meanLoad/maxUtilisation-scaleUpSlack)))
	saturated := busy >= currentSlots && 4*c.slotShortfall >= float64(currentSlots) // all busy, and at least 25 % short
	allGranted := currentSlots >= c.desiredSlots
	if c.slotShortfall > 0 && allGranted && (saturated || c.hasUnplaceableModel) {
		needed = max(needed, currentSlots+1) // The backlog is too large to wait for the mean.
	}

	// Scale down only as far as the recent peak, which is computed with the lower threshold. For example, a mean load
	// of 3 slots scales up to 4, but keeps 5 if the class has them.
	peak := c.peak.Add(s.now, s.cfg.WorkerIdleTimeout, max(needed, int(math.Ceil(meanLoad/minUtilisation-scaleDownSlack))))
	retained := min(c.desiredSlots, peak)
	c.desiredSlots = min(max(needed, retained), borrowed+c.upperBound)
	c.slots = currentSlots
	if s.now < c.spareUntil && len(c.models) > 0 {
		c.desiredSlots = max(c.desiredSlots, c.spareSlots)
	}

	// Request a worker for each slot that is not borrowed.
	desired := max(c.desiredSlots-borrowed, 0)
	if s.displacement != nil && s.displacement.caps(c) { // Workers are being drained for another class.
		desired = min(desired, s.displacement.maxWorkers[c])
	}
	if desired != c.desiredWorkers {
		c.desiredWorkers = desired
		s.emit(SetDesiredWorkers{c.Name, desired})
	}
	if desired > 0 {
		// Make sure that the scheduler runs again even if no event arrives.
		s.dueOrSetTimer(s.lastBackgroundRound.Add(backgroundInterval))
	}
	s.shrink(c, currentSlots-borrowed-desired)
}

// updateSlotBounds computes a class's bounds from its models in use. The lower bound covers the GPU memory that their
// engines keep while asleep. It grows by a slot while engines are overcrowded, meaning that they would be served better
// on separate GPUs. The upper bound is the sum of the models' replica limits, plus one while an engine needs a larger
// KV cache or is being replaced.
func (s *Scheduler) updateSlotBounds(c *class, currentSlots int) {
	c.boundsValid = true
	if s.cfg.KeepWarm && !s.cfg.NoPrewarm && c.lacksRoomToPrewarm(s.now) {
		c.askForSpareSlot(s.now)
	}
	c.upperBound = 0

	var late, requests float64
	for _, w := range s.workers {
		for _, d := range w.devices {
			if c.ownsOrBorrows(w) {
				late += d.sloMisses.Recent(s.now)
				requests += d.requests.Recent(s.now)
			}
		}
	}
	// This is judged class-wide, and the tolerance grows with the class. Otherwise the same three late requests, and those
	// that each move causes, would add one GPU after another.
	classMissesSLO := late > float64(1+currentSlots/slotsPerChanceMiss)+maxMissRate*requests

	// Add up what the models in use need.
	slotsForSleeping := 0.0
	overcrowded := false
	resizeSlots := 0
	for _, m := range c.models {
		if !m.inUse(s.now) {
			continue
		}
		c.upperBound += m.MaxReplicas
		overcrowded = overcrowded || m.wantsReplica(s.now)
		for _, e := range m.engines {
			needsLargerCache := e.missizedRounds > 0 && e.kvStarved(s.now, maxMissRate)
			if needsLargerCache || e.replaces != nil {
				resizeSlots = 1
			}
			if e.staysOnGPUs() {
				// Sleeping engines may together keep 1/sleepMemoryDivisor of a GPU's memory.
				slotsForSleeping += float64(max(e.asleepMiB*sleepMemoryDivisor, 1)) / float64(max(e.worker.UsableGPUMiB, 1<<10))
				// A GPU that misses SLOs counts as overcrowded only if the whole class misses them too.
				overcrowded = overcrowded ||
					e.overcrowded(s.now) && (classMissesSLO || !e.missesSLO(s.now, maxMissRate)) ||
					needsLargerCache
			}
		}
	}
	c.upperBound += resizeSlots

	// While engines are overcrowded, keep all slots, and add one unless one is still empty. Forget this floor once the
	// load has halved, or after an hour.
	if overcrowded {
		c.contentionFloor.slots = currentSlots
		if !s.hasEmptySlot(c) {
			c.contentionFloor.slots++
		}
		c.contentionFloor.inFlight, c.contentionFloor.at = c.meanInFlight, s.now
	} else if c.meanInFlight < c.contentionFloor.inFlight/2 || s.now > c.contentionFloor.at.Add(contentionMemory) {
		c.contentionFloor.slots = 0
	}
	c.lowerBound = max(int(math.Ceil(slotsForSleeping)), c.contentionFloor.slots)
}

func (s *workerSet) hasEmptySlot(c *class) bool {
	return slices.ContainsFunc(s.workers, func(w *worker) bool {
		return w.schedulable() && c.ownsOrBorrows(w) && slices.ContainsFunc(w.slots(c), func(gpus slot) bool {
			return !slices.ContainsFunc(gpus.occupants(), (*engine).readyAndResident)
		})
	})
}

// minSlots returns the fewest slots that a class needs: one if it has requests, and enough to keep its pinned models
// awake.
func (s *Scheduler) minSlots(c *class) int {
	minimum, pinned := 0, 0.0
	for _, m := range s.active {
		if m.class == c {
			minimum = max(minimum, m.MinReplicas, 1)
			if m.Pinned {
				pinned += s.gpuShare(m) * float64(max(m.MinReplicas, 1))
			}
		}
	}
	return max(minimum, int(math.Ceil(pinned)))
}

// shrink marks the least contended workers as surplus. Their engines move to other workers in the
// background, and each is released once no model in use depends on it.
//
// excess is how many workers the class has too many. w.surplusSince is when w was marked, or 0 if it is not.
func (s *Scheduler) shrink(c *class, excess int) {
	// Keep existing marks as far as the excess covers them, and clear the others.
	for _, w := range c.workers {
		if excess <= 0 || !w.schedulable() || s.cfg.keepsWarm(w) {
			w.surplusSince = 0
		} else if w.surplusSince != 0 {
			excess--
		}
	}

	// Mark further workers. One that joined less than WorkerIdleTimeout ago is spared until then.
	for ; excess > 0; excess-- {
		var leastLoaded *worker
		for _, w := range c.workers {
			servesOtherClass := w.AlsoClasses != nil && w.hasEngine(isLastReplicaInUse(s.now))
			removable := !servesOtherClass && w.schedulable() && w.surplusSince == 0 && !w.hasPinned() && !s.cfg.keepsWarm(w) &&
				s.dueOrSetTimer(w.joinedAt.Add(s.cfg.WorkerIdleTimeout))
			if removable && (leastLoaded == nil || w.pressure() <= leastLoaded.pressure()) {
				leastLoaded = w
			}
		}
		if leastLoaded == nil {
			break
		}
		leastLoaded.surplusSince = s.now
	}

	// Release the marked workers that are no longer needed.
	for _, w := range c.workers {
		if w.surplusSince == 0 {
			continue
		}
		w.exitReason = because(ScaledDown, "the load needs %d of %d workers", c.desiredWorkers, len(c.workers))
		// A multi-GPU worker with an unused GPU is drained after a timeout, even if its engines could not be moved
		// because the pool is full. Restarting them is better than holding idle GPUs.
		hasUnusedGPU := slices.ContainsFunc(w.devices, func(d *device) bool {
			return !slices.ContainsFunc(d.engines, isLastReplicaInUse(s.now))
		})
		hasSuccessor := w.hasEngine(func(e *engine) bool { return e.replaces != nil && e.replaces.outdated() })
		if hasSuccessor {
			continue
		}
		if !w.busy() && !w.hasEngine(isLastReplicaInUse(s.now)) {
			s.release(w)
		} else if hasUnusedGPU && len(w.devices) > 1 && s.dueOrSetTimer(w.surplusSince.Add(s.cfg.WorkerIdleTimeout)) {
			w.draining = true
		}
	}
}

func (c Config) keepsWarm(w *worker) bool {
	return c.KeepWarm && w.hasEngine((*engine).usable)
}

// isLastReplicaInUse returns a predicate for engines whose model is in use and has no other ready engine on a worker
// that will be kept.
func isLastReplicaInUse(now work.Time) func(*engine) bool {
	return func(e *engine) bool {
		return e.usable() && e.model.inUse(now) && !e.model.hasEngine(func(x *engine) bool {
			return x != e && x.Started() && x.usable() && x.worker.surplusSince == 0
		})
	}
}

func (w *worker) hasPinned() bool {
	return w.hasEngine(func(e *engine) bool { return e.pinned() && e.Desired() != Cold && !e.retired() })
}
