// Package storm is a deterministic fault simulation. From a seed it generates a history of client requests and
// faults: crashes, partitions, delayed, duplicated and reordered messages, torn writes, clock jumps, and host and
// GPU failures. It checks the engine's invariants, journal replay, determinism, and that no acknowledged request
// is lost or duplicated. Finally it heals all faults and checks that all work ends without leaks. Failing
// histories are shrunk.
//
// It drives the production writer, engine and command executor from one goroutine, in a seeded order. A history of
// 150 steps takes about 30 ms, mostly for comparing states.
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

// DefaultSteps is the default length of a history.
const DefaultSteps = 150

// keptFailures is how many histories are shrunk and described.
const keptFailures = 5

// Options configures Run. Zero values select the defaults.
type Options struct {
	Seeds  int    // histories; default 1000
	Seed   uint64 // the first of consecutive seeds
	Steps  int    // of each history; default DefaultSteps
	LogDir string // directory for the logs of failures; "" = none

	// Progress, if not nil, receives the numbers of finished and total histories.
	Progress func(done, total int)
}

// Result summarises a run. All fields but TookS are deterministic.
type Result struct {
	Seeds        int            `json:"seeds"`
	Seed         uint64         `json:"seed"`
	Steps        int            `json:"steps"`        // total
	Facts        int            `json:"facts"`        // journal records written, in total
	Acknowledged int            `json:"acknowledged"` // tasks
	Violations   int            `json:"violations"`   // failed histories
	Lost         int            `json:"lost"`         // violations that lost an acknowledged task or cancellation
	Doubled      int            `json:"doubled"`      // violations that did something twice
	Faults       map[Fault]int  `json:"faults"`
	FactsByKind  map[string]int `json:"happened"` // facts by kind
	Digest       string         `json:"digest"`   // of all facts of all histories, in order
	Failures     []Failure      `json:"failures,omitempty"`
	TookS        float64        `json:"took_s"`
}

// Failure describes a history that failed a check.
type Failure struct {
	Seed         uint64 `json:"seed"`
	Kind         string `json:"kind"`
	Message      string `json:"what"`
	Step         int    `json:"step"`   // the failing step, before shrinking
	Shrunk       int    `json:"shrunk"` // steps after shrinking; 0 = not shrunk
	Log          string `json:"log,omitempty"`
	ReproCommand string `json:"again"` // the command that reproduces it
}

// outcome is the result of one history.
type outcome struct {
	steps, facts, acked int
	faults              map[Fault]int
	factsByKind         map[string]int
	digest              uint64
	violation           // zero if there was none
}

// Run simulates the histories in parallel.
func Run(ctx context.Context, o Options) (*Result, error) {
	o.Seeds = cmp.Or(o.Seeds, 1000)
	o.Steps = cmp.Or(o.Steps, DefaultSteps)
	start := time.Now()
	outs, err := scenario.Run(ctx, o.Seeds, o.Progress, func(_ context.Context, i int) (outcome, error) {
		return simulate(planOf(o.Seed+uint64(i), o.Steps), nil), nil
	})
	if err != nil {
		return nil, err
	}
	r := o.sum(outs)
	for i := range r.Failures {
		if err := o.shrinkAndLog(&r.Failures[i]); err != nil {
			return nil, err
		}
	}
	r.TookS = time.Since(start).Seconds()
	return r, nil
}

