package job

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/slurm/console"
)

// Resources is the resource request of a job or step. Zero means that an option was not given.
type Resources struct {
	Nodes        int    `json:"nodes,omitempty"`
	Tasks        int    `json:"tasks,omitempty"`
	TasksPerNode int    `json:"tasks_per_node,omitempty"`
	TasksPerGPU  int    `json:"tasks_per_gpu,omitempty"`
	CPUsPerTask  int    `json:"cpus_per_task,omitempty"`
	CPUsPerGPU   int    `json:"cpus_per_gpu,omitempty"`
	MinCPUs      int    `json:"min_cpus,omitempty"`
	GPUs         int    `json:"gpus,omitempty"`
	GPUsPerNode  int    `json:"gpus_per_node,omitempty"`
	GPUsPerTask  int    `json:"gpus_per_task,omitempty"`
	GPUType      string `json:"gpu_type,omitempty"`
}

// MaxCount bounds every count, so that their products do not overflow.
const MaxCount = 1 << 16

// ParseResources reads the options that count nodes, tasks, CPUs and GPUs.
func ParseResources(opts Options) (Resources, error) {
	var r Resources
	for _, count := range []struct {
		name string
		to   *int
	}{
		{"nodes", &r.Nodes}, {"ntasks", &r.Tasks}, {"ntasks-per-node", &r.TasksPerNode}, {"ntasks-per-gpu", &r.TasksPerGPU},
		{"cpus-per-task", &r.CPUsPerTask}, {"cpus-per-gpu", &r.CPUsPerGPU}, {"mincpus", &r.MinCPUs},
	} {
		if !opts.Has(count.name) {
			continue
		}
		text := opts.Get(count.name)
		if count.name == "nodes" {
			text, _, _ = strings.Cut(text, "-") // For a range MIN-MAX, use MIN.
		}
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 || n > MaxCount {
			return r, console.Failf("Invalid numeric value %q for --%s: expected 1 to %d", opts.Get(count.name), count.name, MaxCount)
		}
		*count.to = n
	}
	err := r.parseGPUs(opts)
	return r, err
}

// parseGPUs reads --gpus, --gpus-per-node, --gpus-per-task and --gres. The last occurrence of each counts.
// --gres=gpu:N means the same as --gpus-per-node=N, and the larger count wins if both are given.
func (r *Resources) parseGPUs(opts Options) error {
	requests := Options{opts.Last("gpus"), opts.Last("gpus-per-node"), opts.Last("gpus-per-task")}
	// Split only the last --gres at its commas.
	for _, gres := range (Options{opts.Last("gres")}).List("gres") {
		kind, rest, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(gres, "gres:"), "gres/"), ":")
		switch {
		case strings.EqualFold(kind, "none"): // --gres=none requests nothing.
		case kind == "gpu":
			requests = append(requests, Option{Name: "gres", Value: cmp.Or(rest, "1")})
		default:
			return console.Failf("Invalid generic resource (gres) specification %q: expected gpu[:TYPE][:COUNT]", gres)
		}
	}
	counts := map[string]*int{"gpus": &r.GPUs, "gpus-per-node": &r.GPUsPerNode, "gres": &r.GPUsPerNode, "gpus-per-task": &r.GPUsPerTask}
	for _, request := range requests {
		if request.Name == "" { // The option was not given.
			continue
		}
		gpuType, n, ok := parseGPUCount(request.Value)
		if !ok {
			return console.Failf("Invalid generic resource (gres) specification %q in --%s: expected [TYPE:]COUNT, such as 2 for any two GPUs",
				request.Value, request.Name)
		}
		if gpuType != "" && r.GPUType != "" && gpuType != r.GPUType {
			return fmt.Errorf("GPU types %s and %s are both requested: a job has GPUs of one type", r.GPUType, gpuType)
		}
		r.GPUType = cmp.Or(gpuType, r.GPUType)
		*counts[request.Name] = max(*counts[request.Name], n)
	}
	return nil
}

// parseGPUCount reads COUNT, TYPE or TYPE:COUNT.
func parseGPUCount(text string) (gpuType string, count int, ok bool) {
	gpuType, number, typed := strings.Cut(text, ":")
	if !typed {
		gpuType, number = "", text
		if strings.Trim(text, "+-.0123456789") != "" { // It does not look like a number, so it is a type.
			gpuType, number = text, "1"
		}
	}
	n, err := strconv.ParseUint(number, 10, 16)
	return gpuType, int(n), err == nil && !strings.ContainsAny(gpuType, ", ")
}

