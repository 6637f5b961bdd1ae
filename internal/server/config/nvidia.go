package config

// NVIDIA configures the real GPUs of this machine.
type NVIDIA struct {
	Adopt   []string `yaml:"adopt,omitempty" example:"[0, GPU-5a3c1f2e-0000-4000-8000-000000000001]" doc:"GPUs, by index or UUID, whose idle MIG instances are destroyed at startup. On other GPUs, existing instances are used as they are."`
	Exclude []string `yaml:"exclude,omitempty" example:"[7]" doc:"GPUs, by index or UUID, that gpupool does not use."`
	Ignore  []string `yaml:"ignore_processes,omitempty" example:"[obs, my-monitor*]" doc:"Programs, by name or glob, that do not cordon a GPU when they use it outside gpupool. Graphics processes of up to 1 GiB, as on a desktop, are always ignored."`
	KeepMIG bool     `yaml:"keep_mig" default:"false" doc:"Keep every GPU's MIG mode and instances as they are. Fractions then use the existing instances, or are shares of a GPU whose MIG mode is off."`
	Lock    bool     `yaml:"lock" default:"false" doc:"Restrict the device nodes to root and to the users who hold a GPU through gpupool."`
	Sharing string   `yaml:"sharing" default:"mps" enum:"mps,time-slices" doc:"How tasks share a GPU without MIG: by MPS, which limits memory, if nvidia-cuda-mps-control is installed; or by time-slicing."`
	DCGM    string   `yaml:"dcgm" default:"" example:"http://127.0.0.1:9400/metrics" doc:"Metrics URL of a dcgm-exporter on this machine, for the utilization of MIG instances on Ampere, which NVML does not report. Empty: none."`
	Library string   `yaml:"library" default:"" doc:"Path of the NVML library. Empty: the system's libnvidia-ml.so.1."`
	Timeout Duration `yaml:"timeout" default:"10s" doc:"Deadline of an NVML call, after which the helper process is restarted. MIG instance calls get three times as long, a change of MIG mode six times."`
}
