package engine

import (
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A GPU is useless without CPU and memory, so a pool keeps a fraction of each host for its GPUs (work.Pool.HostShare).
// Tasks without GPUs get the rest. They do not borrow what running GPU tasks leave unused, because nothing could take
// it back for the next GPU task.

// keepsHostShare reports whether a task must stay out of the GPUs' share. kube-scheduler decides that for others' pods.
func (p *pool) keepsHostShare(s *work.Spec) bool {
	r := &s.Request
	return p.HostShare > 0 && r.HostOnly() && r.QuotaMilli == 0 && (r.CPUMilli > 0 || r.MemMiB > 0) && s.Adopted == ""
}

// gpuShareOf is the CPU and memory of a host that belong to its GPUs. One CPU is always left for other tasks.
func (p *pool) gpuShareOf(h *placement.Host) (cpuMilli, memMiB int64) {
	if len(h.GPUs) == 0 {
		return 0, 0
	}
	return min(int64(p.HostShare*float64(h.Info.CPUMilli)), max(h.Info.CPUMilli-1000, 0)), int64(p.HostShare * float64(h.Info.MemMiB))
}

// keptForGPUs is the CPU and memory that tasks without GPUs must leave free on a host: the share of its free GPUs, and
// what each task with GPUs does not hold of its own.
func (pl *placer) keptForGPUs(h *placement.Host) (cpuMilli, memMiB int64) {
	shareCPU, shareMem := pl.pools.byName[h.Pool].gpuShareOf(h)
	cpuMilli, memMiB = shareCPU, shareMem
	all := int64(1000 * max(len(h.GPUs), 1))
	for _, l := range pl.leases.onHost[h.Number] {
		for _, p := range l.Parts {
			if milli := int64(milli(p.Slices)); p.Host == h.Number && p.Phase != PhaseFreed {
				cpuMilli -= min(p.CPUMilli, shareCPU*milli/all)
				memMiB -= min(p.MemMiB, shareMem*milli/all)
			}
		}
	}
	return cpuMilli, memMiB
}

// checkHostShare rejects a task without GPUs that would not fit beside the GPUs' share even on empty hosts.
func (en *env) checkHostShare(p *pool, s *work.Spec) error {
	if !p.keepsHostShare(s) || !en.cluster.HasHosts(p.Name) {
		return nil
	}
	r, members := s.Request, int64(0)
	var mostCPU, mostMem int64
	for _, h := range en.cluster.Hosts {
		if h.Gone() || h.Pool != p.Name || !en.cluster.AllowsHost(&r, h) {
			continue
		}
		cpu, mem := p.gpuShareOf(h)
		cpu, mem = h.Info.CPUMilli-cpu, h.Info.MemMiB-mem
		mostCPU, mostMem = max(mostCPU, cpu), max(mostMem, mem)
		members += min(timesFits(r.CPUMilli, cpu), timesFits(r.MemMiB, mem))
	}
	if members >= int64(r.Count()) {
		return nil
	}
	return work.Errorf(work.CodeImpossible, "tasks without GPUs can have at most %g CPUs and %s of memory on a host of pool %s, because %s of each host is kept for its GPUs: "+
		"request less, or ask an admin to lower allocation.gpu_host_share", float64(mostCPU)/1000, work.FormatMiB(mostMem), p.Name, percent(p.HostShare))
}

func timesFits(need, has int64) int64 {
	if need == 0 {
		return work.MaxMembers
	}
	return has / need
}
