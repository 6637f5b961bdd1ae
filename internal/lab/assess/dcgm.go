package assess

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"
)

// This file loads dcgm-exporter's metrics from Prometheus into a usageHistory, the compact form that the assessment
// analyses. The period is divided into equal time steps, and fetched in chunks of consecutive steps. A chunk's series
// are first collected into rows, one for each pair of device and pod. Each device then gets one pod and one reading for
// each step.

// The dcgm-exporter metrics that we read. The profiling metrics are preferred: GPU_UTIL is coarser, and does not
// exist for MIG instances.
const (
	engineActive = "DCGM_FI_PROF_GR_ENGINE_ACTIVE"
	gpuUtil      = "DCGM_FI_DEV_GPU_UTIL"
	smActive     = "DCGM_FI_PROF_SM_ACTIVE"
	memoryUsed   = "DCGM_FI_DEV_FB_USED"
	memoryFree   = "DCGM_FI_DEV_FB_FREE"

	// dcgm-exporter 4.9 has renamed them, and uses ratios and bytes.
	engineRatio     = "DCGM_FI_PROF_GR_ENGINE_UTIL_RATIO"
	gpuRatio        = "DCGM_FI_DEV_GPU_UTIL_RATIO"
	smRatio         = "DCGM_FI_PROF_SM_UTIL_RATIO"
	memoryUsedBytes = "DCGM_FI_DEV_FB_USED_BYTES"
	memoryFreeBytes = "DCGM_FI_DEV_FB_FREE_BYTES"
)

// quantity identifies a measured value, independent of the metric name that provides it.
type quantity int

const (
	engineMean quantity = iota
	enginePeak
	utilMean
	utilPeak
	smPeak
	memUsed
	memFree
	quantityCount
)

// metricQuery is a PromQL range function over one metric. Its results, multiplied by scale, give one quantity.
type metricQuery struct {
	metric, function string
	quantity         quantity
	scale            float64
}

var metricQueries = []metricQuery{
	{engineActive, "avg_over_time", engineMean, 1},
	{engineActive, "max_over_time", enginePeak, 1},
	{gpuUtil, "avg_over_time", utilMean, 0.01},
	{gpuUtil, "max_over_time", utilPeak, 0.01},
	{smActive, "max_over_time", smPeak, 1},
	{memoryUsed, "max_over_time", memUsed, 1},
	{memoryFree, "max_over_time", memFree, 1},
	{engineRatio, "avg_over_time", engineMean, 1},
	{engineRatio, "max_over_time", enginePeak, 1},
	{gpuRatio, "avg_over_time", utilMean, 1},
	{gpuRatio, "max_over_time", utilPeak, 1},
	{smRatio, "max_over_time", smPeak, 1},
	{memoryUsedBytes, "max_over_time", memUsed, 1. / (1 << 20)},
	{memoryFreeBytes, "max_over_time", memFree, 1. / (1 << 20)},
}

// source is a Prometheus that has dcgm-exporter's metrics.
type source struct {
	*prometheus
	history  *usageHistory
	queries  []metricQuery
	podLabel string // exported_pod or pod
	rows     map[rowKey]*row
	progress func(done, total int)
}

type rowKey struct {
	device deviceKey
	pod    podKey
}

// row holds a chunk's values for one pair of device and pod.
type row struct {
	device, pod int                      // indexes into the history; pod is -1 if there is none
	values      [quantityCount][]float32 // -1 = not known
}

// FromPrometheus assesses the dcgm-exporter metrics in a Prometheus.
func FromPrometheus(ctx context.Context, a Access, o Options, progress func(done, total int)) (*Result, error) {
	if err := o.Check(); err != nil {
		return nil, err
	}
	p, err := a.connect()
	if err != nil {
		return nil, err
	}
	s := &source{prometheus: p, progress: progress}
	if err := s.discover(ctx, o); err != nil {
		return nil, p.withWarnings(err)
	}
	notes, err := s.fitStep(ctx, &o)
	if err != nil {
		return nil, err
	}
	o.alignToStep()
	w, err := o.window()
	if err != nil {
		return nil, err
	}
	s.history = newUsageHistory(w, o.IdleBelow)
	if err := s.read(ctx); err != nil {
		return nil, p.withWarnings(err)
	}
	from := "Prometheus at " + p.base.Redacted()
	return analyse(ctx, s.history, o, from, metricsOf(s.queries), slices.Concat(p.warningNotes(), notes))
}

