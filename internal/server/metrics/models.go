package metrics

import (
	"iter"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/openai"
)

// modelMetrics holds the metrics of the model gateway.
type modelMetrics struct {
	requests, sloVerdicts, tokens, sloSeconds  *prometheus.CounterVec
	transitions, skips                         *prometheus.CounterVec
	ttft, interToken                           *prometheus.HistogramVec
	states, kvUse, prefixHits, gpus, keyExpiry *prometheus.GaugeVec
	missingCopies, failed, problems            *prometheus.GaugeVec
	pauseChecks, blockedByJobs                 *prometheus.GaugeVec
	waiting, switches                          prometheus.Gauge

	names labelLimiter // limits the model label; guarded by Metrics.mu
}

func (m *Metrics) newModels() *modelMetrics {
	ttftBuckets := []float64{0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 20, 30, 60, 120, 300}
	interTokenBuckets := []float64{0.005, 0.01, 0.02, 0.03, 0.05, 0.1, 0.2, 0.5, 1, 2.5, 5, 10, 30}
	return &modelMetrics{
		names: labelLimiter{limit: m.opts.MaxTenants},
		requests: m.counter("gpupool_model_requests_total",
			"Model requests by result: ok, failed, invalid (the client's mistake), or left (the client disconnected).",
			"model", "tenant", "result"),
		sloVerdicts: m.counter("gpupool_model_good_requests_total",
			"Requests by verdict: good (answered in full within the SLOs) or bad (late, refused, cut, or abandoned late).",
			"model", "verdict"),
		transitions: m.counter("gpupool_model_engine_transitions_total", "Times that an engine entered a phase, by reason.",
			"model", "phase", "reason"),
		skips: m.counter("gpupool_model_skips_total", "Requests to a selector that went past one of its targets, by reason.",
			"selector", "model", "reason"),
		tokens: m.counter("gpupool_model_tokens_total", "Prompt and completion tokens.", "model", "tenant", "kind"),
		sloSeconds: m.counter("gpupool_model_objective_seconds_total",
			"Streaming time in which the token latency SLO was met (kept) or not (missed).", "model", "objective"),
		ttft: m.histogram(ttftBuckets, "gpupool_model_first_token_seconds",
			"Time to first token (TTFT) of streaming requests, including any model start-up.", "model"),
		interToken: m.histogram(interTokenBuckets, "gpupool_model_next_token_seconds",
			"Inter-token latency of streaming requests.", "model"),
		states: m.gauge("gpupool_models", "Models by state: awake (on a GPU), asleep (in host memory) or cold.", "state"),
		kvUse: m.gauge("gpupool_model_kv_cache_usage_ratio",
			"Share of the fullest replica's KV cache that running requests hold.", "model"),
		prefixHits: m.gauge("gpupool_model_prefix_cache_hit_ratio",
			"Share of prompt tokens that a model's present engines found in their prefix caches.", "model"),
		gpus: m.gauge("gpupool_model_gpus", "GPUs that model workers hold (held), that the floor keeps empty (kept), that the SLOs need "+
			"(needed, an estimate), and that the models in use would need packed by memory (static) or each on its own (dedicated).", "placement"),
		missingCopies: m.gauge("gpupool_model_missing_copies",
			"Replicas that a model lacks of its min_copies, or of the one that a pin keeps awake.", "model"),
		pauseChecks: m.gauge("gpupool_model_pause_check",
			"1 for the result of the check of a model's pause: passed, failed, unchecked (it could not tell) or pending.", "model", "result"),
		blockedByJobs: m.gauge("gpupool_model_blocked_by_jobs", "1 while a model in use has no engine because jobs hold the GPUs.", "model"),
		failed:        m.gauge("gpupool_model_rollout_failed", "1 while a model's latest change has failed, or its files cannot be prepared.", "model"),
		problems:      m.gauge("gpupool_model_config_problem", "1 while a model's entry in the configuration file is not in effect.", "model"),
		keyExpiry:     m.gauge("gpupool_key_expiry_seconds", "Time until a tenant's next inference key expires; 0 while an expired one still calls.", "tenant"),
		waiting:       m.gauge("gpupool_model_requests_waiting", "Model requests queued for an engine.").WithLabelValues(),
		switches:      m.gauge("gpupool_model_switches", "Model swaps on GPUs since the server started.").WithLabelValues(),
	}
}

