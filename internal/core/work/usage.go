package work

import "time"

// Usage is what a task's programs consumed. A figure that was not measured is zero.
type Usage struct {
	UserCPU   time.Duration `json:"user_cpu,omitempty"`
	SystemCPU time.Duration `json:"system_cpu,omitempty"`
	MaxRSSKiB int64         `json:"max_rss_kib,omitempty"` // peak resident memory of the largest process

	GPUSampled time.Duration `json:"gpu_sampled,omitempty"`    // the time that the GPU samples cover
	GPUBusy    time.Duration `json:"gpu_busy,omitempty"`       // the busy part of that, averaged over the task's GPUs
	GPUMemMiB  int64         `json:"gpu_memory_mib,omitempty"` // peak GPU memory
}

// Plus combines the usage of two members or attempts: times add up, and peaks take the larger.
// Either may be nil, and neither is modified.
func (u *Usage) Plus(v *Usage) *Usage {
	if u == nil {
		return v
	}
	if v == nil {
		return u
	}
	return &Usage{
		UserCPU:    u.UserCPU + v.UserCPU,
		SystemCPU:  u.SystemCPU + v.SystemCPU,
		MaxRSSKiB:  max(u.MaxRSSKiB, v.MaxRSSKiB),
		GPUSampled: u.GPUSampled + v.GPUSampled,
		GPUBusy:    u.GPUBusy + v.GPUBusy,
		GPUMemMiB:  max(u.GPUMemMiB, v.GPUMemMiB),
	}
}
