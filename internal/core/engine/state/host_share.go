package state

import (
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// MustLeaveCPUAndMemForGPUs reports whether a task is barred from the GPUs' share, because it requests CPU or memory
// but no GPU. A task with QuotaOnlyMilli does use GPUs, which kube-scheduler chooses. Adopted pods, which gpupool did
// not create, are exempt: kube-scheduler decides for them.
func (p *Pool) MustLeaveCPUAndMemForGPUs(s *work.Spec) bool {
	r := &s.Request
	return p.HostShare > 0 &&
		r.NeedsNoGPU() && r.QuotaOnlyMilli == 0 &&
		(r.CPUMilli > 0 || r.MemMiB > 0) &&
		s.AdoptedWorkload == ""
}

// GPUShareOf is the CPU and memory of a host that belong to its GPUs. One CPU is always left for other tasks.
func (p *Pool) GPUShareOf(h *placement.Host) (cpuMilli, memMiB int64) {
	if len(h.GPUs) == 0 {
		return 0, 0
	}
	return min(int64(p.HostShare*float64(h.Info.CPUMilli)), max(h.Info.CPUMilli-1000, 0)),
		int64(p.HostShare * float64(h.Info.MemMiB))
}

// CheckHostShare rejects a task without GPUs that would not fit beside the GPUs' share even on empty hosts.
func (en *Env) CheckHostShare(p *Pool, s *work.Spec) error {
	if !p.MustLeaveCPUAndMemForGPUs(s) || !en.Cluster.HasHosts(p.Name) {
		return nil
	}
	r := s.Request
	var members int64 // how many gang members the empty hosts could hold
	var maxCPU, maxMem int64
	for _, h := range en.Cluster.Hosts {
		if h.Removed() || h.Pool != p.Name || !en.Cluster.AllowsHost(&r, h) {
			continue
		}
		shareCPU, shareMem := p.GPUShareOf(h)
		cpu := h.Info.CPUMilli - shareCPU
		mem := h.Info.MemMiB - shareMem
		maxCPU, maxMem = max(maxCPU, cpu), max(maxMem, mem)
		members += min(membersThatFit(r.CPUMilli, cpu), membersThatFit(r.MemMiB, mem))
	}
	if members >= int64(r.MemberCount()) {
		return nil
	}
	return work.Errorf(work.CodeImpossible, "tasks without GPUs can have at most %g CPUs and %s of memory on a host of pool %s, "+
		"because %s of each host is kept for its GPUs: "+
		"request less, or ask an admin to lower allocation.gpu_host_share",
		float64(maxCPU)/1000, work.FormatMiB(maxMem), p.Name, Percent(p.HostShare))
}

func membersThatFit(perMember, available int64) int64 {
	if perMember == 0 {
		return work.MaxMembers
	}
	return available / perMember
}
