package metrics

import (
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Commit implements loop.Watcher. It records the commit's latencies and rejected submissions. Its facts (journaled
// state changes) are counted by countFact, which the lifecycle tracker calls.
func (m *Metrics) Commit(c loop.Commit) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.committed = c.At
	for _, ev := range c.Events {
		if set, ok := ev.Fact.(engine.ClockSet); ok {
			for gpu, until := range m.quarantinedUntil {
				m.quarantinedUntil[gpu] = until.Add(set.Step)
			}
		}
	}
	if c.Requests > 0 {
		m.vecs.step.WithLabelValues().Observe(c.StepTime.Seconds() / float64(c.Requests))
	}
	if c.StoreTime > 0 {
		m.vecs.journal.WithLabelValues().Observe(c.StoreTime.Seconds())
	}
	if c.SnapshotErr != nil {
		m.vecs.snapshotFailures.Inc()
	}
	for _, r := range c.Refused {
		switch submit := r.Event.(type) {
		case engine.Submit:
			m.countRejection(submit.Spec.Pool, r.Err)
		case engine.SubmitWithDefaults:
			m.countRejection(submit.Spec.Pool, r.Err)
		}
	}
}

// countRejection counts a rejected submission. The pool name is client input, so an unknown pool is labelled "other" to
// bound cardinality.
func (m *Metrics) countRejection(pool string, err error) {
	if !slices.ContainsFunc(m.view.Pools, func(p engine.PoolView) bool { return p.Name == pool }) {
		pool = otherLabel
	}
	code := work.Code("internal")
	if e, ok := errors.AsType[*work.Error](err); ok {
		code = e.Code
	}
	m.vecs.rejected.WithLabelValues(pool, string(code)).Inc()
}

func (m *Metrics) countFact(c *lifecycle.Change) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.vecs.facts.WithLabelValues(c.Fact.Kind()).Inc()
	m.countPoolFact(c.Fact)
	if c.Task != nil {
		m.countTaskFact(c)
	}
}

// countPoolFact counts a fact about pools and hardware.
func (m *Metrics) countPoolFact(f engine.Fact) {
	v := &m.vecs
	switch f := f.(type) {
	case engine.PoolSet:
		m.initPool(f.Pool.Name)
	case engine.HostJoined:
		for _, g := range f.Host.GPUs {
			m.initGPU(len(m.gpuModels), f.Pool, g.Model) // New GPUs get the next numbers.
		}
	case engine.HostInfoReplaced:
		for i, n := range f.GPUs {
			m.initGPU(n, f.Pool, f.Info.GPUs[i].Model)
		}
	case engine.HostPoolChanged:
		for _, g := range m.view.GPUs {
			if g.Host == f.Host {
				v.sliceFailures.WithLabelValues(f.Pool, g.Model) // Export the new pool's series as 0.
			}
		}
	case engine.GPUHealthChanged:
		if f.AllocFailures > 0 && f.QuarantinedUntil > m.quarantinedUntil[f.GPU] { // Only a new failure extends the quarantine.
			m.quarantinedUntil[f.GPU] = f.QuarantinedUntil
			v.sliceFailures.WithLabelValues(m.poolOfGPU(f.GPU), m.modelOfGPU(f.GPU)).Inc()
		}
	case engine.Faulted:
		v.faults.WithLabelValues(m.poolOfGPU(f.GPU), m.modelOfGPU(f.GPU), f.Code).Inc()
	case engine.ScaleOutRequested:
		v.scaleOuts.WithLabelValues(f.Pool).Inc()
	case engine.ModeSet:
		v.modeChanges.WithLabelValues(f.Pool, string(f.Mode)).Inc()
		if f.By == engine.ByThrashGuard {
			v.fallbacks.WithLabelValues(f.Pool).Inc()
		}
	}
}

// initPool exports a pool's rare counters as 0. Prometheus sees no increase in a series that appears with
// its first event, so no alert would fire.
func (m *Metrics) initPool(pool string) {
	m.vecs.fallbacks.WithLabelValues(pool)
	m.vecs.freeRetries.WithLabelValues(pool)
	m.vecs.scaleOuts.WithLabelValues(pool)
	for _, move := range []work.MoveKind{work.MovePark, work.MoveWake, work.MoveResizeInPlace, work.MoveResizeByRestart, work.MoveMigrate} {
		m.vecs.moveFailed.WithLabelValues(pool, string(move))
		m.vecs.moveDropped.WithLabelValues(pool, string(move))
	}
	m.ensurePool(pool)
}

// initGPU records the model of a GPU, which the view may not include yet, and exports its slice failure counter as 0.
func (m *Metrics) initGPU(n int, pool, model string) {
	for len(m.gpuModels) <= n {
		m.gpuModels = append(m.gpuModels, otherLabel)
	}
	m.gpuModels[n] = model
	m.vecs.sliceFailures.WithLabelValues(pool, model)
}

func (m *Metrics) modelOfGPU(n int) string {
	if n < 0 || n >= len(m.gpuModels) {
		return otherLabel
	}
	return m.gpuModels[n]
}

