package metrics

import (
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// stateDescs describe the metrics that each scrape computes from the state snapshot (loop.View) and the task tracker.
type stateDescs struct {
	gpus, verdicts, heldGPUs, slicesHeld, placeable, fragmentation, maxFreeOnHost *prometheus.Desc
	util, memUsed, mem, sliceUtil, sliceMem                                       *prometheus.Desc
	queue, queueGated, queueOldest, queueTTLUsed                                  *prometheus.Desc
	mode, fallenBack, idle, parked                                                *prometheus.Desc
	lent, lentSeconds, loans, reclaims, reclaimSeconds, maxReclaimSeconds         *prometheus.Desc
	tenantHeld, tenantLimit, tenantGuarantee, tenantWaiting, tenantUsed           *prometheus.Desc
	team                                                                          teamDescs
	static, staticSeconds, heldSeconds, freeing, freeingOldest, viewedAt          *prometheus.Desc
}

func (m *Metrics) newState() stateDescs {
	const gauge, counter = "gauge", "counter"
	m.defineGPUs()
	return stateDescs{
		gpus: m.desc(gauge, "gpupool_gpus", "GPUs by state: free, part (partly allocated), full, "+
			"suspect (a slice creation failed recently), cordoned, draining, drained, broken or unreachable.",
			"pool", "model", "state"),
		verdicts: m.desc(gauge, "gpupool_gpu_verdicts",
			"GPUs marked cordoned, drained or broken, by an operator, by the driver after a fault, or for an external cause: a cordoned node, nvidia.exclude, or another pod or program. A GPU may be marked twice.",
			"pool", "model", "by", "verdict"),
		heldGPUs: m.desc(gauge, "gpupool_held_gpus", "Allocated GPUs; slices count as fractions.", "pool", "model"),
		slicesHeld: m.desc(gauge, "gpupool_slices_held", "Allocated slices by profile: a MIG profile, whole or share.",
			"pool", "model", "profile"),
		placeable: m.desc(gauge, "gpupool_slices_placeable", "Additional slices of this profile that would fit, if no others were placed.",
			"pool", "model", "profile"),
		fragmentation: m.desc(gauge, "gpupool_fragmentation_ratio",
			"Fraction of the free capacity that is on partly allocated GPUs; 0 if nothing is free.",
			"pool", "model"),
		maxFreeOnHost: m.desc(gauge, "gpupool_free_gpus_largest_host", "Largest number of free whole GPUs on one host.", "pool", "model"),

		util: m.desc(gauge, "gpupool_pool_utilisation_ratio",
			"Mean compute utilisation of usable GPUs; unallocated capacity counts as 0, and unmeasured capacity is excluded.",
			"pool", "model"),
		memUsed: m.desc(gauge, "gpupool_pool_memory_used_bytes", "GPU memory in use.", "pool", "model"),
		mem:     m.desc(gauge, "gpupool_pool_memory_bytes", "Total memory of usable GPUs.", "pool", "model"),
		sliceUtil: m.desc(gauge, "gpupool_slice_utilisation_ratio",
			"Mean compute utilisation of slices, each relative to its own size.", "pool", "model", "profile"),
		sliceMem: m.desc(gauge, "gpupool_slice_memory_used_bytes", "GPU memory in use by slices.", "pool", "model", "profile"),

		queue:      m.desc(gauge, "gpupool_queue_tasks", "Queued tasks that are eligible to start.", "pool", "priority"),
		queueGated: m.desc(gauge, "gpupool_queue_held_back_tasks", "Queued tasks that are held or wait for dependencies.", "pool"),
		queueOldest: m.desc(gauge, "gpupool_queue_oldest_seconds", "Longest current queue wait; 0 if the queue is empty.",
			"pool", "priority"),
		queueTTLUsed: m.desc(gauge, "gpupool_queue_oldest_ttl_ratio",
			"Largest fraction of its TTL that a queued task has used; at 1 it expires.", "pool", "priority"),

		mode: m.desc(gauge, "gpupool_pool_mode", "1 for the pool's current mode, 0 for the others.", "pool", "mode"),
		fallenBack: m.desc(gauge, "gpupool_pool_fallen_back",
			"1 while a pool is in a more conservative mode than configured, by automatic fallback or by hand.", "pool"),
		idle:   m.desc(gauge, "gpupool_pool_idle_tasks", "Running tasks whose GPUs are idle.", "pool"),
		parked: m.desc(gauge, "gpupool_pool_parked_tasks", "Parked tasks.", "pool"),

		lent: m.desc(gauge, "gpupool_lent_gpus", "GPUs currently lent.", "lender", "borrower"),
		lentSeconds: m.desc(counter, "gpupool_lent_gpu_seconds_total",
			"GPU seconds lent since the journal was created.", "lender", "borrower"),
		loans:          m.desc(counter, "gpupool_loans_total", "Loans since the journal was created.", "lender", "borrower"),
		reclaims:       m.desc(counter, "gpupool_loans_called_total", "Loans that were reclaimed.", "lender", "borrower"),
		reclaimSeconds: m.desc(counter, "gpupool_loan_return_seconds_total", "Total time taken to reclaim loans.", "lender", "borrower"),
		maxReclaimSeconds: m.desc(gauge, "gpupool_loan_return_longest_seconds",
			"Longest time taken to reclaim a loan.", "lender", "borrower"),

		tenantHeld:      m.desc(gauge, "gpupool_tenant_held_gpus", "GPUs allocated to a tenant; slices count as fractions.", "tenant"),
		tenantLimit:     m.desc(gauge, "gpupool_tenant_limit_gpus", "A tenant's quota limit; absent if it has none.", "tenant"),
		tenantGuarantee: m.desc(gauge, "gpupool_tenant_guaranteed_gpus", "A tenant's guaranteed quota.", "tenant"),
		tenantWaiting:   m.desc(gauge, "gpupool_tenant_waiting_tasks", "A tenant's queued tasks.", "tenant"),
		tenantUsed: m.desc(counter, "gpupool_tenant_gpu_seconds_total",
			"GPU seconds allocated to a tenant since the server started.", "tenant"),

		team: m.newTeamDescs(),

		static: m.desc(gauge, "gpupool_static_gpus",
			"GPUs that the started tasks would hold under static allocation (see docs/savings.md).", "pool"),
		staticSeconds: m.desc(counter, "gpupool_static_gpu_seconds_total",
			"GPU seconds under static allocation since the server started.", "pool"),
		heldSeconds: m.desc(counter, "gpupool_held_gpu_seconds_total", "Allocated GPU seconds since the server started.", "pool"),
		freeing:     m.desc(gauge, "gpupool_parts_freeing", "Allocations that are overdue to be freed.", "pool"),
		freeingOldest: m.desc(gauge, "gpupool_parts_freeing_oldest_seconds",
			"How long the oldest of those allocations has been overdue.", "pool"),
		viewedAt: m.desc(gauge, "gpupool_view_timestamp_seconds", "Time of the state snapshot behind these metrics."),
	}
}

// Describe implements prometheus.Collector. The collector is unchecked, because its series depend on the view.
func (m *Metrics) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (m *Metrics) Collect(ch chan<- prometheus.Metric) {
	m.tasks.Read(func(tasks map[work.TaskID]*lifecycle.Task) {
		m.mu.Lock()
		defer m.mu.Unlock()
		s := sink{ch}
		now := work.TimeOf(time.Now())
		s.gauge(m.state.viewedAt, float64(m.view.At)/1e9)
		m.collectHardware(s)
		m.collectPools(s)
		waiting := m.collectQueue(s, tasks, now)
		m.collectTenants(s, waiting, now)
		m.collectTeams(s, waiting)
		m.collectOverdue(s, tasks, now)
		m.collectSavings(s, now)
	})
}

// sink emits constant metrics.
type sink struct{ ch chan<- prometheus.Metric }

func (s sink) gauge(d *prometheus.Desc, x float64, labels ...string) {
	s.ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, x, labels...)
}

