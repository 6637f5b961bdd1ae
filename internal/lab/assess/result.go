package assess

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// Result is an assessment of a site.
type Result struct {
	Source    string    `json:"source"`
	From      time.Time `json:"from"`
	To        time.Time `json:"to"`
	Step      string    `json:"step"`
	IdleBelow float64   `json:"idle_below"` // share of the GPU
	IdleFor   string    `json:"idle_for"`
	Metrics   []string  `json:"metrics"`
	Holders   bool      `json:"holders_known"` // the data names pods or jobs

	GPUs       int         `json:"gpus"`
	Hosts      int         `json:"hosts"`
	Models     []Model     `json:"models"`
	Hours      Hours       `json:"gpu_hours"`
	IdleSpans  []IdleSpan  `json:"idle_by_length"`
	Use        *Quantiles  `json:"use_while_held,omitempty"`    // nil = not known
	Memory     *Quantiles  `json:"memory_while_held,omitempty"` // nil = not known
	Namespaces []Namespace `json:"namespaces"`
	Longest    []Holder    `json:"longest_idle"`
	Means      []Strategy  `json:"means"`
	Parking    *Parking    `json:"parking,omitempty"` // nil if nothing is parked
	Money      *Money      `json:"money,omitempty"`
	Notes      []string    `json:"notes"`

	record *record
	held   []int32 // allocated GPUs by step
}

// Model is the GPUs of one model.
type Model struct {
	Name     string `json:"name"`
	GPUs     int    `json:"gpus"`
	PerHost  int    `json:"gpus_per_host"`
	MIG      bool   `json:"mig"` // known to support MIG
	Profiled int    `json:"gpus_with_profiling_metrics"`
}

// Hours breaks down the period's GPU hours by state.
type Hours struct {
	All     float64 `json:"all"`
	NoData  float64 `json:"no_data"`
	Free    float64 `json:"unallocated"`
	Stray   float64 `json:"used_without_holder"`
	Held    float64 `json:"allocated"`
	Idle    float64 `json:"allocated_idle"`
	Busy    float64 `json:"allocated_in_use"`
	Unknown float64 `json:"allocated_use_unknown"`
}

// IdleSpan is one bucket of a histogram of idle periods by length.
type IdleSpan struct {
	Least string  `json:"at_least"`
	Hours float64 `json:"gpu_hours"`
	Spans int     `json:"spans"`
	least time.Duration
}

// Quantiles summarises the distribution of a fraction from 0 to 1.
type Quantiles struct {
	Mean float64 `json:"mean"`
	P50  float64 `json:"p50"`
	P90  float64 `json:"p90"`
	P95  float64 `json:"p95"`
	P99  float64 `json:"p99"`
}

// Namespace holds the GPU hours of one namespace's pods.
type Namespace struct {
	Name    string  `json:"name"`
	Held    float64 `json:"allocated_gpu_hours"`
	Idle    float64 `json:"idle_gpu_hours"`
	Unknown float64 `json:"use_unknown_gpu_hours"`
	Longest string  `json:"longest_idle"`
	longest int
}

// Holder describes a pod's longest idle period.
type Holder struct {
	Namespace string    `json:"namespace"`
	Pod       string    `json:"pod"`
	GPUs      int       `json:"gpus"`
	Since     time.Time `json:"idle_since"`
	For       string    `json:"idle_for"`
	MemoryMiB int64     `json:"memory_mib"` // peak on one GPU; -1 = unknown
	steps     int
}

// Strategy is the capacity required with one saving technique and all earlier ones.
type Strategy struct {
	Name     string `json:"name"`
	What     string `json:"what"`
	Soon     Needed `json:"soon"`     // with eagerIdleTimeout
	Cautious Needed `json:"cautious"` // with Options.IdleAfter
}

// Needed is a required capacity.
type Needed struct {
	GPUs int `json:"gpus"`
	Pods int `json:"pods"` // pods that the strategy affects

	// Programs written for the first release read these. A replay finds one figure, so P99 and Most both
	// repeat GPUs. Mean is the number held on average.
	P99  int     `json:"p99"`
	Most int     `json:"most"`
	Mean float64 `json:"mean"`

	parks, wakes int
	resuming     time.Duration
}

// Parking summarises the replay with parking but no slices.
type Parking struct {
	GPUs  int    `json:"gpus"`
	Parks int    `json:"parks"`
	Wakes int    `json:"wakes"`
	Wait  string `json:"mean_resume"`
}

// Money is the cost of idle GPUs.
type Money struct {
	Price    float64    `json:"price_per_gpu_hour"`
	Currency string     `json:"currency"`
	Idle     float64    `json:"idle"`        // allocated but idle, over the period
	Free     float64    `json:"unallocated"` // over the period
	Monthly  [2]float64 `json:"fewer_gpus_per_month"`
}

// idleSpanBuckets are the lower bounds of Result.IdleSpans.
var idleSpanBuckets = []time.Duration{0, 5 * time.Minute, 30 * time.Minute, 2 * time.Hour, 8 * time.Hour}