// discover finds the available metrics and the label that names pods.
func (s *source) discover(ctx context.Context, o Options) error {
	q := url.Values{
		"match[]": {`{__name__=~"` + strings.Join(metricsOf(metricQueries), "|") + `"}`},
		"start":   {formatUnixSeconds(o.From)},
		"end":     {formatUnixSeconds(o.To)},
	}
	names, err := s.stringList(ctx, "api/v1/label/__name__/values", q)
	if err != nil {
		return err
	}
	for _, x := range metricQueries {
		if slices.Contains(names, x.metric) {
			s.queries = append(s.queries, x)
		}
	}
	if !slices.ContainsFunc(s.queries, func(x metricQuery) bool { return x.quantity == engineMean || x.quantity == utilMean }) {
		has := "nothing of dcgm-exporter"
		if len(names) > 0 {
			has = "only " + strings.Join(names, ", ")
		}
		return fmt.Errorf("the Prometheus at %s has %s between %s and %s: expected %s or %s; "+
			"install dcgm-exporter (github.com/NVIDIA/dcgm-exporter, or the GPU operator) on the GPU hosts and let Prometheus scrape it, "+
			"or pass samples from another source with --csv",
			s.base.Redacted(), has, formatTime(o.From), formatTime(o.To), engineActive, gpuUtil)
	}
	labels, err := s.stringList(ctx, "api/v1/labels", q)
	if err != nil {
		return err
	}
	s.podLabel = "pod"
	if slices.Contains(labels, "exported_pod") { // In that case pod names the exporter itself.
		s.podLabel = "exported_pod"
	}
	return nil
}

// metricsOf lists each metric once. Queries of the same metric must be adjacent.
func metricsOf(queries []metricQuery) (out []string) {
	for _, q := range queries {
		out = append(out, q.metric)
	}
	return slices.Compact(out)
}

// fitStep raises the step to the scrape interval. Otherwise steps between scrapes would count as unmeasured.
func (s *source) fitStep(ctx context.Context, o *Options) (notes []string, err error) {
	const lookback = time.Hour
	query := fmt.Sprintf("max(count_over_time(%s[%s]))", s.queries[0].metric, promTime(lookback))
	m, err := s.instant(ctx, query, o.To, 1<<20)
	if err != nil || len(m.Result) == 0 || m.Result[0].Value.value < 1 {
		return nil, err
	}
	interval := lookback / time.Duration(m.Result[0].Value.value)
	if interval*9/10 <= o.Step { // The interval is an estimate, so allow it 10 % of error.
		return nil, nil
	}
	requested := o.Step
	for _, step := range []time.Duration{
		30 * time.Second, time.Minute, 2 * time.Minute, 5 * time.Minute,
		10 * time.Minute, 15 * time.Minute, 30 * time.Minute, time.Hour,
	} {
		o.Step = step
		if o.Step >= interval*9/10 {
			break
		}
	}
	return []string{fmt.Sprintf("The scrape interval is %s, so the step is %s instead of %s. Shorter idle periods are invisible.",
		interval.Round(time.Second), o.Step, requested)}, nil
}

// Limits on the size of a chunk.
const (
	// chunkCells is the target number of values per metric.
	chunkCells = 400_000
	// firstChunk applies while the number of series is unknown.
	firstChunk = time.Hour
	maxPoints  = 10_000 // per series; Prometheus rejects more than 11,000
)

// read fetches the period in chunks, and adapts their size to the number of series and the server's limits.
func (s *source) read(ctx context.Context) error {
	size, limit := max(1, int(firstChunk/s.history.step)), maxPoints
	pause := newBackOff()
	for at := 0; at < s.history.stepCount; {
		s.rows = map[rowKey]*row{}
		end := min(at+min(size, limit), s.history.stepCount)
		err := s.fetchChunk(ctx, at, end)
		if isTooLong := errors.Is(err, errTooManySamples) || errors.Is(err, errTimedOut); isTooLong && end-at > 1 {
			limit = (end - at) / 2 // It stays, since each further timeout would cost minutes.
			if errors.Is(err, errTimedOut) {
				select { // A proxy that is restarting reports timeouts at once, whatever the range.
				case <-time.After(pause.NextBackOff()):
				case <-ctx.Done():
				}
			}
			continue
		}
		if err != nil {
			return err
		}
		s.recordChunk(at, end)
		// Double the steps per chunk, up to about chunkCells values per metric.
		size = max(1, min(2*size, limit, chunkCells/max(1, len(s.rows))))
		at = end
		if s.progress != nil {
			s.progress(at, s.history.stepCount)
		}
	}
	if len(s.history.devices) == 0 {
		return fmt.Errorf("the Prometheus at %s knows the metrics but has no sample of them between %s and %s: "+
			"check the time range, and that dcgm-exporter is still scraped",
			s.base.Redacted(), formatTime(s.history.from), formatTime(s.history.at(s.history.stepCount)))
	}
	return nil
}