// RecordUsage implements openai.Recorder.
func (m *Metrics) RecordUsage(u openai.Usage) {
	x := m.models
	m.mu.Lock()
	tenant := m.tenants.value(u.Tenant)
	model := x.names.value(u.Model)
	for _, s := range u.Skipped {
		x.skips.WithLabelValues(x.names.value(u.Selector), x.names.value(s.Model), s.Reason).Inc()
	}
	m.mu.Unlock()
	result := "ok"
	switch {
	case u.Disconnected:
		result = "left"
	case u.IsMistake():
		result = "invalid"
	case u.Error != "":
		result = "failed"
	}
	x.requests.WithLabelValues(model, tenant, result).Inc()
	x.tokens.WithLabelValues(model, tenant, "prompt").Add(float64(u.PromptTokens))
	x.tokens.WithLabelValues(model, tenant, "answer").Add(float64(u.OutputTokens))
	bad := x.sloVerdicts.WithLabelValues(model, "bad") // It must exist as 0, or rate() misses the first failures.
	if u.MetSLOs() {
		x.sloVerdicts.WithLabelValues(model, "good").Inc()
	} else if u.CountsTowardSLO() {
		bad.Inc()
	}
	if u.TTFT == 0 { // No token latencies were measured.
		return
	}
	x.ttft.WithLabelValues(model).Observe(u.TTFT.Seconds())
	if len(u.Gaps) > 0 {
		interToken := x.interToken.WithLabelValues(model)
		for _, gap := range u.Gaps {
			interToken.Observe(gap.Seconds())
		}
	}
	x.sloSeconds.WithLabelValues(model, "kept").Add(u.OnTime.Seconds())
	x.sloSeconds.WithLabelValues(model, "missed").Add(u.Late.Seconds())
}

// CountTransition counts an engine's transition. A model's count of failures begins at 0, so that increase sees the first.
func (m *Metrics) CountTransition(model string, t apitype.ModelTransition) {
	m.mu.Lock()
	defer m.mu.Unlock()
	model = m.models.names.value(model)
	m.models.transitions.WithLabelValues(model, "stopped", "failed")
	m.models.transitions.WithLabelValues(model, t.Phase, t.Reason).Inc()
}

// SetModels sets the model gauges from the models' statuses and the number of swaps.
func (m *Metrics) SetModels(all map[string]apitype.Model, switches uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, vec := range []*prometheus.GaugeVec{
		m.models.kvUse, m.models.prefixHits, m.models.missingCopies, m.models.failed, m.models.problems, m.models.pauseChecks,
		m.models.blockedByJobs,
	} {
		vec.Reset()
	}
	states, waiting := map[string]int{}, 0
	for name, x := range all { // map order is irrelevant: sums, and a series for each
		if !x.IsSelector() && !x.Remote { // These have no state of their own.
			states[x.State]++
		}
		waiting += x.Waiting
		m.models.addShortfalls(name, x)
		if x.JobsInTheWay != "" {
			m.models.blockedByJobs.WithLabelValues(m.models.names.value(name)).Set(1)
		}
		if x.PauseCheck != "" {
			m.models.pauseChecks.WithLabelValues(m.models.names.value(name), x.PauseCheck).Inc()
		}
		if x.Cache != nil && m.models.names.value(name) == name { // Skip the models beyond the label limit.
			m.models.kvUse.WithLabelValues(name).Set(x.Cache.KVUse)
			m.models.prefixHits.WithLabelValues(name).Set(x.Cache.PrefixHits)
		}
	}
	for _, state := range []string{"awake", "asleep", "cold"} {
		m.models.states.WithLabelValues(state).Set(float64(states[state]))
	}
	m.models.waiting.Set(float64(waiting))
	m.models.switches.Set(float64(switches))
}

// addShortfalls counts what was declared for a model and is not so. Models beyond the label limit share a series.
func (x *modelMetrics) addShortfalls(name string, model apitype.Model) {
	if spec := model.Spec; spec != nil && spec.StaysAwake() {
		missing := max(spec.MinCopies, 1)
		for _, replica := range model.Copies {
			if replica.State == "awake" {
				missing--
			}
		}
		x.missingCopies.WithLabelValues(x.names.value(name)).Add(float64(max(missing, 0)))
	}
	if model.Revision != nil && model.Revision.State == "failed" {
		x.failed.WithLabelValues(x.names.value(name)).Inc()
	}
	if model.Problem != "" {
		x.problems.WithLabelValues(x.names.value(name)).Inc()
	}
}

// SetModelGPUs sets the GPUs that models hold, keep and need, and the GPUs that static or dedicated placement would need.
func (m *Metrics) SetModelGPUs(held, kept, needed, static, dedicated float64) {
	m.models.gpus.WithLabelValues("kept").Set(kept)
	m.models.gpus.WithLabelValues("needed").Set(needed)
	m.models.gpus.WithLabelValues("held").Set(held)
	m.models.gpus.WithLabelValues("static").Set(static)
	m.models.gpus.WithLabelValues("dedicated").Set(dedicated)
}

// SetKeys sets the time that inference keys have left. An expired key has 0 while it is among stillPresented, so that its
// alert does not resolve when its outage begins.
func (m *Metrics) SetKeys(tokens iter.Seq[work.Token], stillPresented ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now, soonest := work.TimeOf(time.Now()), map[string]time.Duration{}
	for t := range tokens {
		left := t.Expires.Sub(now)
		isFailing := t.Expired(now) && slices.Contains(stillPresented, t.ID)
		if t.Role != work.RoleInference || left <= 0 && !isFailing {
			continue
		}
		tenant := m.tenants.value(t.Tenant)
		if other, known := soonest[tenant]; !known || left < other {
			soonest[tenant] = max(left, 0)
		}
	}
	m.models.keyExpiry.Reset()
	for tenant, left := range soonest { // map order is irrelevant: each has its own series
		m.models.keyExpiry.WithLabelValues(tenant).Set(left.Seconds())
	}
}