// analyse computes the result from a complete record.
func analyse(ctx context.Context, r *record, o Options, source string, metrics []string, note string) (*Result, error) {
	x := &Result{
		Source:    source,
		From:      r.from.UTC(),
		To:        r.at(r.n).UTC(),
		Step:      formatDuration(r.step),
		IdleBelow: o.IdleBelow,
		IdleFor:   formatDuration(max(o.IdleFor, r.step)),
		Metrics:   metrics,
		record:    r,
		GPUs:      len(r.boards),
		Notes:     []string{},
	}
	if note != "" {
		x.Notes = append(x.Notes, note)
	}
	x.Holders = r.finalize()
	r.dropShortIdleSpans(r.steps(o.IdleFor))
	pools := r.pools()
	x.Use = quantiles(r.held.use)
	x.Memory = quantiles(r.held.memory)
	x.addHours()
	x.addModels(pools)
	x.addHolders()
	if err := x.addRequiredGPUs(ctx, pools, o); err != nil {
		return nil, err
	}
	if o.Price > 0 {
		x.addCosts(o)
	}
	x.addNotes(pools, o)
	return x, nil
}

func quantiles(bins [101]uint32) *Quantiles {
	sum, all := 0.0, 0.0
	for i, n := range bins {
		sum += float64(i) * float64(n)
		all += float64(n)
	}
	if all == 0 {
		return nil
	}
	at := func(q float64) float64 { return quantile(bins[:], q) / 100 }
	return &Quantiles{sum / all / 100, at(0.5), at(0.9), at(0.95), at(0.99)}
}

// weight returns a device's fraction of its GPU's compute. An unknown MIG profile counts as 1/7.
func (r *record) weight(d *device) float64 {
	b := r.boards[d.board]
	if d.instance == "" {
		return 1
	}
	if b.kind != nil {
		if p, ok := b.kind.Profile(d.profile); ok {
			return float64(p.Compute) / float64(b.kind.Slices)
		}
	}
	return 1.0 / 7
}

// addHours sets Hours, IdleSpans and Hosts.
func (x *Result) addHours() {
	r := x.record
	x.IdleSpans = make([]IdleSpan, len(idleSpanBuckets))
	for i, least := range idleSpanBuckets {
		x.IdleSpans[i] = IdleSpan{Least: formatDuration(max(least, r.step)), least: least}
	}
	hosts := map[string]bool{}
	for _, b := range r.boards {
		hosts[b.host] = true
	}
	delete(hosts, "")
	x.Hosts = len(hosts)
	known, all := 0.0, &x.Hours
	byState := [...]*float64{
		free:            &all.Free,
		freeUnmeasured:  &all.Free,
		usedUnallocated: &all.Stray,
		heldUnmeasured:  &all.Unknown,
		busy:            &all.Busy,
		idle:            &all.Idle,
	}
	for _, d := range r.devices {
		w := r.weight(d)
		for _, s := range d.spans {
			h := w * r.hours(s.steps())
			known += h
			*byState[s.state] += h
			if s.state == idle {
				x.addIdleSpan(r.time(s.steps()), h)
			}
		}
	}
	x.Hours.Held = x.Hours.Idle + x.Hours.Busy + x.Hours.Unknown
	x.Hours.All = r.hours(r.n * len(r.boards))
	x.Hours.NoData = max(0, x.Hours.All-known)
}

func (x *Result) addIdleSpan(long time.Duration, hours float64) {
	for i, s := range slices.Backward(x.IdleSpans) {
		if long >= s.least {
			x.IdleSpans[i].Hours += hours
			x.IdleSpans[i].Spans++
			return
		}
	}
}

func (x *Result) addModels(pools []*pool) {
	for _, p := range pools {
		profiled := map[int]bool{}
		for _, d := range x.record.devices {
			if d.profiledSteps > 0 && x.record.boards[d.board].pool == p {
				profiled[d.board] = true
			}
		}
		x.Models = append(x.Models, Model{Name: p.name, GPUs: p.boards, PerHost: p.gpusPerHost, MIG: p.mig(), Profiled: len(profiled)})
	}
	slices.SortFunc(x.Models, func(a, b Model) int { return cmp.Or(cmp.Compare(b.GPUs, a.GPUs), cmp.Compare(a.Name, b.Name)) })
}

// monthHours is a twelfth of a year of 365.25 days.
const monthHours = 365.25 * 24 / 12

// Needed returns the range of GPUs required with all strategies.
func (x *Result) Needed() (least, most int) {
	last := x.Means[len(x.Means)-1]
	return min(last.Soon.GPUs, last.Cautious.GPUs), max(last.Soon.GPUs, last.Cautious.GPUs)
}

func (x *Result) addCosts(o Options) {
	least, most := x.Needed()
	x.Money = &Money{Price: o.Price, Currency: o.Currency, Idle: x.Hours.Idle * o.Price, Free: x.Hours.Free * o.Price,
		Monthly: [2]float64{float64(x.GPUs-most) * monthHours * o.Price, float64(x.GPUs-least) * monthHours * o.Price}}
}