// Layout is how a job or step is spread over nodes. Every node gets the same resources.
type Layout struct {
	Nodes int `json:"nodes"`
	Tasks int `json:"tasks"`
	GPUs  int `json:"gpus"` // per node
	CPUs  int `json:"cpus"` // per node
}

// Layout returns the layout on the fewest nodes that the request allows. It derives the node count, then the task
// count, and then sizes every node for the first one, which has the most tasks. For example, --nodes=2 --ntasks=5
// --gpus-per-task=1 puts 3 tasks on the first node, so both nodes get 3 GPUs and 3 CPUs.
func (r Resources) Layout() Layout {
	l := Layout{Nodes: r.Nodes, Tasks: r.Tasks}
	if l.Nodes == 0 {
		l.Nodes = 1
		if r.Tasks > 0 && r.TasksPerNode > 0 {
			l.Nodes = CeilDiv(r.Tasks, r.TasksPerNode)
		} else if r.GPUs > 0 && r.GPUsPerNode > 0 {
			l.Nodes = CeilDiv(r.GPUs, r.GPUsPerNode)
		}
	}
	totalGPUs := max(r.GPUs, r.GPUsPerNode*l.Nodes)
	switch {
	case l.Tasks > 0: // --ntasks was given.
	case r.TasksPerNode > 0:
		l.Tasks = r.TasksPerNode * l.Nodes
	case r.TasksPerGPU > 0 && totalGPUs > 0:
		l.Tasks = r.TasksPerGPU * totalGPUs
	case r.GPUsPerTask > 0 && r.GPUs > 0:
		l.Tasks = max(r.GPUs/r.GPUsPerTask, 1)
	default:
		l.Tasks = l.Nodes
	}
	l.Nodes = min(l.Nodes, l.Tasks)
	firstNodeTasks := l.TasksOn(0)
	l.GPUs = max(r.GPUsPerNode, CeilDiv(r.GPUs, l.Nodes), r.GPUsPerTask*firstNodeTasks)
	if r.TasksPerGPU > 0 {
		l.GPUs = max(l.GPUs, CeilDiv(firstNodeTasks, r.TasksPerGPU))
	}
	l.CPUs = max(firstNodeTasks*max(r.CPUsPerTask, 1), r.CPUsPerGPU*l.GPUs, r.MinCPUs)
	return l
}

// TasksOn returns the number of tasks on a node. The first nodes take the remainder.
func (l Layout) TasksOn(node int) int { return CeilDiv(l.Tasks-node, l.Nodes) }

// TasksPerNode formats the distribution as SLURM_TASKS_PER_NODE has it, such as "3,2(x2)".
func (l Layout) TasksPerNode() string {
	larger := l.Tasks % l.Nodes // the number of nodes with one extra task
	rest := Repeated(l.Tasks/l.Nodes, l.Nodes-larger)
	if larger == 0 {
		return rest
	}
	return Repeated(l.TasksOn(0), larger) + "," + rest
}

// Repeated formats a value for several nodes as Slurm does, such as "2(x4)".
func Repeated(value, times int) string {
	if times == 1 {
		return strconv.Itoa(value)
	}
	return fmt.Sprintf("%d(x%d)", value, times)
}

// CeilDiv divides, and rounds up.
func CeilDiv(a, b int) int { return (a + b - 1) / b }

// ParseMemory reads a size whose default unit is MiB, and returns MiB.
func ParseMemory(text string) (int, bool) {
	unit := strings.TrimLeft(text, "0123456789")
	n, err := strconv.ParseUint(strings.TrimSuffix(text, unit), 10, 31)
	shiftToKiB, known := map[string]int{"K": 0, "": 10, "M": 10, "G": 20, "T": 30}[strings.TrimSuffix(strings.ToUpper(unit), "B")]
	mib := CeilDiv(int(n)<<shiftToKiB, 1024)
	return mib, err == nil && known && mib < 1<<31 && !strings.EqualFold(unit, "B")
}

// MemoryMiB is the memory of one node under --mem, --mem-per-cpu or --mem-per-gpu.
func (l Layout) MemoryMiB(memory Option) int64 {
	mib, _ := ParseMemory(memory.Value)
	return int64(mib) * int64(map[string]int{"mem": 1, "mem-per-cpu": l.CPUs, "mem-per-gpu": l.GPUs}[memory.Name])
}