// sum adds the outcomes up, in the order of their seeds.
func (o Options) sum(outs []outcome) *Result {
	r := &Result{Seeds: o.Seeds, Seed: o.Seed, Faults: map[Fault]int{}, FactsByKind: map[string]int{}}
	digest := uint64(0)
	for i, x := range outs {
		r.Steps += x.steps
		r.Facts += x.facts
		r.Acknowledged += x.acked
		for k, n := range x.faults { // map order is irrelevant: the counts are summed
			r.Faults[k] += n
		}
		for k, n := range x.factsByKind { // map order is irrelevant: the counts are summed
			r.FactsByKind[k] += n
		}
		digest = digest*1_000_003 + x.digest
		if x.kind == "" { // The history had no violation.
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
			r.Failures = append(r.Failures, Failure{
				Seed:         seed,
				Kind:         x.kind,
				Message:      x.message,
				Step:         x.steps,
				ReproCommand: fmt.Sprintf("gpupool lab storm --seeds 1 --seed %d --steps %d", seed, o.Steps),
			})
		}
	}
	r.Digest = fmt.Sprintf("%016x", digest)
	return r
}

// shrinkAndLog shrinks a failed history and writes its log.
func (o Options) shrinkAndLog(f *Failure) error {
	p := planOf(f.Seed, o.Steps)
	p.steps = p.steps[:min(f.Step, len(p.steps))]
	if simulate(p, nil).kind != f.Kind {
		return nil // The truncated plan does not reproduce it, so report it unshrunk.
	}
	p = shrink(p, f.Kind)
	f.Shrunk = len(p.steps)
	var log strings.Builder
	fmt.Fprintf(&log, "%s: %s, shrunk to %d steps\n", f.ReproCommand, f.Kind, f.Shrunk)
	f.Message = simulate(p, &log).message
	if o.LogDir == "" {
		return nil
	}
	if err := os.MkdirAll(o.LogDir, 0o755); err != nil { //nolint:gosec // the logs are not secret
		return fmt.Errorf("--keep: %w", err)
	}
	f.Log = filepath.Join(o.LogDir, fmt.Sprintf("storm-%d.log", f.Seed))
	if err := os.WriteFile(f.Log, []byte(log.String()), 0o644); err != nil { //nolint:gosec // the logs are not secret
		return fmt.Errorf("--keep: %w", err)
	}
	return nil
}

// Page renders the result. If wide is set, it includes the facts by kind.
func (r *Result) Page(wide bool) htmlreport.Page {
	p := htmlreport.Page{Title: fmt.Sprintf("Histories %d to %d", r.Seed, r.Seed+uint64(r.Seeds)-1)}
	for _, f := range r.Failures {
		text := fmt.Sprintf("seed %d: %s: %s\n  found at step %d, shrunk to %d; again: %s",
			f.Seed, f.Kind, strings.ReplaceAll(f.Message, "\n", "\n  "), f.Step, f.Shrunk, f.ReproCommand)
		if f.Log != "" {
			text += "\n  log " + f.Log
		}
		p.Intro = append(p.Intro, text)
	}
	if n := r.Violations - len(r.Failures); n > 0 {
		p.Intro = append(p.Intro, fmt.Sprintf("and %d more", n))
	}
	p.Sections = []htmlreport.Section{
		{
			Head: []string{"", "number"},
			Rows: [][]string{{"histories", fmt.Sprint(r.Seeds)}, {"steps", fmt.Sprint(r.Steps)}, {"facts stored", fmt.Sprint(r.Facts)},
				{"violations", fmt.Sprint(r.Violations)}, {"tasks acknowledged", fmt.Sprint(r.Acknowledged)}, {"lost", fmt.Sprint(r.Lost)}, {"doubled", fmt.Sprint(r.Doubled)}},
		},
		{Head: []string{"fault", "times"}, Rows: counts(r.Faults)},
	}
	if wide {
		p.Add(htmlreport.Section{Head: []string{"fact", "times"}, Rows: counts(r.FactsByKind)})
	}
	last := &p.Sections[len(p.Sections)-1]
	last.Conclusions = []string{fmt.Sprintf("digest %s, %.1f s", r.Digest, r.TookS)}
	return p
}

// counts returns one table row per key, sorted.
func counts[K ~string](m map[K]int) (rows [][]string) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		rows = append(rows, []string{strings.ReplaceAll(string(k), "_", " "), fmt.Sprint(m[k])})
	}
	return rows
}
