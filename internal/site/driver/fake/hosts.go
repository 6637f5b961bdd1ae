package fake

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/gpu"
)

// Host resources for each GPU are modelled on an 8 × H100 server with two 56-core CPUs and 2 TiB.
const (
	cpuMilliPerGPU = 14_000
	memMiBPerGPU   = 256 << 10
	hostsPerRack   = 4
)

// These limits keep a typo from exhausting memory. They are far above any real cluster.
const (
	maxHosts       = 100_000
	maxGPUsPerHost = 64
	maxGPUs        = 200_000
)

// ParseHosts parses a comma-separated list of host shapes. "8xH100-80GB" is one host with eight GPUs, and
// "200x8xH100-80GB" is 200 such hosts.
func ParseHosts(shape string) (out []gpu.HostInfo, err error) {
	var known []string
	for _, m := range gpu.Builtin() {
		known = append(known, m.Key)
	}
	total := 0
	for item := range strings.SplitSeq(shape, ",") {
		hosts, gpus, model, err := ParseShape(strings.TrimSpace(item))
		if err != nil {
			return nil, err
		}
		if !slices.Contains(known, model) {
			return nil, fmt.Errorf("hosts %q: GPU model %q is not known: there are %s", strings.TrimSpace(item), model, strings.Join(known, ", "))
		}
		total += hosts * gpus
		if len(out)+hosts > maxHosts || total > maxGPUs {
			return nil, fmt.Errorf("hosts %q are too many: expected at most %d hosts and %d GPUs in all", shape, maxHosts, maxGPUs)
		}
		for range hosts {
			out = append(out, fakeHost(len(out)+1, gpus, model))
		}
	}
	return out, nil
}

func fakeHost(n, gpus int, model string) gpu.HostInfo {
	h := gpu.HostInfo{
		Name:     fmt.Sprintf("fake-%04d", n),
		Driver:   "fake",
		CPUMilli: int64(gpus) * cpuMilliPerGPU,
		MemMiB:   int64(gpus) * memMiBPerGPU,
		Labels:   map[string]string{"rack": fmt.Sprintf("r%02d", (n-1)/hostsPerRack+1)},
	}
	for i := range gpus {
		h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: fmt.Sprintf("GPU-fa4e%04x-%04x-4000-8000-%012x", n>>16, n&0xffff, i), Model: model})
	}
	return h
}

// ParseShape splits one item of ParseHosts, whatever its GPU model.
func ParseShape(s string) (hosts, gpus int, model string, err error) {
	first, model, cut := strings.Cut(s, "x")
	gpus, err = strconv.Atoi(first)
	if err != nil || !cut {
		return 0, 0, "", fmt.Errorf("hosts %q are not understood: expected GPUSxMODEL such as 8xH100-80GB, or HOSTSxGPUSxMODEL such as 200x8xH100-80GB", s)
	}
	hosts = 1
	second, rest, cut := strings.Cut(model, "x")
	if n, err := strconv.Atoi(second); err == nil && cut { // Otherwise the x is part of the model's name.
		hosts = gpus
		gpus = n
		model = rest
	}
	switch {
	case hosts < 1 || hosts > maxHosts:
		return 0, 0, "", fmt.Errorf("hosts %q: %d hosts is out of range: expected 1 to %d", s, hosts, maxHosts)
	case gpus < 1 || gpus > maxGPUsPerHost:
		return 0, 0, "", fmt.Errorf("hosts %q: %d GPUs in one host is out of range: expected 1 to %d", s, gpus, maxGPUsPerHost)
	}
	return hosts, gpus, model, nil
}
