// Package storm plays whole histories of a pool from a seed, with every fault that the fake
// driver, a runner and a journal can make: crashes at any point, partitions, delayed,
// repeated and reordered answers, torn writes, clocks that jump, hosts and GPUs that come and
// go. After each step it checks every invariant, that replaying the journal gives the same
// state, that the same events give the same facts, and that nothing which was acknowledged
// is lost or done twice; at the end, with all faults healed, that everything comes to an end
// and nothing is left over. What fails is shrunk to the few steps that it takes.
//
// It drives the very Writer, engine and hands of a server, with the goroutines of its site
// played one at a time in an order that is drawn: the same seed gives the same history. A
// history of 150 steps costs about 30 ms, most of it for comparing whole states.
package storm

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/scenario"
)

// DefaultSteps is how many steps a history has unless told otherwise.
const DefaultSteps = 150

// keptFailures is how many histories are shrunk and described.
const keptFailures = 5

// Options say what is played. Zero values mean the defaults.
type Options struct {
	Seeds int    // histories; default 1000
	Seed  uint64 // of the first; the others follow
	Steps int    // of each history; default DefaultSteps
	Keep  string // folder for what failed: a log for each; "" = nowhere

	// Progress is told how many histories were played, of how many. May be nil.
	Progress func(done, total int)
}

// Result is what came of it. The same options give the same result, but for the time.
type Result struct {
	Seeds        int            `json:"seeds"`
	Seed         uint64         `json:"seed"`
	Steps        int            `json:"steps"`        // in all
	Facts        int            `json:"facts"`        // that were stored
	Acknowledged int            `json:"acknowledged"` // tasks
	Violations   int            `json:"violations"`   // histories in which something did not hold
	Lost         int            `json:"lost"`         // of those: an acknowledged task or cancellation
	Doubled      int            `json:"doubled"`      // of those: something done twice
	Faults       map[Fault]int  `json:"faults"`
	Happened     map[string]int `json:"happened"` // facts by kind
	Digest       string         `json:"digest"`   // of all facts of all histories, in order
	Failures     []Failure      `json:"failures,omitempty"`
	TookS        float64        `json:"took_s"`
}

// Failure is a history in which something did not hold.
type Failure struct {
	Seed   uint64 `json:"seed"`
	Kind   string `json:"kind"`
	What   string `json:"what"`
	Step   int    `json:"step"`   // at which it was found, of the whole history
	Shrunk int    `json:"shrunk"` // steps that it takes; 0 = it was not shrunk
	Log    string `json:"log,omitempty"`
	Again  string `json:"again"` // command that plays it again
}

// outcome is what is kept of one history.
type outcome struct {
	steps, facts, acked int
	faults              map[Fault]int
	kinds               map[string]int
	digest              uint64
	violation           // zero if there was none
}

// Run plays the histories, one on each core.
func Run(ctx context.Context, o Options) (*Result, error) {
	o.Seeds, o.Steps = cmp.Or(o.Seeds, 1000), cmp.Or(o.Steps, DefaultSteps)
	start := time.Now()
	outs, err := scenario.Run(ctx, o.Seeds, o.Progress, func(_ context.Context, i int) (outcome, error) {
		return play(planOf(o.Seed+uint64(i), o.Steps), nil), nil
	})
	if err != nil {
		return nil, err
	}
	r := o.sum(outs)
	for i := range r.Failures {
		if err := o.describe(&r.Failures[i]); err != nil {
			return nil, err
		}
	}
	r.TookS = time.Since(start).Seconds()
	return r, nil
}

