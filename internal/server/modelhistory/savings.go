package modelhistory

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

const (
	sampleEvery = 10 * time.Second
	saveEvery   = time.Minute

	// inUseWindow is how long after its last response a model still counts in the two baselines that savings are
	// measured against: static (always loaded, packed by memory) and dedicated (GPUs of its own). It is long because
	// such deployments would not be torn down overnight.
	inUseWindow = 24 * time.Hour
)

// Size is what a model would take without gpupool.
type Size struct {
	GPUs     int     // of one replica
	Share    float64 // fraction of each GPU's memory
	Replicas int     // that its measured load needs, however many are awake; 0 means 1

	Starved bool // requests wait for the model, and it has no awake engine
}

// GPUs is what model serving holds at one moment, and what it is compared with.
type GPUs struct {
	Held, Kept, Needed float64 // see apitype.ModelSavings
	Static, Dedicated  float64
}

// Reading is the present state of model serving.
type Reading struct {
	Held, Kept, Needed float64
	Sizes              map[string]Size // of each model that has inference engines of its own; a LoRA adapter has none
}

// Sampler takes a Reading.
type Sampler func() Reading

// ledger is the persistent part of a History.
type ledger struct {
	Days     []apitype.ModelSavings           `json:"days"`
	LastUsed map[string]time.Time             `json:"last_used"`
	Demands  map[string]schedule.StoredDemand `json:"demands,omitempty"`
	Lengths  map[string]lengthPeriods         `json:"lengths,omitempty"` // by model
	changed  bool
}

// today returns today's record and marks the ledger as changed. Later records exist if the clock was set back.
func (l *ledger) today(now time.Time) *apitype.ModelSavings {
	today := now.UTC().Format(time.DateOnly)
	i, found := slices.BinarySearchFunc(l.Days, today, func(d apitype.ModelSavings, day string) int { return cmp.Compare(d.Day, day) })
	if !found {
		l.Days = slices.Insert(l.Days, i, apitype.ModelSavings{Day: today})
		if i >= accounting.RetentionDays {
			l.Days, i = l.Days[1:], i-1
		}
	}
	l.changed = true
	return &l.Days[i]
}

// Load reads the file that Save writes, unless its name is empty. It returns the models' stored demand.
func (h *History) Load(file string, log *slog.Logger) map[string]schedule.StoredDemand {
	h.mu.Lock()
	defer h.mu.Unlock()
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &h.ledger)
	}
	unreadable := err != nil && !errors.Is(err, fs.ErrNotExist)
	if unreadable || h.ledger.LastUsed == nil { // The map is nil if the file has "last_used": null.
		log.Error("the models' savings and demand cannot be read, and are not stored: repair or remove the file, and restart", "file", file,
			"err", err)
		file = "" // Do not overwrite the damaged file.
		h.ledger = ledger{LastUsed: map[string]time.Time{}}
	}
	h.sampledAt = time.Now()
	h.file = file
	return maps.Clone(h.ledger.Demands)
}

// Run accrues GPU hours until ctx ends, and saves them with the models' demand.
func (h *History) Run(ctx context.Context, demands func() map[string]schedule.StoredDemand, log *slog.Logger) {
	sample := time.Tick(sampleEvery)
	save := time.Tick(saveEvery)
	for ctx.Err() == nil {
		select {
		case <-sample:
			h.Accrue()
			if all := demands(); len(all) > 0 {
				h.mu.Lock()
				h.ledger.Demands = all
				h.mu.Unlock()
			}
		case <-save:
			h.Save(log)
		case <-ctx.Done():
		}
	}
}

// Save writes the file and the usage totals, if anything has changed. Requests do not wait for the disk.
func (h *History) Save(log *slog.Logger) {
	h.Totals.Save()
	h.mu.Lock()
	data, err := json.Marshal(h.ledger)
	file, changed := h.file, h.ledger.changed
	h.ledger.changed = false
	h.mu.Unlock()
	if err == nil && changed && file != "" {
		err = datadir.Write(file, data)
	}
	if err != nil {
		log.Warn("the models' savings cannot be stored", "err", err)
		h.mu.Lock()
		h.ledger.changed = true // The next Save tries again.
		h.mu.Unlock()
	}
}

