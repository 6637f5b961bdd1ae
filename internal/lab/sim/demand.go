package sim

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// specBuilder converts trace tasks to specs on demand, because a million specs would take over 300 MB.
//
// A task that exceeds the largest host becomes a gang of equal members. Fractional requests accept any isolation.
// GPU models that the cluster lacks are dropped from requests, so that a trace can be replayed on other hardware.
type specBuilder struct {
	tasks       []workload.Task
	maxHostGPUs int
	models      []string    // the cluster's GPU models
	pools       []work.Pool // the first is the default for missing or unknown pool names
}

func newSpecBuilder(t *workload.Trace, hosts []gpu.HostInfo, pools []work.Pool) (*specBuilder, error) {
	for i := range t.Tasks {
		if _, err := work.ParsePriority(t.Tasks[i].Priority); err != nil {
			return nil, fmt.Errorf("trace %s, task %d: %w", t.Name, i+1, err)
		}
	}
	d := &specBuilder{tasks: t.Tasks, models: modelNames(hosts), pools: pools}
	for _, h := range hosts {
		d.maxHostGPUs = max(d.maxHostGPUs, len(h.GPUs))
	}
	return d, nil
}

// spec overwrites s with the spec of the trace's task i.
func (b *specBuilder) spec(i int, s *work.Spec) {
	x := &b.tasks[i]
	pr, _ := work.ParsePriority(x.Priority) // newSpecBuilder validated it.
	*s = work.Spec{
		Name:     x.Name,
		Tenant:   tenantOf(x),
		Pool:     b.pools[0].Name,
		Priority: pr,
		Class:    work.Class(x.Class),
		Request:  b.request(x),
		Command:  replayCommand,
		TTL:      -1, // The task never expires in the queue.
	}
	if x.Grace > 0 { // The task checkpoints when it is stopped, so it can be resized by a restart.
		s.Grace = x.Grace
		s.OnResize = work.ResizeRestart
	}
	for k := range b.pools {
		if b.pools[k].Name == x.Pool {
			s.Pool = x.Pool
		}
	}
}

func (b *specBuilder) request(x *workload.Task) work.Request {
	r := work.Request{GPUs: x.GPUs, Milli: x.Milli, GPUMemMiB: x.GPUMemoryMiB, CPUMilli: x.CPUMilli, MemMiB: x.MemoryMiB}
	if r.IsFractional() {
		r.Isolation = work.IsolationAny
	}
	for _, m := range x.Models {
		if slices.Contains(b.models, m) {
			r.Models = append(r.Models, m)
		}
	}
	if r.GPUs > b.maxHostGPUs && b.maxHostGPUs > 0 {
		memberGPUs := gpusPerMember(r.GPUs, b.maxHostGPUs)
		r.GPUs, r.Members = memberGPUs, r.GPUs/memberGPUs
	}
	return r
}

func tenantOf(x *workload.Task) string { return cmp.Or(x.Tenant, "default") }

var replayCommand = []string{"replay"}

// gpusPerMember returns the greatest common divisor of a task's and a host's GPU counts, so that members fill hosts
// exactly.
func gpusPerMember(taskGPUs, hostGPUs int) int {
	for n := hostGPUs; n > 1; n-- {
		if taskGPUs%n == 0 && hostGPUs%n == 0 {
			return n
		}
	}
	return 1
}

// requestedMilli returns a request's size in thousandths of a GPU. A memory-only request counts as its fraction of
// memMiB.
func requestedMilli(r work.Request, memMiB int64) int64 {
	memberMilli := int64(r.GPUs)*1000 + int64(r.Milli)
	if memberMilli == 0 && r.GPUMemMiB > 0 && memMiB > 0 {
		memberMilli = min((r.GPUMemMiB*1000+memMiB-1)/memMiB, 1000)
	}
	return memberMilli * int64(r.MemberCount())
}

// GPUSeconds returns the total GPU time that a trace requests. A memory-only request counts as its fraction of the
// first GPU's memory.
func GPUSeconds(t *workload.Trace, hosts []gpu.HostInfo) float64 {
	sum := 0.0
	for _, r := range demandRows(t, hosts) {
		sum += r.milli / 1000 * (r.end - r.submit)
	}
	return sum
}

func tenantsOf(t *workload.Trace) []string {
	seen := map[string]bool{}
	for i := range t.Tasks {
		seen[tenantOf(&t.Tasks[i])] = true
	}
	return slices.Sorted(maps.Keys(seen))
}

// modelNames lists the hosts' GPU models in the order in which they first appear.
func modelNames(hosts []gpu.HostInfo) (names []string) {
	for _, h := range hosts {
		for _, g := range h.GPUs {
			if !slices.Contains(names, g.Model) {
				names = append(names, g.Model)
			}
		}
	}
	return names
}

// modelsOf finds the hosts' GPU models in the built-in table. An unknown model has no MIG and no memory size.
func modelsOf(hosts []gpu.HostInfo) (models []gpu.Model, geometries []*gpu.Geometry) {
	builtin := gpu.Builtin()
	for _, key := range modelNames(hosts) {
		m := gpu.Model{Key: key}
		if i := slices.IndexFunc(builtin, func(m gpu.Model) bool { return m.Key == key }); i >= 0 {
			m = builtin[i]
		}
		models = append(models, m)
		geometries = append(geometries, gpu.NewGeometry(m))
	}
	return models, geometries
}

// Geometries returns the MIG geometries of built-in GPU models.
func Geometries(models ...string) (out []*gpu.Geometry) {
	for _, m := range gpu.Builtin() {
		if slices.Contains(models, m.Key) {
			out = append(out, gpu.NewGeometry(m))
		}
	}
	return out
}

// ParseHosts reads a cluster shape such as 200x8xH100-80GB.
func ParseHosts(shape string) ([]gpu.HostInfo, error) { return fake.ParseHosts(shape) }

// FakeHost returns a simulated host, whose GPUs are named after it.
func FakeHost(h workload.Host) gpu.HostInfo {
	info := gpu.HostInfo{Name: h.Name, Driver: "fake", CPUMilli: h.CPUMilli, MemMiB: h.MemoryMiB}
	for i := range h.GPUs {
		info.GPUs = append(info.GPUs, gpu.GPUInfo{ID: fmt.Sprintf("%s-%d", h.Name, i), Model: h.Model})
	}
	return info
}

// HostsOf returns the cluster that a trace describes.
func HostsOf(t *workload.Trace) (out []gpu.HostInfo) {
	for _, h := range t.Hosts {
		out = append(out, FakeHost(h))
	}
	return out
}

// GPUCount is the number of GPUs of a cluster.
func GPUCount(hosts []gpu.HostInfo) int {
	n := 0
	for _, h := range hosts {
		n += len(h.GPUs)
	}
	return n
}