func (s sink) counter(d *prometheus.Desc, x float64, labels ...string) {
	s.ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, x, labels...)
}

// collectPools exports the mode of each pool, its idle and parked tasks, and the GPUs that pools lend to each other.
// The mode says whether a pool shares GPUs. A parked task is suspended, with its GPU memory moved to host memory.
func (m *Metrics) collectPools(s sink) {
	modes := work.Modes() // the most conservative first
	for _, p := range m.view.Pools {
		for _, mode := range modes {
			s.gauge(m.state.mode, boolToFloat(p.EffectiveMode == mode), p.Name, string(mode))
		}
		s.gauge(m.state.fallenBack, boolToFloat(slices.Index(modes, p.EffectiveMode) < slices.Index(modes, p.Mode)), p.Name)
		s.gauge(m.state.idle, float64(p.Idle), p.Name)
		s.gauge(m.state.parked, float64(p.Parked), p.Name)
	}
	for _, d := range m.view.Loans {
		s.gauge(m.state.lent, float64(d.Milli)/1000, d.Lender, d.Borrower)
		s.counter(m.state.lentSeconds, float64(d.GPUMs)/1000, d.Lender, d.Borrower)
		s.counter(m.state.loans, float64(d.Loans), d.Lender, d.Borrower)
		s.counter(m.state.reclaims, float64(d.Reclaims), d.Lender, d.Borrower)
		s.counter(m.state.reclaimSeconds, d.ReclaimTime.Seconds(), d.Lender, d.Borrower)
		s.gauge(m.state.maxReclaimSeconds, d.MaxReclaimTime.Seconds(), d.Lender, d.Borrower)
	}
}