// poolOfGPU is the pool of a GPU in the newest view.
func (m *Metrics) poolOfGPU(n int) string {
	if n < 0 || n >= len(m.view.GPUs) {
		return otherLabel
	}
	return m.view.Hosts[m.view.GPUs[n].Host].Pool
}

func (m *Metrics) countTaskFact(c *lifecycle.Change) {
	v := &m.vecs
	t := c.Task
	pool := t.Spec.Pool
	tenant := m.tenants.value(t.Spec.Tenant)

	// If the allocation or the spec has changed, replace the task's contribution to its pool's staticUse: the GPUs
	// that the pool would hold without sharing or parking (suspending idle tasks).
	if t.Lease != c.Before.Lease || t.Spec != c.Before.Spec {
		m.addStatic(&c.Before, -1, c.At)
		m.addStatic(t, 1, c.At)
	}
	if c.Move != "" { // A park, wake, resize, restart or migration has completed.
		v.move.WithLabelValues(pool, string(c.Move)).Observe(c.MoveDuration.Seconds())
	}

	switch f := c.Fact.(type) {
	case engine.Submitted:
		v.submitted.WithLabelValues(pool, t.Spec.Priority.String(), classOf(t.Spec)).Inc()
		v.tenantSubmitted.WithLabelValues(tenant).Inc()
	case engine.Placed:
		if waited := c.At.Sub(t.EligibleSince()); !c.Lease.Resumes { // Resuming a parked task is not a queue wait.
			observeWithTask(v.wait.WithLabelValues(pool, t.Spec.Priority.String()), waited, t.ID)
			v.tenantPlaced.WithLabelValues(tenant).Inc()
			v.tenantWaited.WithLabelValues(tenant).Add(max(0, waited.Seconds()))
		}
	case engine.SlicesCreated:
		if c.Part != nil && len(c.Part.Slices) > 0 {
			s := c.Part.Slices[0]
			v.sliceCreation.WithLabelValues(m.modelOfGPU(s.GPU), profileOf(s.Mode, s.Profile)).Observe(c.At.Sub(c.Lease.Since).Seconds())
		}
	case engine.FreeRetry:
		if c.Part != nil && len(c.Part.Slices) > 0 {
			v.freeRetries.WithLabelValues(m.poolOfGPU(c.Part.Slices[0].GPU)).Inc()
		}
	case engine.RestartCancelled: // A planned resize or migration was dropped.
		v.moveDropped.WithLabelValues(pool, string(t.PlannedMove)).Inc()
	case engine.MoveFailed:
		v.moveFailed.WithLabelValues(pool, string(f.Move)).Inc()
	case engine.StateChanged:
		switch {
		case f.State == work.StateRunning && c.Before.State == work.Starting:
			observeWithTask(v.start.WithLabelValues(pool), c.At.Sub(t.Lease.Since), t.ID)
		case f.State == work.Queued:
			v.requeued.WithLabelValues(pool, string(f.Reason.Code)).Inc()
		case f.State.Terminal():
			v.ended.WithLabelValues(pool, classOf(t.Spec), string(f.State), string(f.Reason.Code)).Inc()
			v.tenantEnded.WithLabelValues(tenant, string(f.State)).Inc()
			if t.StartedAt != 0 { // A task that never started has no run time.
				observeWithTask(v.run.WithLabelValues(pool, classOf(t.Spec)), t.PriorRunTime, t.ID)
			}
		}
	}
}

// observeWithTask records a duration with the task's ID as its exemplar, which unlike a label adds no series.
func observeWithTask(o prometheus.Observer, d time.Duration, id work.TaskID) {
	exemplar := prometheus.Labels{"task": strconv.FormatUint(uint64(id), 10)}
	o.(prometheus.ExemplarObserver).ObserveWithExemplar(max(0, d.Seconds()), exemplar) // All histograms support exemplars.
}

// staticUse is a pool's usage under static allocation, in which each task holds whole GPUs from start to end, even
// while parked.
type staticUse struct {
	gpus    int
	seconds float64 // GPU seconds accrued so far
	at      work.Time
}

func (s *staticUse) accrue(at work.Time) {
	if at > s.at {
		s.seconds += float64(s.gpus) * at.Sub(s.at).Seconds()
		s.at = at
	}
}

// steady converts a recent wall time to the time that has passed, so that no counter counts a step of the clock.
func (m *Metrics) steady(at work.Time) work.Time {
	now, began := time.Now(), work.TimeOf(m.began)
	return max(began, began.Add(now.Sub(m.began)-max(work.TimeOf(now).Sub(at), 0)))
}

// ensurePool returns the static usage of a pool, and creates the entry if necessary. Only pools with an entry export
// queue and savings series.
func (m *Metrics) ensurePool(name string) *staticUse {
	if m.pools[name] == nil {
		m.pools[name] = &staticUse{}
	}
	return m.pools[name]
}

// addStatic adds a task that has a lease to its pool's static use, or with sign -1 subtracts it.
func (m *Metrics) addStatic(t *lifecycle.Task, sign int, at work.Time) {
	if t.Lease != nil {
		p := m.ensurePool(t.Spec.Pool)
		whole := t.Spec.Request.WholeGPUs()
		p.accrue(m.steady(at))
		p.gpus += sign * whole.GPUs * whole.MemberCount()
	}
}
