package bench

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// The server's defaults, which bound how long a guaranteed quota takes to reclaim.
const (
	fairMinRuntime         = 10 * time.Minute
	fairGrace              = 10 * time.Second
	fairPreemptionsPerHour = 60
)

// Fairness compares each tenant's waits on a private cluster with its waits when those clusters are pooled, and each
// tenant is guaranteed the GPUs that it brought. Times are in seconds.
type Fairness struct {
	GPUs        int              `json:"gpus"`
	AllowedS    float64          `json:"allowed_s"` // the amount by which a pooled p99 may exceed the private one
	Preemptions int              `json:"preemptions"`
	Tenants     []TenantFairness `json:"tenants"`
}

// TenantFairness is one tenant's row of Fairness.
type TenantFairness struct {
	Name       string  `json:"name"`
	GPUs       int     `json:"gpus"`
	Tasks      int     `json:"tasks"`
	PrivateP99 float64 `json:"private_wait_p99_s"`
	PooledP99  float64 `json:"pooled_wait_p99_s"`
	Met        bool    `json:"met"`
}

// fairness sizes a private cluster for each tenant at the run's target load, and compares them with their union. It
// returns nil for a trace with one tenant.
func (p *queuePlan) fairness(ctx context.Context) (*Fairness, error) {
	byTenant := map[string][]workload.Task{}
	for _, t := range p.trace.Tasks {
		name := cmp.Or(t.Tenant, "default")
		byTenant[name] = append(byTenant[name], t)
	}
	if len(byTenant) < 2 {
		return nil, nil
	}
	out := &Fairness{AllowedS: (fairMinRuntime + fairGrace).Seconds()}
	guarantees := map[string]int{}
	span := p.trace.Span().Seconds()
	for _, name := range slices.Sorted(maps.Keys(byTenant)) {
		tenantTrace := *p.trace
		tenantTrace.Tasks = byTenant[name]
		hosts, _, err := hostsFor(&tenantTrace, span, p.run.TargetLoad)
		if err != nil {
			return nil, err
		}
		private, err := sim.Run(ctx, sim.Setup{Trace: &tenantTrace, Hosts: hosts, CountLostWorkAsWait: true}, work.Dynamic)
		if err != nil {
			return nil, err
		}
		guarantees[name] = private.GPUs
		out.GPUs += private.GPUs
		out.Tenants = append(out.Tenants, TenantFairness{
			Name:       name,
			GPUs:       private.GPUs,
			Tasks:      len(tenantTrace.Tasks),
			PrivateP99: private.WaitP99,
		})
	}
	hosts, err := sim.ParseHosts(fmt.Sprintf("%dx%s", out.GPUs/queueHostGPUs, queueHostType))
	if err != nil {
		return nil, err
	}
	pool := work.Pool{Name: "all", MinRuntime: fairMinRuntime, PreemptPerHour: fairPreemptionsPerHour}
	pooled, err := sim.Run(ctx, sim.Setup{
		Trace:               p.trace,
		Hosts:               hosts,
		Pools:               []work.Pool{pool},
		Guarantees:          guarantees,
		CountLostWorkAsWait: true,
	}, work.Dynamic)
	if err != nil {
		return nil, err
	}
	if pooled.Finished != len(p.trace.Tasks) {
		return nil, fmt.Errorf("%s with guarantees: %d of %d tasks finished, so the waits cannot be compared",
			p.run.Trace, pooled.Finished, len(p.trace.Tasks))
	}
	out.Preemptions = pooled.Preemptions
	for i := range out.Tenants {
		t := &out.Tenants[i]
		t.PooledP99 = pooled.TenantWaitP99(t.Name)
		t.Met = t.PooledP99 <= t.PrivateP99+out.AllowedS
	}
	return out, nil
}

func (f *Fairness) section(run *QueueRun) htmlreport.Section {
	s := htmlreport.Section{Title: fmt.Sprintf("%s at demand %g, by tenant: %d GPUs apart or pooled with guarantees (%d preemptions)",
		run.Trace, run.TargetLoad, f.GPUs, f.Preemptions),
		Head: []string{"tenant", "GPUs", "tasks", "p99 private", "p99 pooled", "worse by at most " + sim.Seconds(f.AllowedS)}}
	for _, t := range f.Tenants {
		verdict := "met"
		if !t.Met {
			verdict = "missed: worse by " + sim.Seconds(t.PooledP99-t.PrivateP99)
		}
		s.AddTextRow(t.Name, fmt.Sprint(t.GPUs), fmt.Sprint(t.Tasks), sim.Seconds(t.PrivateP99), sim.Seconds(t.PooledP99), verdict)
	}
	return s
}
