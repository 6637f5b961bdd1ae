package metrics

import (
	"slices"
	"strconv"
	"strings"

	dto "github.com/prometheus/client_model/go"

	"github.com/gpupool/gpupool/internal/server/loop"
)

// Per-GPU series dominate in a large cluster. They bypass the registry, which would validate and sort them at every
// scrape, and are built here once for each state snapshot (loop.View).

// gpuCache holds the per-GPU metric families of one view.
type gpuCache struct {
	view     *loop.View
	readings []reading // measured usage, indexed like view.GPUs; compute is negative if unknown
	families []*dto.MetricFamily
}

func (c *gpuCache) setView(v *loop.View, rs []reading) {
	if c.view != v {
		c.view = v
		c.readings = rs
		c.families = nil
	}
}

// gpuFamily is one of the metrics that each GPU has.
type gpuFamily struct {
	name, help string
	labels     []string                        // in addition to gpuLabels
	value      func(r reading) (float64, bool) // false omits the series
}

// gpuLabels returns the common labels, sorted as the exposition formats require.
func gpuLabels() []string { return []string{"gpu", "host", "model", "pool"} }

func gpuFamilies() []gpuFamily {
	return []gpuFamily{
		{"gpupool_gpu_held_ratio", "Allocated fraction of a GPU.", nil,
			func(r reading) (float64, bool) { return float64(r.heldMilli) / 1000, true }},
		{"gpupool_gpu_info", "Always 1; the uuid label matches NVIDIA's tools.", []string{"uuid"},
			func(reading) (float64, bool) { return 1, true }},
		{"gpupool_gpu_memory_used_bytes", "GPU memory in use.", nil,
			func(r reading) (float64, bool) {
				return float64(r.memMiB) * mib, r.compute >= 0
			}},
		{"gpupool_gpu_usable", "1 if the GPU is schedulable, 0 if it is suspect, broken or unreachable.", nil,
			func(r reading) (float64, bool) {
				return boolToFloat(r.usable), true
			}},
		{"gpupool_gpu_utilisation_ratio", "Compute utilisation of a GPU; 0 if unallocated, absent if not measured.", nil,
			func(r reading) (float64, bool) { return r.compute, r.compute >= 0 }},
	}
}

func (m *Metrics) defineGPUs() {
	for _, f := range gpuFamilies() {
		m.define("gauge", f.name, f.help, slices.Concat(gpuLabels(), f.labels))
	}
}

// Gather implements prometheus.Gatherer. A follower exports only its process metrics, so that sums across servers
// count the cluster once.
func (m *Metrics) Gather() ([]*dto.MetricFamily, error) {
	if m.isFollower.Load() {
		return m.followerRegistry.Gather()
	}
	out, err := m.registry.Gather()
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.gpus.families == nil && m.gpus.view != nil {
		m.gpus.families = buildGPUs(m.gpus.view, m.gpus.readings, m.opts.MaxGPUs)
	}
	out = append(out, m.gpus.families...)
	slices.SortFunc(out, func(a, b *dto.MetricFamily) int { return strings.Compare(a.GetName(), b.GetName()) })
	return out, nil
}

// buildGPUs builds a series for each GPU up to a limit. The remaining GPUs are aggregated by pool and model:
// ratios are averaged, and bytes are summed.
func buildGPUs(v *loop.View, rs []reading, limit int) (out []*dto.MetricFamily) {
	shown := min(limit, len(v.GPUs))
	labels := make([][]*dto.LabelPair, shown)
	for i := range labels {
		g := &v.GPUs[i]
		labels[i] = labelPairs(gpuLabels(), strconv.Itoa(i), v.Hosts[g.Host].Name, g.Model, v.Hosts[g.Host].Pool)
	}
	for _, f := range gpuFamilies() {
		// The protobuf types need pointers. Pointing into these arrays avoids three allocations for each series.
		metrics := make([]dto.Metric, shown)
		gauges := make([]dto.Gauge, shown)
		values := make([]float64, shown)
		list := make([]*dto.Metric, 0, shown)
		for i := range shown {
			if v.GPUs[i].ID == "" { // The GPU was removed.
				continue
			}
			x, known := f.value(rs[i])
			if !known {
				continue
			}
			values[i] = x
			gauges[i].Value = &values[i]
			metrics[i].Gauge = &gauges[i]
			metrics[i].Label = labels[i]
			if len(f.labels) > 0 { // The only extra label is the UUID.
				metrics[i].Label = append(slices.Clip(labels[i]), labelPairs(f.labels, v.GPUs[i].ID)...)
			}
			list = append(list, &metrics[i])
		}
		if len(f.labels) == 0 {
			list = append(list, aggregateRemainingGPUs(f, v, rs, shown)...)
		}
		if len(list) > 0 {
			out = append(out, &dto.MetricFamily{Name: &f.name, Help: &f.help, Type: dto.MetricType_GAUGE.Enum(), Metric: list})
		}
	}
	return out
}

func aggregateRemainingGPUs(f gpuFamily, v *loop.View, rs []reading, from int) (list []*dto.Metric) {
	sums := map[gpuGroup]float64{}
	counts := map[gpuGroup]float64{}
	for i := from; i < len(v.GPUs); i++ {
		g := &v.GPUs[i]
		if x, known := f.value(rs[i]); known && g.ID != "" {
			k := gpuGroup{v.Hosts[g.Host].Pool, g.Model}
			sums[k] += x
			counts[k]++
		}
	}
	for k, x := range sums {
		if !strings.HasSuffix(f.name, "_bytes") {
			x /= counts[k]
		}
		list = append(list, &dto.Metric{
			Gauge: &dto.Gauge{Value: &x},
			Label: labelPairs(gpuLabels(), otherLabel, otherLabel, k.model, k.pool),
		})
	}
	return list
}

func labelPairs(names []string, values ...string) (out []*dto.LabelPair) {
	for i, v := range values {
		out = append(out, &dto.LabelPair{Name: &names[i], Value: &v})
	}
	return out
}
