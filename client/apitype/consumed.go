package apitype

// Consumed is a task's resource usage, over all its members and attempts. CPU time and host memory are
// added when a member ends, and are measured only for processes on the server's own machine.
type Consumed struct {
	UserCPUSeconds   float64  `json:"user_cpu_seconds,omitempty"`
	SystemCPUSeconds float64  `json:"system_cpu_seconds,omitempty"`
	MaxRSSKiB        int64    `json:"max_rss_kib,omitempty" doc:"Peak resident memory of its largest process"`
	GPUUtilization   *float64 `json:"gpu_utilization,omitempty" doc:"Mean compute utilisation of its GPUs, 0 to 1; absent if they were never sampled"`
	GPUMemoryMiB     int64    `json:"gpu_memory_mib,omitempty" doc:"Peak of the sampled memory on all its GPUs together"`
}
