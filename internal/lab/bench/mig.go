package bench

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/scenario"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// This file benchmarks rules for placing MIG instances. Sizes are in memory units, which NVIDIA calls memory slices:
// an H100 has eight, and a 3g.40gb instance takes four.

// MIGOptions configures MIG. Zero values select the defaults.
type MIGOptions struct {
	GPUs     int       // in hosts of 8; 0 = 64
	Loads    []float64 // offered load as a fraction of all memory units; nil = 0.70, 0.85, 0.95, 1.05
	Seeds    int       // streams per load; 0 = 5
	Requests int       // per stream, after the warm-up; 0 = 150,000, enough to separate the rules at load 0.70
	Mix      string    // "balanced", "small-heavy" or "large-heavy"; "" = balanced
	Model    string    // a board with seven compute slices; "" = H100-80GB

	// Progress, if not nil, receives the numbers of finished and total runs. A run is one rule on one stream.
	Progress func(done, total int)
}

// MIGResult is the result of MIG.
type MIGResult struct {
	Model    string    `json:"model"`
	GPUs     int       `json:"gpus"`
	Mix      string    `json:"mix"`
	Seeds    int       `json:"seeds"`
	Requests int       `json:"requests"` // per seed and load, after the warm-up
	Rules    []string  `json:"rules"`    // in the order to show them
	Loads    []MIGLoad `json:"loads"`
	Notes    []string  `json:"notes"`
	WallS    float64   `json:"wall_s"`
}

// MIGLoad is the outcome at one load, by rule. Shares are between 0 and 1 and are
// means over the seeds.
type MIGLoad struct {
	Load            float64            `json:"load"`
	Refused         map[string]float64 `json:"refused"`          // share of the requests
	RefusedSD       map[string]float64 `json:"refused_sd"`       // standard deviation of that between seeds; 0 with one seed
	RefusedWeighted map[string]float64 `json:"refused_weighted"` // share of the requested memory units
}

// The rules that MIG compares, in the order of MIGResult.Rules.
const (
	migGpupool  = "gpupool"
	migLowest   = "lowest-start"        // InstaSlice: the first GPU that fits, at its lowest legal position
	migBinpack  = "fixed-order-binpack" // HAMi from v2.10, preferring the fullest GPU
	migTemplate = "template-locked"     // Volcano: a GPU's first instance fixes its layout until it is empty
	migSpread   = "spread"              // HAMi from v2.10, preferring the emptiest GPU
)

// migWarmUp is the uncounted start of a stream, in mean run times. It lets the empty cluster reach steady state.
const migWarmUp = 10

// MIG measures each placement rule's rejection rate for MIG requests in a loss system: arrivals are Poisson, run
// times are exponential, and a request that does not fit is dropped. Nothing queues or migrates. All rules get the
// same streams. Each request costs a scan of all GPUs for a baseline, and one placement.Find for gpupool.
func MIG(ctx context.Context, o MIGOptions) (*MIGResult, error) {
	began := time.Now()
	o = o.withDefaults()
	w, err := o.workload()
	if err != nil {
		return nil, err
	}
	out := &MIGResult{Model: o.Model, GPUs: o.GPUs, Mix: o.Mix, Seeds: o.Seeds, Requests: o.Requests, Notes: w.notes()}
	rules := w.rules()
	for _, r := range rules {
		out.Rules = append(out.Rules, r.name)
	}
	counter := scenario.NewCounter(len(o.Loads)*o.Seeds*len(rules), o.Progress)
	for _, load := range o.Loads {
		var bySeed [][]migCount
		for seed := range o.Seeds { // one at a time, because a stream can take hundreds of megabytes
			stream := w.stream(uint64(seed), load, o.GPUs, o.Requests)
			counts, err := scenario.Run(ctx, len(rules), counter.Part(), func(ctx context.Context, i int) (migCount, error) {
				return stream.run(ctx, rules[i].make(o.GPUs))
			})
			if err != nil {
				return nil, err
			}
			bySeed = append(bySeed, counts)
		}
		out.Loads = append(out.Loads, migLoad(load, out.Rules, bySeed))
	}
	out.WallS = time.Since(began).Seconds()
	return out, nil
}