// fetchChunk runs every query for the steps in [from, to).
func (s *source) fetchChunk(ctx context.Context, from, to int) error {
	history := s.history
	for _, q := range s.queries {
		// The range is a millisecond shorter than the step, so that no sample is counted in two steps.
		query := fmt.Sprintf("%s(%s[%s])", q.function, q.metric, promTime(history.step-time.Millisecond))
		m, err := s.matrix(ctx, query, history.at(from+1), history.at(to), history.step)
		if err != nil {
			return fmt.Errorf("%s, at %s: %w", q.metric, history.at(from).UTC().Format("2006-01-02 15:04"), err)
		}
		for _, series := range m.Result {
			into, ok := s.row(series.Metric)
			if !ok {
				continue
			}
			cells := into.cells(q.quantity, to-from)
			for _, point := range series.Values {
				secondsIntoPeriod := point.at - float64(history.from.UnixMilli())/1000
				// A sample's timestamp is the end of its step.
				step := int(math.Round(secondsIntoPeriod/history.step.Seconds())) - 1
				i := step - from
				// DCGM encodes blank values as huge numbers.
				if i >= 0 && i < len(cells) && point.value >= 0 && point.value < 1e12 {
					cells[i] = max(float32(point.value*q.scale), cells[i]) // Keep the maximum over replicas.
				}
			}
		}
	}
	return nil
}

func promTime(d time.Duration) string { return fmt.Sprintf("%dms", d.Milliseconds()) }

// cells returns a quantity's values by step. On first use it creates n unknown values.
func (r *row) cells(s quantity, n int) []float32 {
	if r.values[s] == nil {
		r.values[s] = slices.Repeat([]float32{-1}, n)
	}
	return r.values[s]
}

// row returns the row for a series' labels. It returns false if they name no GPU.
func (s *source) row(labels map[string]string) (*row, bool) {
	host := cmp.Or(labels["Hostname"], labels["hostname"])
	gpu := labels["UUID"]
	if gpu == "" && labels["gpu"] != "" {
		gpu = cmp.Or(host, labels["instance"]) + "/" + labels["gpu"]
	}
	if gpu == "" {
		return nil, false
	}
	k := rowKey{device: deviceKey{gpu: gpu}}
	if id := labels["GPU_I_ID"]; id != "" {
		k.device.instance = "/" + id
	}
	k.pod = s.holder(labels)
	if s.rows[k] == nil {
		s.rows[k] = &row{
			device: s.history.device(deviceInfo{k.device, host, labels["modelName"], labels["GPU_I_PROFILE"]}),
			pod:    s.history.pod(k.pod),
		}
	}
	return s.rows[k], true
}

// holder returns the pod or job that a series' labels name, or the zero key. It ignores the exporter's own pod,
// which Prometheus adds as a target label.
func (s *source) holder(labels map[string]string) podKey {
	name := labels[s.podLabel]
	namespace := labels[strings.TrimSuffix(s.podLabel, "pod")+"namespace"] // exported_namespace or namespace
	if job := labels["hpc_job"]; name == "" && job != "" {                 // Slurm or another HPC scheduler
		name, namespace = "job "+job, ""
	}
	if name == "" || s.podLabel == "pod" && strings.Contains(name, "dcgm-exporter") {
		return podKey{}
	}
	return podKey{labels["cluster"], namespace, name}
}

// recordChunk adds the fetched chunk to the history.
func (s *source) recordChunk(from, to int) {
	byDevice := make([][]*row, len(s.history.devices))
	for _, x := range s.rows { // map order is irrelevant: choosePod sorts the pods, and each pod has one row
		byDevice[x.device] = append(byDevice[x.device], x)
	}
	var pods []int
	for dev, rows := range byDevice {
		d := s.history.devices[dev]
		for i := range to - from {
			pods = pods[:0]
			for _, x := range rows {
				if x.hasSample(i) {
					pods = append(pods, x.pod)
				}
			}
			if len(pods) > 0 {
				pod := d.choosePod(pods)
				at := slices.IndexFunc(rows, func(x *row) bool { return x.pod == pod })
				s.history.put(dev, from+i, pod, s.reading(d, rows[at], i))
			}
		}
	}
}

// hasSample reports whether anything was read in a step.
func (r *row) hasSample(i int) bool {
	return slices.ContainsFunc(r.values[:], func(cells []float32) bool { return i < len(cells) && cells[i] >= 0 })
}

// get returns a value, or -1 if it is unknown.
func (r *row) get(s quantity, i int) float64 {
	if r.values[s] == nil {
		return -1
	}
	return float64(r.values[s][i])
}

// reading combines a row's values at step i, preferring the profiling metrics. It also updates the GPU's memory
// size.
func (s *source) reading(d *device, r *row, i int) reading {
	x := reading{mean: r.get(engineMean, i), peak: r.get(enginePeak, i), profiled: r.get(enginePeak, i) >= 0, memMiB: r.get(memUsed, i)}
	if !x.profiled {
		x.mean = r.get(utilMean, i)
		x.peak = r.get(utilPeak, i)
	}
	x.smPeak = r.get(smPeak, i)
	if x.smPeak < 0 {
		x.smPeak = x.peak
	}
	if freeMiB := r.get(memFree, i); freeMiB >= 0 && x.memMiB >= 0 && d.instance == "" {
		b := s.history.boards[d.board]
		b.memMiB = max(b.memMiB, freeMiB+x.memMiB)
	}
	return x
}
