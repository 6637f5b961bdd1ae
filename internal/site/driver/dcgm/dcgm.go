// Package dcgm scrapes GPU utilization from NVIDIA's dcgm-exporter. Missing and implausible values are reported as
// unknown. Each Read costs one HTTP request.
package dcgm

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// Whole is the instance number of a whole GPU.
const Whole = -1

// Usage is the utilization of a GPU or MIG instance. A shared device has one entry for each pod.
type Usage struct {
	GPU      string  // UUID
	Instance int     // or Whole
	Pod      string  // NAMESPACE/NAME; empty if unallocated or not reported
	Compute  float64 // fraction of the last interval in which it was active; negative if unknown
	MemMiB   int64   // in use; negative if unknown
}

const maxResponseBytes = 16 << 20

// Read scrapes the exporter at url. The result is sorted by GPU, instance and pod.
func Read(ctx context.Context, client *http.Client, url string) ([]Usage, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("expected 200 OK, got %s", resp.Status)
	}
	return Parse(io.LimitReader(resp.Body, maxResponseBytes))
}

// field describes a metric that we read. Version 4.9 of the exporter changed names and units.
type field struct {
	scale       float64 // converts to a fraction or to MiB
	perInstance bool    // also valid for MIG instances
	memory      bool
}

var fields = map[string]field{
	"DCGM_FI_DEV_GPU_UTIL":              {scale: 0.01},
	"DCGM_FI_DEV_GPU_UTIL_RATIO":        {scale: 1},
	"DCGM_FI_PROF_GR_ENGINE_ACTIVE":     {scale: 1, perInstance: true},
	"DCGM_FI_PROF_GR_ENGINE_UTIL_RATIO": {scale: 1, perInstance: true},
	"DCGM_FI_DEV_FB_USED":               {scale: 1, perInstance: true, memory: true},
	"DCGM_FI_DEV_FB_USED_BYTES":         {scale: 1. / (1 << 20), perInstance: true, memory: true},
}

// Parse parses an exporter's metrics. If two metrics measure the same quantity, the higher value wins, so a busy
// GPU is never reported idle.
func Parse(r io.Reader) ([]Usage, error) {
	text, err := filterMetrics(r)
	if err != nil {
		return nil, err
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(text)
	if err != nil {
		return nil, err
	}
	var out []Usage
	for name, f := range fields {
		for _, m := range families[name].GetMetric() {
			u := parseLabels(m)
			if u.GPU == "" || u.Instance != Whole && !f.perInstance {
				continue
			}
			i, ok := slices.BinarySearchFunc(out, u, compare)
			if !ok {
				out = slices.Insert(out, i, u)
			}
			switch v := m.GetUntyped().GetValue() * f.scale; { // DCGM reports a huge sentinel for a value that it cannot measure.
			case f.memory && v >= 0 && v < 1<<30:
				out[i].MemMiB = max(out[i].MemMiB, int64(v))
			case !f.memory && v >= 0 && v < 2:
				out[i].Compute = max(out[i].Compute, min(v, 1))
			}
		}
	}
	return out, nil
}

func compare(a, b Usage) int {
	return cmp.Or(cmp.Compare(a.GPU, b.GPU), cmp.Compare(a.Instance, b.Instance), cmp.Compare(a.Pod, b.Pod))
}

// filterMetrics drops the metrics that we do not read, to save parsing them. It also drops TYPE comments, so
// every sample is untyped.
func filterMetrics(r io.Reader) (io.Reader, error) {
	var out bytes.Buffer
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		name, _, hasLabels := bytes.Cut(bytes.TrimSpace(lines.Bytes()), []byte("{"))
		_, wanted := fields[string(name)]
		mayBeMalformed := !hasLabels && len(name) > 0 && name[0] != '#' // Keep it, so that the parser can reject it.
		if wanted || mayBeMalformed {
			out.Write(lines.Bytes())
			out.WriteByte('\n')
		}
	}
	return &out, lines.Err()
}

func parseLabels(m *dto.Metric) Usage {
	u := Usage{Instance: Whole, Compute: -1, MemMiB: -1}
	namespace, pod := "", ""
	for _, l := range m.GetLabel() {
		switch v := l.GetValue(); l.GetName() {
		case "UUID", "uuid":
			u.GPU = v
		case "GPU_I_ID":
			if n, err := strconv.Atoi(v); err == nil {
				u.Instance = n
			}
		case "namespace", "pod_namespace": // Older exporters use the pod_ prefix.
			namespace = v
		case "pod", "pod_name":
			pod = v
		}
	}
	if pod != "" {
		u.Pod = namespace + "/" + pod
	}
	return u
}
