package control

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/schedule/load"
)

const (
	floorMemory = 7 * 24 * time.Hour // A weekly meeting keeps its model.
	lendAfter   = 2 * time.Hour      // With 30 minutes, lulls in a workday cost 8 % of the requests a cold start.
	busyAfter   = 15 * time.Minute   // Models without a pause for this long are unlikely to have one soon.

	regularMinutes  = 15        // A shorter peak is over before a job would have ended for it.
	triedMinutes    = 3         // A model with requests in no more minutes has only been tried.
	shortWeight     = 5         // A minute in which the models lack half their GPUs counts so many times, since their users are waiting.
	personalRate    = 0.05      // One person sends at most so many requests a second.
	regularShare    = 0.06      // Most requests are still good in the minutes with a higher need.
	restoredMinutes = 500       // A floor from before a restart weighs as much as a working day.
	minuteDecay     = 1 - 1/3e3 // The memory is about a working week of minutes with requests.
	burstRequests   = 50        // A person sends fewer in a quarter of an hour.
	frontEndDays    = 3         // A key that sends most requests on this many days stands for many people.
)

// floor estimates the fewest GPUs that the models of one pool regularly need.
type floor struct {
	began, usedAt, idleAt, sampledAt work.Time
	restored                         bool
	request                          work.Request

	minutes  []float64   // minutes[n] counts the minutes with requests in which more than n GPUs were needed
	neededAt []work.Time // neededAt[n] is when more than n GPUs were last needed, bursts included

	size     int      // as last returned
	regular  []string // the models that it was for
	lastNeed int      // theirs, in the last minute with requests

	hadMilli int             // see work.Floor
	hosts    []work.HostGPUs // as the scheduler was last told
	packings [3]packing      // the latest first

	modelUsedAt map[string]work.Time
	requests    load.Counter
	callers     map[[2]string]*caller // by tenant and key
	batchAt     work.Time             // when a request of a batch last arrived
}

// caller is the recent traffic of one key.
type caller struct {
	byModel      map[string]*load.Counter
	lastAt       work.Time
	dominantAt   work.Time
	dominantDays int
}

// poolLoad is the present state of a pool's models. Amounts are in GPUs.
type poolLoad struct {
	models        []schedule.Demand
	held, desired float64
	empty         []work.TaskID // workers without engines
	busy          bool

	need func(models []string, maxRate float64) float64 // see schedule.Scheduler.NeededFor
}