// Page renders the rejection rates. If wide is set, it adds deviations and size-weighted rates.
func (r *MIGResult) Page(wide bool) htmlreport.Page {
	s := htmlreport.Section{
		Head:        append([]string{"load"}, r.Rules...),
		Conclusions: []string{"percent of the requests refused; fewer is better"},
	}
	if wide {
		s.Conclusions[0] += "; ± the standard deviation between seeds; in brackets, weighted by requested memory"
	}
	for _, l := range r.Loads {
		row := []string{fmt.Sprintf("%g", l.Load)}
		for _, rule := range r.Rules {
			cell := fmt.Sprintf("%.2f", 100*l.Refused[rule])
			if wide {
				cell += fmt.Sprintf(" ± %.2f (%.2f)", 100*l.RefusedSD[rule], 100*l.RefusedWeighted[rule])
			}
			row = append(row, cell)
		}
		s.AddTextRow(row...)
	}
	return htmlreport.Page{
		Title: fmt.Sprintf("Refused MIG slices on %d × %s, %d streams of %d requests for each load",
			r.GPUs, r.Model, r.Seeds, r.Requests),
		Sections: []htmlreport.Section{s},
		Notes:    r.Notes,
	}
}

func (o MIGOptions) withDefaults() MIGOptions {
	o.GPUs = cmp.Or(o.GPUs, 64)
	o.Seeds = cmp.Or(o.Seeds, 5)
	o.Requests = cmp.Or(o.Requests, 150_000)
	o.Mix = cmp.Or(o.Mix, "balanced")
	o.Model = cmp.Or(o.Model, "H100-80GB")
	if len(o.Loads) == 0 {
		o.Loads = []float64{0.70, 0.85, 0.95, 1.05}
	}
	return o
}

// workload validates the options and returns the workload that they describe.
func (o MIGOptions) workload() (*migWorkload, error) {
	for _, x := range []struct {
		name         string
		value, limit int
	}{{"GPUs", o.GPUs, 4096}, {"seeds", o.Seeds, 1000}, {"requests", o.Requests, 10_000_000}} {
		if x.value < 1 || x.value > x.limit {
			return nil, optionErrorf("%d %s is out of range: expected 1 to %d", x.value, x.name, x.limit)
		}
	}
	for _, l := range o.Loads {
		if !(l > 0 && l <= 10) { // The negation also rejects NaN.
			return nil, optionErrorf("load %g is out of range: expected above 0 and up to 10, where 1 is the memory of all GPUs", l)
		}
	}
	var names []string
	for _, mix := range migMixes() {
		names = append(names, mix.name)
		if mix.name == o.Mix {
			return mix.workloadOn(o.Model)
		}
	}
	return nil, optionErrorf("mix %q is not known: expected %s", o.Mix, strings.Join(names, ", "))
}

// workloadOn resolves the mix's profiles on a GPU model.
func (m migMix) workloadOn(key string) (*migWorkload, error) {
	var supported []string
	for _, model := range gpu.Builtin() {
		profiles := m.profileIndices(model)
		if profiles == nil {
			continue
		}
		supported = append(supported, model.Key)
		if model.Key == key {
			return &migWorkload{geo: gpu.NewGeometry(model), mix: m, profiles: profiles}, nil
		}
	}
	return nil, optionErrorf("model %q has no slices of 1g, 2g, 3g, 4g and 7g, or is not known: expected one of %s",
		key, strings.Join(supported, ", "))
}

// migMix is the frequency of each profile, in percent.
type migMix struct {
	name    string
	weights [5]int // 1g, 2g, 3g, 4g, 7g
}

// migMixes returns the known mixes. None includes the 1g profile with double memory (such as 1g.20gb), because the 19
// NVIDIA layouts that the template rule uses do not contain it.
func migMixes() []migMix {
	return []migMix{
		{"balanced", [5]int{30, 25, 20, 15, 10}},    // 3.00 memory units per request on average
		{"small-heavy", [5]int{55, 25, 10, 7, 3}},   // 1.97
		{"large-heavy", [5]int{10, 15, 25, 25, 25}}, // 4.40
	}
}

// profileIndices finds the mix's profiles on a model by size, because names differ between boards. It returns nil if
// one is missing.
func (m migMix) profileIndices(model gpu.Model) (profiles []int) {
	for _, size := range [5][2]int{{1, 1}, {2, 2}, {3, 4}, {4, 4}, {7, 8}} { // compute slices, memory units
		i := slices.IndexFunc(model.Profiles, func(p gpu.Profile) bool {
			return p.Variant == "" && p.ComputeSlices == size[0] && p.MemoryUnits == size[1]
		})
		if i < 0 {
			return nil
		}
		profiles = append(profiles, i)
	}
	return profiles
}

// migWorkload is a request mix on one GPU model.
type migWorkload struct {
	geo      *gpu.Geometry
	mix      migMix
	profiles []int // indices of the model's profiles, in the order of mix.weights
}

