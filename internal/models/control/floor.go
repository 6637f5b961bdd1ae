package control

import (
	"maps"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/schedule/load"
)

const (
	floorMemory = 7 * 24 * time.Hour // A weekly meeting keeps its model.
	lendAfter   = 2 * time.Hour      // With 30 minutes, lulls in a workday cost 8 % of the requests a cold start.
	busyAfter   = 15 * time.Minute   // Models without a pause for this long are unlikely to have one soon.

	regularMinutes  = 15        // A shorter peak is over before a job would have ended for it.
	settleMinutes   = 45        // Engines take this long to spread over a new GPU, and the miss rate to follow.
	regularShare    = 0.06      // Most requests are still good in the minutes with a higher need.
	restoredMinutes = 500       // A floor from before a restart weighs as much as a working day.
	minuteDecay     = 1 - 1/3e3 // The memory is about a working week of minutes with requests.
	peakDeviations  = 1.0       // Requests can wait for a swap, so the GPUs need not cover rarer overlaps.
	maxMissRate     = 0.04      // This is just within the goal of 95 % good requests.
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

	size          int                  // as last returned
	filledMinutes int                  // minutes with requests since the models last had fewer GPUs than that
	servedSince   map[string]work.Time // by model, its first answer since the floor could last be lent
	served, late  int                  // requests in this minute, and those that waited too long for a model that had answered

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
	missRate      float64
	empty         []work.TaskID // workers without engines
	busy          bool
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
	return &floor{began: now, idleAt: now, modelUsedAt: map[string]work.Time{}, callers: map[[2]string]*caller{}, servedSince: map[string]work.Time{}}
}

// restore continues from the floor of the server's last run.
func (f *floor) restore(stored *work.Floor) {
	if !f.restored && stored != nil {
		f.usedAt, f.request, f.minutes = max(f.usedAt, stored.UsedAt), stored.Request, slices.Repeat([]float64{restoredMinutes}, stored.GPUs)
	}
	f.restored = true
}

func (f *floor) count(now work.Time, r schedule.RequestArrived) {
	if now > f.usedAt.Add(lendAfter) {
		clear(f.servedSince)
	}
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

// countDispatch notes how long a request has waited. The scheduler's miss rate leaves out cold starts, but a model that
// goes cold in the middle of a day lacks memory.
func (f *floor) countDispatch(now work.Time, r openRequest) {
	f.served++
	if since, ok := f.servedSince[r.model]; !ok {
		f.servedSince[r.model] = now
	} else if r.arrived > since && now > r.due {
		f.late++
	}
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
	if f.usedAt == 0 && l.held > 0 { // An earlier release, which stored no floor, has left workers.
		f.usedAt, f.minutes = now, []float64{restoredMinutes}
	}
	out := &work.Floor{UsedAt: f.usedAt - f.usedAt%work.Time(time.Hour), PinnedWorkers: l.pinnedWorkers(), EmptyWorkers: l.empty, Request: l.models[0].Class.Request}
	var used, pinned []schedule.Demand
	most, pinnedGPUs, widest := 0.0, 0.0, 0
	for _, d := range l.models {
		if d.Class.Request.NeedsNoGPU() {
			continue
		}
		most += float64(d.MaxReplicas*d.Class.Milli) / 1000
		if d.Pinned {
			pinned, pinnedGPUs = append(pinned, d), pinnedGPUs+d.AwakeGPUs
		}
		if at, ok := f.modelUsedAt[d.Name]; d.Pinned || ok && now < at.Add(floorMemory) {
			used = append(used, d)
		} else if len(f.modelUsedAt) > 0 || d.Class.Request.GPUs != f.request.GPUs { // After a restart, the stored width stays.
			continue
		}
		if d.Class.Milli > widest {
			widest, out.Request = d.Class.Milli, d.Class.Request
		}
	}
	out.PinnedGPUs = max(oneWorkerEach(pinned), ceil(pinnedGPUs))
	if !l.busy {
		f.idleAt = now
	}
	out.Busy = now > f.idleAt.Add(busyAfter)

	least := oneWorkerEach(used)
	if f.usedAt > f.sampledAt && now >= f.sampledAt.Add(time.Minute) {
		f.sample(now, max(f.correct(need(used, l), used, l), least), ceil(l.desired))
	}
	if f.usedAt == 0 || now > f.usedAt.Add(floorMemory) {
		f.minutes = nil
	}
	f.size = max(min(f.regularNeed(), ceil(most)), least)
	out.GPUs = f.size
	for out.Needed < len(f.neededAt) && now < f.neededAt[out.Needed].Add(lendAfter) {
		out.Needed++
	}
	if now < f.began.Add(lendAfter) { // Nothing is known to be unneeded yet.
		out.Needed = math.MaxInt32
	}
	return out
}

// correct adjusts an estimate by how requests have fared in the last minute, and rounds it up to whole workers.
func (f *floor) correct(gpus int, used []schedule.Demand, l poolLoad) int {
	if f.filledMinutes++; ceil(l.held) < f.size {
		f.filledMinutes = 0
	}
	switch misses := max(l.missRate, float64(f.late)/float64(max(f.served, 1))) > maxMissRate; {
	case misses && f.filledMinutes > settleMinutes:
		gpus = max(gpus, f.size+1)
	case l.missRate > maxMissRate/2 && f.filledMinutes <= settleMinutes: // Overload inflates the estimate by up to a fifth.
		gpus = min(gpus, f.size)
	case !misses && f.served > 0 && len(f.servedSince) > len(used)/2: // The GPUs in use are enough.
		gpus = min(gpus, ceil(l.held))
	}
	width := max(gpus, 1)
	for _, d := range used {
		width = min(width, max(d.Class.Milli/1000, 1))
	}
	return (gpus + width - 1) / width * width
}

// regularNeed is the most GPUs that were needed in enough minutes. A GPU stays in the floor with half as many, since it
// prevents the misses that showed the need for it.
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

// sample records a minute with requests.
func (f *floor) sample(now work.Time, need, desired int) {
	f.sampledAt, f.served, f.late = now, 0, 0
	recent := slices.Repeat([]work.Time{f.usedAt}, max(need, desired))
	f.neededAt = append(recent, f.neededAt[min(len(recent), len(f.neededAt)):]...)
	if f.inBurst(now) {
		return
	}
	f.minutes = append(f.minutes, make([]float64, max(need-len(f.minutes), 0))...)
	for n := range f.minutes {
		if f.minutes[n] *= minuteDecay; n < need {
			f.minutes[n]++
		}
	}
}

// need is the GPUs that hold all sleeping engines, and those that are usually awake at once. The autoscaler takes more
// if it can, so what it wants is only an upper bound.
func need(used []schedule.Demand, l poolLoad) int {
	var asleep, mean, variance, largest float64
	for _, d := range used {
		wake, duty := max(d.AwakeGPUs-d.AsleepGPUs, 0), min(d.DutyCycle, 1)
		if d.Pinned {
			duty = 1
		}
		asleep, largest = asleep+d.AsleepGPUs, max(largest, wake)
		mean, variance = mean+duty*wake, variance+duty*(1-duty)*wake*wake
	}
	gpus := asleep + max(largest, mean+peakDeviations*math.Sqrt(variance))
	return ceil(min(gpus, max(l.desired, l.held)))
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