// Accrue takes a reading, and adds its GPU hours since the last one to today's savings. It returns that reading with its
// baselines.
func (h *History) Accrue() GPUs {
	r := h.sample()
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	h.countGPUs(now, r)
	h.deleteExpired(now)

	static, dedicated := h.baselines(r)
	hours := now.Sub(cmp.Or(h.sampledAt, now)).Hours() // 0 if there is no earlier sample
	if r.Held+r.Kept+dedicated > 0 {
		addSavings(h.ledger.today(now), apitype.ModelSavings{
			Hours:          hours,
			HeldHours:      r.Held * hours,
			KeptHours:      r.Kept * hours,
			NeededHours:    r.Needed * hours,
			StaticHours:    static * hours,
			DedicatedHours: dedicated * hours,
		})
	}
	h.sampledAt = now
	return GPUs{r.Held, r.Kept, r.Needed, static, dedicated}
}

// deleteExpired forgets old timelines, and the models that no longer count as in use.
func (h *History) deleteExpired(now time.Time) {
	maps.DeleteFunc(h.spans, func(_ string, all []*span) bool {
		return !slices.ContainsFunc(all, func(s *span) bool { return s.within(spanRetention) })
	})
	maps.DeleteFunc(h.ledger.LastUsed, func(_ string, last time.Time) bool { return now.Sub(last) > inUseWindow })
}

// baselines returns the GPUs that static and dedicated placement would need for the models in use.
func (h *History) baselines(r Reading) (static, dedicated float64) {
	var inUse, served []Size
	var inUseGPUs, servedGPUs float64
	for name := range h.ledger.LastUsed { // map order is irrelevant: pack sorts them
		size := r.Sizes[name] // It is zero for a removed model.
		size.GPUs *= max(size.Replicas, 1)
		inUse = append(inUse, size)
		inUseGPUs += float64(size.GPUs)
		if !size.Starved && !h.unserved[name] {
			served = append(served, size)
			servedGPUs += float64(size.GPUs)
		}
	}
	// A model that goes unserved saves nothing: it raises the baselines only as far as the GPUs that are held.
	held := r.Held + r.Kept
	static = max(float64(pack(served)), min(float64(pack(inUse)), held))
	dedicated = max(servedGPUs, min(inUseGPUs, held))
	return static, dedicated
}

// pack returns the number of GPUs that first-fit decreasing bin packing needs, with each shard or replica of a model on
// a different GPU.
func pack(all []Size) int {
	slices.SortFunc(all, func(a, b Size) int { return cmp.Or(b.GPUs-a.GPUs, cmp.Compare(b.Share, a.Share)) })
	var used []float64 // the occupied fraction of each GPU's memory
	for _, s := range all {
		for i := 0; s.GPUs > 0; i++ {
			if i == len(used) {
				used = append(used, 0)
			}
			if used[i] == 0 || used[i]+s.Share <= 1 { // An empty GPU accepts even an oversized shard.
				used[i] += s.Share
				s.GPUs--
			}
		}
	}
	return len(used)
}

func addSavings(sum *apitype.ModelSavings, x apitype.ModelSavings) {
	sum.Hours += x.Hours
	sum.HeldHours += x.HeldHours
	sum.KeptHours += x.KeptHours
	sum.NeededHours += x.NeededHours
	sum.StaticHours += x.StaticHours
	sum.DedicatedHours += x.DedicatedHours
	sum.Judged += x.Judged          // requests evaluated against the SLOs
	sum.Good += x.Good              // those that met the SLOs
	for why, u := range x.WentOut { // map order is irrelevant: sums
		if sum.WentOut == nil {
			sum.WentOut = map[string]apitype.RemoteUsage{}
		}
		sum.WentOut[why] = sum.WentOut[why].Plus(u)
	}
}

// Report adds up the days from one date to another; an empty date is no bound. It returns nil if there are none.
func (h *History) Report(from, to string) (r *apitype.ModelReport) {
	h.Accrue()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, d := range h.ledger.Days {
		if from <= d.Day && d.Day <= cmp.Or(to, d.Day) {
			r = cmp.Or(r, &apitype.ModelReport{})
			d.WentOut = maps.Clone(d.WentOut) // Requests go on adding to it.
			r.Days = append(r.Days, d)
			addSavings(&r.ModelSavings, d)
		}
	}
	if r != nil && r.Judged > 0 {
		r.GoodShare = new(float64(r.Good) / float64(r.Judged))
	}
	if r != nil {
		r.WhyOut = apitype.ExplainWentOut(r.WentOut)
	}
	return r
}
