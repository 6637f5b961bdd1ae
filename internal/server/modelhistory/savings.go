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
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/datadir"
)

const (
	sampleEvery = 10 * time.Second
	saveEvery   = time.Minute

	// inUseFor is how long a model counts in the baselines after its last response. A static deployment would not
	// be torn down overnight.
	inUseFor = 24 * time.Hour
)

// Size is the footprint of one awake replica.
type Size struct {
	GPUs  int
	Share float64 // fraction of each GPU's memory
}

// Sampler returns the GPUs that the workers hold now, and the size of each model that has engines of its own.
type Sampler func() (held float64, sizes map[string]Size)

// ledger is the persistent part of a History.
type ledger struct {
	Days     []apitype.ModelSavings `json:"days"`
	LastUsed map[string]time.Time   `json:"last_used"`
	changed  bool
}

// day returns today's record and marks the ledger as changed. If the clock was set back, it returns the latest
// record.
func (b *ledger) day(now time.Time) *apitype.ModelSavings {
	if today := now.UTC().Format(time.DateOnly); len(b.Days) == 0 || b.Days[len(b.Days)-1].Day < today {
		b.Days = appendBounded(b.Days, apitype.ModelSavings{Day: today}, accounting.RetentionDays)
	}
	b.changed = true
	return &b.Days[len(b.Days)-1]
}

// Run counts GPU hours until ctx ends, and keeps them in a file unless that is "".
func (h *History) Run(ctx context.Context, file string, log *slog.Logger) {
	h.mu.Lock()
	data, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(data, &h.ledger)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) || h.ledger.LastUsed == nil {
		log.Error("the models' savings cannot be read, and are not stored: repair or remove the file, and restart", "file", file,
			"err", err)
		file = ""
		h.ledger = ledger{LastUsed: map[string]time.Time{}}
	}
	h.sampled = time.Now()
	h.file = file
	h.mu.Unlock()
	for sample, save := time.Tick(sampleEvery), time.Tick(saveEvery); ctx.Err() == nil; {
		select {
		case <-sample:
			h.Sample()
		case <-save:
			h.Save(log)
		case <-ctx.Done():
		}
	}
}

// Save writes the file, if anything has changed. Requests do not wait for the disk.
func (h *History) Save(log *slog.Logger) {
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
	}
}

// Sample returns the GPUs that are held now, and the GPUs that static and dedicated placement would need. It
// accrues them for the time since the last sample, and deletes expired history.
func (h *History) Sample() (held, static, dedicated float64) {
	held, sizes := h.sample()
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	replicas := map[string]int{}
	maps.DeleteFunc(h.spans, func(_ string, all []*span) bool {
		return !slices.ContainsFunc(all, func(s *span) bool { return s.within(keepSpans) })
	})
	for _, s := range h.open { // order: sums
		if s.State == awake {
			replicas[s.Model]++
		}
	}
	var inUse []Size
	for name, last := range h.ledger.LastUsed { // order: pack sorts them
		if now.Sub(last) > inUseFor {
			delete(h.ledger.LastUsed, name)
			continue
		}
		size := sizes[name] // It is zero for a removed model.
		size.GPUs *= max(replicas[name], 1)
		inUse = append(inUse, size)
		dedicated = dedicated + float64(size.GPUs)
	}
	static = float64(pack(inUse))
	if hours := now.Sub(cmp.Or(h.sampled, now)).Hours(); held+dedicated > 0 {
		add(h.ledger.day(now), apitype.ModelSavings{
			Hours:          hours,
			HeldHours:      held * hours,
			StaticHours:    static * hours,
			DedicatedHours: dedicated * hours,
		})
	}
	h.sampled = now
	return held, static, dedicated
}

// pack counts the GPUs of first-fit decreasing, where each part of a model is on another GPU.
func pack(all []Size) int {
	slices.SortFunc(all, func(a, b Size) int { return cmp.Or(b.GPUs-a.GPUs, cmp.Compare(b.Share, a.Share)) })
	var used []float64
	for _, s := range all {
		for i := 0; s.GPUs > 0; i++ {
			if i == len(used) {
				used = append(used, 0)
			}
			if used[i] == 0 || used[i]+s.Share <= 1 {
				used[i] += s.Share
				s.GPUs--
			}
		}
	}
	return len(used)
}

func add(sum *apitype.ModelSavings, x apitype.ModelSavings) {
	sum.Hours += x.Hours
	sum.HeldHours += x.HeldHours
	sum.StaticHours += x.StaticHours
	sum.DedicatedHours += x.DedicatedHours
	sum.Judged += x.Judged
	sum.Good += x.Good
}

// Report adds up the days from one date to another; an empty date is no bound. It returns nil if there are none.
func (h *History) Report(from, to string) (r *apitype.ModelReport) {
	h.Sample()
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, d := range h.ledger.Days {
		if from <= d.Day && d.Day <= cmp.Or(to, d.Day) {
			r = cmp.Or(r, &apitype.ModelReport{})
			r.Days = append(r.Days, d)
			add(&r.ModelSavings, d)
		}
	}
	if r != nil && r.Judged > 0 {
		r.GoodShare = new(float64(r.Good) / float64(r.Judged))
	}
	return r
}
