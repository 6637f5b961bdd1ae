package loadtest

import (
	"fmt"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
)

// Shape is the size of a job in MLPerf Training or MLPerf Inference.
type Shape struct {
	Name    string
	Class   string  // training or inference
	GPUs    int     // in total
	Minutes float64 // time to train; 0 for inference, which has no end
}

// Shapes returns job sizes modelled on NVIDIA's submissions to MLPerf Training v4.0 to v5.1, and on
// the usual systems of MLPerf Inference.
func Shapes() []Shape {
	return []Shape{
		{"llama2-70b-lora", "training", 8, 28},
		{"gpt3-175b", "training", 3584, 10.9},
		{"gpt3-175b-large", "training", 11616, 3.4},
		{"llama31-405b", "training", 2496, 20.8},
		{"llama31-405b-ultra", "training", 5120, 10},
		{"llama31-8b", "training", 512, 5.2},
		{"flux1", "training", 1152, 12.5},
		{"llama2-70b-serving", "inference", 8, 0},
		{"resnet50-serving", "inference", 1, 0},
	}
}

// PoolSize is the size of the pool under test.
type PoolSize struct {
	GPUs    int `json:"gpus"`
	PerHost int `json:"gpus_per_host"` // on the largest host
	Hosts   int `json:"hosts"`         // number of hosts of that size
}

// spec returns a task that requests the shape as a gang of whole hosts, scaled down if the pool is smaller.
func (s Shape) spec(pool PoolSize) (spec apitype.TaskSpec, scaled bool) {
	spec = apitype.TaskSpec{Name: s.Name, Class: s.Class}
	gpusPerMember := min(s.GPUs, pool.PerHost)
	// A member is the gang's process on one host. The division rounds up, and max guards against a pool without GPUs.
	members := (s.GPUs + max(gpusPerMember, 1) - 1) / max(gpusPerMember, 1)
	scaled = members > max(pool.Hosts, 1) || gpusPerMember == 0
	members = min(members, max(pool.Hosts, 1))
	spec.GPUs = strconv.Itoa(gpusPerMember)
	if members > 1 {
		spec.Members = members
	}
	if s.Minutes > 0 {
		spec.Estimate = fmt.Sprintf("%ds", int(s.Minutes*60))
	}
	return spec, scaled
}