// notes returns the method and caveats to print with the result.
func (m *migWorkload) notes() (parts []string) {
	for i, k := range m.profiles {
		parts = append(parts, fmt.Sprintf("%s %d %%", m.geo.Model.Profiles[k].Name, m.mix.weights[i]))
	}
	return []string{
		"mix " + m.mix.name + ": " + strings.Join(parts, ", "),
		"a loss system: Poisson arrivals, exponential run times, and a request that does not fit immediately is rejected. " +
			"There is no queue or migration, unlike in a real pool",
		"load is requested memory units times run time, as a share of all memory units; slices of one unit cannot use the last of the 8",
		"all rules get the same streams, so differences between rules are more significant than the deviation between seeds suggests",
		"gpupool uses the production placement code, which learns the demand as requests arrive; " +
			"the other policies are reimplemented from their projects' descriptions, without node scoring or locking",
	}
}

// migRequest is a request for one MIG instance. Its times are in units of the mean run time.
type migRequest struct {
	at, duration float64
	profile      int  // index in the model's profiles
	units        int  // memory units that it takes
	counted      bool // it comes after the warm-up
}

// migStream is a sequence of requests in arrival order.
type migStream []migRequest

// stream draws the requests of one seed. Streams of one seed have the same sizes and
// run times at every load.
func (m *migWorkload) stream(seed uint64, load float64, gpus, requests int) migStream {
	totalWeight := stats.Sum(m.mix.weights[:])
	weightedUnits := 0
	for i, w := range m.mix.weights {
		weightedUnits += w * m.geo.Model.Profiles[m.profiles[i]].MemoryUnits
	}
	// The arrivals per mean run time are the memory units to keep busy, divided by the mean size of a request.
	rate := load * float64(gpus*m.geo.Model.MemoryUnits) * float64(totalWeight) / float64(weightedUnits)
	warm := int(math.Ceil(migWarmUp * rate))
	r := stats.NewRand(seed, 0x6d6967)
	out := make(migStream, 0, warm+requests)
	at := 0.0
	for i := range warm + requests {
		at += r.ExpFloat64() / rate
		profile := m.profiles[stats.Bucket(m.mix.weights[:], r.IntN(totalWeight))]
		out = append(out, migRequest{
			at:       at,
			duration: r.ExpFloat64(),
			profile:  profile,
			units:    m.geo.Model.Profiles[profile].MemoryUnits,
			counted:  i >= warm,
		})
	}
	return out
}

// migCount holds a run's totals after the warm-up, in requests and in memory units.
type migCount struct{ requested, refused, requestedUnits, refusedUnits int }

// migEnd is the scheduled release of request n's instance.
type migEnd struct {
	at       float64
	n        int
	position migPosition
}

// run sends a stream through a rule.
func (s migStream) run(ctx context.Context, p migPlacer) (migCount, error) {
	var c migCount
	var ends []migEnd // latest first
	for n := range s {
		if n%4096 == 0 && ctx.Err() != nil {
			return c, ctx.Err()
		}
		q := &s[n]
		for len(ends) > 0 && ends[len(ends)-1].at <= q.at {
			e := ends[len(ends)-1]
			ends = ends[:len(ends)-1]
			p.free(e.n, s[e.n].profile, e.position)
		}
		position, ok := p.take(n, q.profile)
		if ok {
			e := migEnd{q.at + q.duration, n, position}
			i, _ := slices.BinarySearchFunc(ends, e, func(a, b migEnd) int { return cmp.Compare(b.at, a.at) })
			ends = slices.Insert(ends, i, e)
		}
		if !q.counted {
			continue
		}
		c.requested++
		c.requestedUnits += q.units
		if !ok {
			c.refused++
			c.refusedUnits += q.units
		}
	}
	return c, nil
}

// migLoad averages each rule's rejection rates over the seeds.
func migLoad(load float64, rules []string, bySeed [][]migCount) MIGLoad {
	out := MIGLoad{Load: load, Refused: map[string]float64{}, RefusedSD: map[string]float64{}, RefusedWeighted: map[string]float64{}}
	for i, rule := range rules {
		var refused, weighted []float64
		for _, counts := range bySeed {
			refused = append(refused, float64(counts[i].refused)/float64(counts[i].requested))
			weighted = append(weighted, float64(counts[i].refusedUnits)/float64(counts[i].requestedUnits))
		}
		out.Refused[rule], out.RefusedSD[rule] = stats.MeanSD(refused)
		out.RefusedWeighted[rule] = stats.Mean(weighted)
	}
	return out
}