// sum adds the outcomes up, in the order of their seeds.
func (o Options) sum(outs []outcome) *Result {
	r := &Result{Seeds: o.Seeds, Seed: o.Seed, Faults: map[Fault]int{}, Happened: map[string]int{}}
	digest := uint64(0)
	for i, x := range outs {
		r.Steps, r.Facts, r.Acknowledged = r.Steps+x.steps, r.Facts+x.facts, r.Acknowledged+x.acked
		for k, n := range x.faults { // order: sums
			r.Faults[k] += n
		}
		for k, n := range x.kinds { // order: sums
			r.Happened[k] += n
		}
		digest = digest*1_000_003 + x.digest
		if x.kind == "" {
			continue
		}
		r.Violations++
		switch x.kind {
		case "lost":
			r.Lost++
		case "doubled":
			r.Doubled++
		}
		if seed := o.Seed + uint64(i); len(r.Failures) < keptFailures {
			r.Failures = append(r.Failures, Failure{Seed: seed, Kind: x.kind, What: x.what, Step: x.steps,
				Again: fmt.Sprintf("gpupool lab storm --seeds 1 --seed %d --steps %d", seed, o.Steps)})
		}
	}
	r.Digest = fmt.Sprintf("%016x", digest)
	return r
}

// describe shrinks a history that failed and writes down what is left of it.
func (o Options) describe(f *Failure) error {
	p := planOf(f.Seed, o.Steps)
	p.steps = p.steps[:min(f.Step, len(p.steps))]
	if play(p, nil).kind != f.Kind {
		return nil // it takes more than its steps: that is told as it is
	}
	p = shrink(p, f.Kind)
	f.Shrunk = len(p.steps)
	var log strings.Builder
	fmt.Fprintf(&log, "%s: %s, shrunk to %d steps\n", f.Again, f.Kind, f.Shrunk)
	f.What = play(p, &log).what
	if o.Keep == "" {
		return nil
	}
	if err := os.MkdirAll(o.Keep, 0o755); err != nil { //nolint:gosec // for anyone to read
		return fmt.Errorf("--keep: %w", err)
	}
	f.Log = filepath.Join(o.Keep, fmt.Sprintf("storm-%d.log", f.Seed))
	if err := os.WriteFile(f.Log, []byte(log.String()), 0o644); err != nil { //nolint:gosec // for anyone to read
		return fmt.Errorf("--keep: %w", err)
	}
	return nil
}

// Page shows what came of a storm; wide, with the facts by kind too.
func (r *Result) Page(wide bool) htmlreport.Page {
	p := htmlreport.Page{Title: fmt.Sprintf("Histories %d to %d", r.Seed, r.Seed+uint64(r.Seeds)-1)}
	for _, f := range r.Failures {
		said := fmt.Sprintf("seed %d: %s: %s\n  found at step %d, shrunk to %d; again: %s", f.Seed, f.Kind, strings.ReplaceAll(f.What, "\n", "\n  "), f.Step, f.Shrunk, f.Again)
		if f.Log != "" {
			said += "\n  log " + f.Log
		}
		p.Intro = append(p.Intro, said)
	}
	if n := r.Violations - len(r.Failures); n > 0 {
		p.Intro = append(p.Intro, fmt.Sprintf("and %d more", n))
	}
	p.Sections = []htmlreport.Section{
		{Head: []string{"", "number"}, Rows: [][]string{{"histories", fmt.Sprint(r.Seeds)}, {"steps", fmt.Sprint(r.Steps)}, {"facts stored", fmt.Sprint(r.Facts)},
			{"violations", fmt.Sprint(r.Violations)}, {"tasks acknowledged", fmt.Sprint(r.Acknowledged)}, {"lost", fmt.Sprint(r.Lost)}, {"doubled", fmt.Sprint(r.Doubled)}}},
		{Head: []string{"fault", "times"}, Rows: counts(r.Faults)},
	}
	if wide {
		p.Sections = append(p.Sections, htmlreport.Section{Head: []string{"fact", "times"}, Rows: counts(r.Happened)})
	}
	last := &p.Sections[len(p.Sections)-1]
	last.After = []string{fmt.Sprintf("digest %s, %.1f s", r.Digest, r.TookS)}
	return p
}

// counts are the rows of what was counted, by name.
func counts[K ~string](m map[K]int) (rows [][]string) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		rows = append(rows, []string{strings.ReplaceAll(string(k), "_", " "), fmt.Sprint(m[k])})
	}
	return rows
}