func (l poolLoad) pinnedWorkers() (ids []work.TaskID) {
	for _, d := range l.models {
		if d.Pinned {
			ids = append(ids, d.Workers...)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

func newFloor(now work.Time) *floor {
	return &floor{began: now, idleAt: now, modelUsedAt: map[string]work.Time{}, callers: map[[2]string]*caller{}}
}

// restore continues from the floor of the server's last run.
func (f *floor) restore(stored *work.Floor) {
	if !f.restored && stored != nil {
		usedAt := min(stored.UsedAt, f.began) // The clock may have been set back.
		f.usedAt, f.request, f.minutes = max(f.usedAt, usedAt), stored.Request, slices.Repeat([]float64{restoredMinutes}, stored.GPUs)
		f.hadMilli = stored.HadMilli
		for _, name := range stored.Models {
			f.modelUsedAt[name] = max(f.modelUsedAt[name], usedAt)
		}
	}
	f.restored = true
}

func (f *floor) count(now work.Time, r event.RequestArrived) {
	f.usedAt, f.modelUsedAt[r.Model] = now, now
	f.requests.Add(now)
	if r.Backlog {
		f.batchAt = now
	}
	id := [2]string{r.Tenant, r.Key}
	if f.callers[id] == nil {
		f.callers[id] = &caller{byModel: map[string]*load.Counter{}}
	}
	c := f.callers[id]
	if c.byModel[r.Model] == nil {
		c.byModel[r.Model] = &load.Counter{}
	}
	c.byModel[r.Model].Add(now)
	c.lastAt = now
}

// inBurst reports whether the load estimates are dominated by a batch or by one user. A key stands for many users, as
// that of a chat front end does, if its requests are spread over many models or it dominates day after day.
func (f *floor) inBurst(now work.Time) (burst bool) {
	maps.DeleteFunc(f.callers, func(_ [2]string, c *caller) bool { return now > c.lastAt.Add(floorMemory) })
	for _, c := range f.callers { // map order is irrelevant: at most one has the majority
		sum, most := 0, 0
		for _, n := range c.byModel { // map order is irrelevant: whole numbers
			sum, most = sum+int(n.Recent(now)), max(most, int(n.Recent(now)))
		}
		if sum > burstRequests && float64(2*sum) > f.requests.Recent(now) {
			if c.dominantDays == 0 || now > c.dominantAt.Add(20*time.Hour) {
				c.dominantAt, c.dominantDays = now, c.dominantDays+1
			}
			burst = 4*most > sum && c.dominantDays < frontEndDays
		}
	}
	return burst || f.batchAt != 0 && now < f.batchAt.Add(time.Hour)
}

// update returns the floor, or nil if the pool has no models.
func (f *floor) update(now work.Time, l poolLoad) *work.Floor {
	if len(l.models) == 0 {
		return nil
	}
	f.adoptWorkersWithoutFloor(now, l)
	used := slices.DeleteFunc(slices.Clone(l.models), func(d schedule.Demand) bool { return !f.counts(now, d) })
	regular := slices.DeleteFunc(slices.Clone(used), func(d schedule.Demand) bool { return !d.Pinned && d.Minutes <= triedMinutes })
	out, least := f.describeModels(l, used, regular)
	f.recordLoad(now, l, regular)

	most := 0.0
	for _, d := range used {
		most += float64(d.MaxReplicas*d.Class.Milli) / 1000
	}
	f.size = max(min(f.regularNeed(), ceil(most)), least)
	out.GPUs, out.Needed, out.Busy = f.size, f.neededLately(now), now > f.idleAt.Add(busyAfter)
	return out
}

// adoptWorkersWithoutFloor keeps a GPU for the workers of an earlier release, which stored no floor.
func (f *floor) adoptWorkersWithoutFloor(now work.Time, l poolLoad) {
	if f.usedAt == 0 && l.held > 0 {
		f.usedAt, f.minutes = now, []float64{restoredMinutes}
	}
}

// describeModels returns what follows for the floor from the models' shapes and pins, whatever their load. least is the
// fewest GPUs on which they can answer.
func (f *floor) describeModels(l poolLoad, used, regular []schedule.Demand) (out *work.Floor, least int) {
	out = &work.Floor{UsedAt: f.usedAt - f.usedAt%work.Time(time.Hour), PinnedWorkers: l.pinnedWorkers(), EmptyWorkers: l.empty, Request: l.models[0].Class.Request}
	least = oneWorkerEach(regular)
	byWidth := func(a, b schedule.Demand) int { return a.Class.Milli - b.Class.Milli }
	if len(regular) > 0 {
		out.Request = slices.MaxFunc(regular, byWidth).Class.Request
	} else if len(used) > 0 { // A new endpoint must be able to go on answering.
		narrowest := slices.MinFunc(used, byWidth)
		out.Request, least = narrowest.Class.Request, oneWorkerEach([]schedule.Demand{narrowest})
	}
	if pinned := slices.DeleteFunc(slices.Clone(used), func(d schedule.Demand) bool { return !d.Pinned }); len(pinned) > 0 {
		out.PinnedGPUs = max(oneWorkerEach(pinned), f.fewestGPUs(pinned))
		out.Unpins = unpins(pinned)
		out.BesidePinsGPUs = f.fewestGPUs(used)
		least = max(least, f.fewestGPUs(regular))
	}
	return out, least
}

// recordLoad adds the present load to the history from which the floor's size is estimated.
func (f *floor) recordLoad(now work.Time, l poolLoad, regular []schedule.Demand) {
	if !l.busy {
		f.idleAt = now
	}
	f.setRegular(now, regular, l)
	if f.usedAt > f.sampledAt && now >= f.sampledAt.Add(time.Minute) {
		f.sample(now, l)
	}
	if f.usedAt == 0 || now > f.usedAt.Add(floorMemory) {
		f.minutes = nil
	}
}

// neededLately is the most GPUs that were needed too recently to be lent.
func (f *floor) neededLately(now work.Time) (gpus int) {
	if now < f.began.Add(lendAfter) { // Nothing is known to be unneeded yet.
		return math.MaxInt32
	}
	for gpus < len(f.neededAt) && now < f.neededAt[gpus].Add(lendAfter) {
		gpus++
	}
	return gpus
}

// regularNeed is the most GPUs that were needed in enough minutes. A GPU stays in the floor with half as many, so that
// the floor does not flap.
func (f *floor) regularNeed() int {
	for n, minutes := range f.minutes {
		if n < f.size && n > 0 {
			minutes *= 2
		}
		if minutes < max(regularMinutes, regularShare*f.minutes[0]) {
			return n
		}
	}
	return len(f.minutes)
}

// counts reports whether GPUs are kept for a model. A wide one that has only been tried counts while it has its GPUs.
func (f *floor) counts(now work.Time, d schedule.Demand) bool {
	at, asked := f.modelUsedAt[d.Name]
	if len(f.modelUsedAt) == 0 && len(f.minutes) > 0 { // An earlier release did not store for which models.
		at, asked = f.usedAt, d.Class.Request.GPUs <= max(f.request.GPUs, 1) || len(d.Workers) > 0
	} else if d.Minutes <= triedMinutes && d.Class.Milli > 1000 && len(d.Workers) == 0 {
		asked = false
	}
	return !d.Class.Request.NeedsNoGPU() && !d.LacksHost() && (d.Pinned || asked && !d.Unloaded && now < at.Add(floorMemory))
}

// need is the GPUs that the plan gives the regular models. One user's burst counts as a person's requests.
func (f *floor) need(now work.Time, l poolLoad) int {
	if f.inBurst(now) {
		return ceil(l.need(f.regular, personalRate))
	}
	return ceil(l.need(f.regular, math.Inf(1)))
}

// setRegular notes the models that are in regular use. If one has left, the past minutes lose what it needed.
func (f *floor) setRegular(now work.Time, regular []schedule.Demand, l poolLoad) {
	before := f.regular
	f.regular = nil
	for _, d := range regular {
		f.regular = append(f.regular, d.Name)
	}
	if slices.ContainsFunc(before, func(name string) bool { _, stays := slices.BinarySearch(f.regular, name); return !stays }) {
		need := f.need(now, l)
		freed := max(cmp.Or(f.lastNeed, f.size)-need, 0)
		f.minutes, f.lastNeed = slices.Delete(f.minutes, min(need, len(f.minutes)), min(need+freed, len(f.minutes))), need
	}
}

// sample records a minute with requests.
func (f *floor) sample(now work.Time, l poolLoad) {
	f.sampledAt, f.lastNeed = now, f.need(now, l)
	recent := slices.Repeat([]work.Time{f.usedAt}, max(f.lastNeed, ceil(l.desired), 1))
	f.neededAt = append(recent, f.neededAt[min(len(recent), len(f.neededAt)):]...)
	weight := 1.0
	if float64(f.lastNeed) >= 2*l.held {
		weight = shortWeight
	}
	f.minutes = append(f.minutes, make([]float64, max(f.lastNeed-len(f.minutes), 0))...)
	for n := range f.minutes {
		f.minutes[n] *= minuteDecay
		if n < f.lastNeed {
			f.minutes[n] += weight
		}
	}
}

// oneWorkerEach is the GPUs of one worker for each class of these models that cannot use another's workers.
func oneWorkerEach(models []schedule.Demand) int {
	milli := map[string]int{}
	for _, d := range models {
		milli[d.Class.Name] = d.Class.Milli
	}
	for _, d := range models {
		if slices.ContainsFunc(d.FallbackClasses, func(name string) bool { return milli[name] > 0 }) {
			delete(milli, d.Class.Name)
		}
	}
	sum := 0
	for _, n := range milli { // map order is irrelevant: a sum of whole numbers
		sum += max(n, 1)
	}
	return (sum + 999) / 1000
}

func ceil(gpus float64) int { return int(math.Ceil(gpus - 1e-6)) }
