package sim

import (
	"context"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/scenario"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// Comparison is the result of replaying one trace with static and with pooled allocation on the same cluster.
// With static allocation, a task holds whole GPUs until it ends. Pooled allocation (work.Dynamic) also grants fractions
// of a GPU, and lends idle GPUs to other tasks.
type Comparison struct {
	Trace         string       `json:"trace"`
	Synthetic     string       `json:"synthetic,omitempty"` // describes the generated parts of the trace
	Seed          uint64       `json:"seed"`
	Cluster       string       `json:"cluster"`
	VirtualS      float64      `json:"virtual_s"`       // the longer of the two runs
	WallS         float64      `json:"wall_s"`          // both runs together
	DecisionsPerS float64      `json:"decisions_per_s"` // over both runs, by wall time
	Static        PolicyResult `json:"static"`
	Pooled        PolicyResult `json:"pooled"`
	Savings       Savings      `json:"saved"` // from the pooled run's usage accounting
	Notes         []string     `json:"notes,omitempty"`

	static, pooled *Outcome
}

// Compare replays the trace in both modes.
func Compare(ctx context.Context, s Setup, cluster string) (*Comparison, error) {
	began := time.Now()
	counter := scenario.NewCounter(2*len(s.Trace.Tasks), s.Progress)
	s.Progress = counter.Part()
	static, err := Run(ctx, s, work.Static)
	if err != nil {
		return nil, err
	}
	s.Progress = counter.Part()
	pooled, err := Run(ctx, s, work.Dynamic)
	if err != nil {
		return nil, err
	}
	c := &Comparison{
		Trace:     s.Trace.Name,
		Synthetic: s.Trace.Synthetic,
		Seed:      s.Seed,
		Cluster:   cluster,
		VirtualS:  max(static.SimulatedTime, pooled.SimulatedTime).Seconds(),
		WallS:     time.Since(began).Seconds(),
		Static:    static.PolicyResult,
		Pooled:    pooled.PolicyResult,
		Savings:   pooled.Savings,
		Notes:     notes(s),
		static:    static,
		pooled:    pooled,
	}
	c.DecisionsPerS = float64(static.Decisions+pooled.Decisions) / c.WallS
	return c, nil
}

// notes returns the caveats to print with a result.
func notes(s Setup) (out []string) {
	clusterModels := modelNames(s.Hosts)
	if slices.ContainsFunc(s.Trace.Tasks, func(t workload.Task) bool { return len(t.Models) > 0 && !slices.Contains(clusterModels, t.Models[0]) }) {
		out = append(out, "requests for GPU models that the cluster lacks were allowed on any model")
	}
	for _, x := range s.Trace.Skipped {
		out = append(out, x.String())
	}
	return out
}