func boolToFloat(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// collectQueue exports the queue of each pool, and returns the number of queued tasks by tenant.
func (m *Metrics) collectQueue(s sink, tasks map[work.TaskID]*lifecycle.Task, now work.Time) (byTenant map[string]int) {
	type queueKey struct {
		pool     string
		priority work.Priority
	}
	byTenant = map[string]int{}
	gated := map[string]int{}
	length := map[queueKey]int{}
	oldest := map[queueKey]time.Duration{}
	ttlUsed := map[queueKey]float64{}
	for _, t := range tasks {
		switch key := (queueKey{t.Spec.Pool, t.Spec.Priority}); {
		case t.Spec.IsModelWorker(): // The models' own metrics show when they lack GPUs.
		case t.Gated(m.committed): // It is queued, but not yet eligible to start.
			gated[key.pool]++
		case t.Waiting():
			length[key]++
			oldest[key] = max(oldest[key], now.Sub(t.EligibleSince()))
			byTenant[t.Spec.Tenant]++
		}
	}
	for _, x := range m.view.QueueExpiries {
		key := queueKey{x.Pool, x.Priority}
		fractionLeft := x.At.Sub(now).Seconds() / x.TTL.Seconds()
		ttlUsed[key] = max(ttlUsed[key], min(1, 1-fractionLeft))
	}
	for pool := range m.pools {
		for _, priority := range []work.Priority{work.Low, work.Normal, work.High} {
			key := queueKey{pool, priority}
			s.gauge(m.state.queue, float64(length[key]), pool, priority.String())
			s.gauge(m.state.queueOldest, oldest[key].Seconds(), pool, priority.String())
			s.gauge(m.state.queueTTLUsed, ttlUsed[key], pool, priority.String())
		}
		s.gauge(m.state.queueGated, float64(gated[pool]), pool)
	}
	return byTenant
}

// collectTenants exports quotas and usage. Tenants beyond the label limit are summed.
func (m *Metrics) collectTenants(s sink, waiting map[string]int, now work.Time) {
	type sums struct{ held, limit, guarantee, waiting float64 }
	all := map[string]sums{}
	for _, t := range m.view.Tenants {
		name := m.tenants.value(t.Name)
		x := all[name]
		x.held += float64(t.AllocatedMilliGPU) / 1000
		x.limit += t.LimitGPUs
		x.waiting += float64(waiting[t.Name])
		x.guarantee += t.GuaranteeGPUs
		all[name] = x
	}
	m.gpuTime.accrue(m.view, m.steady(now), &m.tenants)
	used := m.gpuTime.byTenant
	for name, x := range all {
		s.gauge(m.state.tenantHeld, x.held, name)
		s.gauge(m.state.tenantGuarantee, x.guarantee, name)
		s.gauge(m.state.tenantWaiting, x.waiting, name)
		s.counter(m.state.tenantUsed, used[name], name)
		if x.limit > 0 && name != otherLabel {
			s.gauge(m.state.tenantLimit, x.limit, name)
		}
	}
}

// collectOverdue exports the allocations that should have been freed by now.
func (m *Metrics) collectOverdue(s sink, tasks map[work.TaskID]*lifecycle.Task, now work.Time) {
	count := map[string]int{}
	oldest := map[string]time.Duration{}
	for _, t := range tasks {
		for _, l := range t.Leases {
			for _, p := range l.Parts {
				if len(p.Slices) > 0 && p.FreeDeadline != 0 && p.FreeDeadline <= now {
					pool := m.poolOfGPU(p.Slices[0].GPU)
					count[pool]++
					oldest[pool] = max(oldest[pool], now.Sub(p.FreeDeadline))
				}
			}
		}
	}
	for pool := range m.pools {
		s.gauge(m.state.freeing, float64(count[pool]), pool)
		s.gauge(m.state.freeingOldest, oldest[pool].Seconds(), pool)
	}
}

// collectSavings exports actual GPU usage next to that of static allocation, in which each task would hold whole GPUs
// from start to end.
func (m *Metrics) collectSavings(s sink, now work.Time) {
	for name, p := range m.pools {
		p.accrue(m.steady(now))
		s.gauge(m.state.static, float64(p.gpus), name)
		s.counter(m.state.staticSeconds, p.seconds, name)
	}
	for name, x := range m.gpuTime.byPool {
		s.counter(m.state.heldSeconds, x, name)
	}
}

// gpuTimeTotals accumulates GPU time over all views, so that allocations between two scrapes count too.
type gpuTimeTotals struct {
	byPool, byTenant, byTeam map[string]float64 // allocated GPU seconds, by label value
	at                       work.Time          // counted up to this time; 0 before the first view
}

// accrue adds a view's allocations for the time since the last call.
func (g *gpuTimeTotals) accrue(v *loop.View, now work.Time, names *labelLimiter) {
	if g.at == 0 { // The time before the server's start is not counted.
		g.byPool = map[string]float64{}
		g.byTenant = map[string]float64{}
		g.byTeam = map[string]float64{}
		g.at = now
	}
	seconds := max(0, now.Sub(g.at).Seconds())
	for i := range v.GPUs {
		x := &v.GPUs[i]
		g.byPool[v.Hosts[x.Host].Pool] += seconds * float64(x.Milli) / 1000
	}
	for _, t := range v.Tenants {
		g.byTenant[names.value(t.Name)] += seconds * float64(t.AllocatedMilliGPU) / 1000
	}
	for _, t := range v.Teams {
		g.byTeam[t.Name] += seconds * float64(t.AllocatedMilliGPU) / 1000
	}
	g.at = max(g.at, now)
}
