package commands

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// setResources turns a job's options into a layout: its node and task counts, and its GPUs and CPUs on each node. For
// example, --gpus=16 on hosts with 8 GPUs becomes 2 nodes with 8 GPUs each. Each node of the job is one member of a
// gang, and several of them may run on one host. s.nodeTypes lists the types of host that the job may use.
func (inv *invocation) setResources(s *submission, opts job.Options) (err error) {
	s.job.Request, err = job.ParseResources(opts)
	if err != nil {
		return err
	}
	if err := inv.selectNodes(s, opts); err != nil {
		return err
	}
	inv.warnIgnoredHosts(s, opts)
	memory := opts.Last("mem", "mem-per-cpu", "mem-per-gpu")
	if _, ok := job.ParseMemory(memory.Value); !ok && memory.Name != "" {
		return console.BadOption("Invalid --%s specification %q: expected a size such as 4000 (MiB) or 16G", memory.Name, memory.Value)
	}
	request := s.job.Request
	layout := s.chooseLayout(opts, memory)
	if layout.Nodes < request.Nodes {
		inv.Warnf("can't run %d processes on %d nodes, setting nnodes to %d", layout.Tasks, request.Nodes, layout.Nodes)
	}
	if request.GPUs%layout.Nodes != 0 {
		inv.Warnf("--gpus=%d is rounded up to %d, because each of the %d nodes gets the same number",
			request.GPUs, layout.GPUs*layout.Nodes, layout.Nodes)
	}

	memoryMiB := layout.MemoryMiB(memory)
	if mode := opts.Get("exclusive"); mode == "user" || mode == "mcs" {
		inv.Warnf("--exclusive=%s has no effect: the job has its GPUs to itself, but not its nodes", mode)
	} else if opts.Has("exclusive") && inv.takeWholeNodes(s, &layout, memoryMiB) {
		// The layout has grown, so --mem-per-cpu or --mem-per-gpu now gives more memory. Cap that growth at the job's
		// share of the host, in proportion to its CPUs.
		host := s.nodeTypes[0]
		hostShareMiB := host.MemoryMiB * int64(layout.CPUs) / int64(max(host.CPUs, layout.CPUs))
		memoryMiB = max(memoryMiB, min(layout.MemoryMiB(memory), hostShareMiB))
	}
	if memory.Name == "mem-per-gpu" && layout.GPUs == 0 {
		return errors.New("--mem-per-gpu needs GPUs: add --gpus, or use --mem")
	}

	if memoryMiB >= 1e6 {
		// The API accepts at most six digits, so send GiB, rounded down to three decimals. The server rounds that
		// back up to whole MiB.
		s.spec.Memory = fmt.Sprintf("%.3fGiB", float64(memoryMiB*1000/1024)/1000)
	} else if memoryMiB > 0 {
		s.spec.Memory = fmt.Sprintf("%dMiB", memoryMiB)
	}
	s.job.Layout = layout
	s.job.AsksPartition = (layout.GPUs > 0 || opts.Has("partition")) && len(gputype.PartitionsOf(s.site)) > 0
	return s.requestLayout()
}

// requestLayout puts the job's GPUs, CPUs and nodes into its task.
func (s *submission) requestLayout() (err error) {
	request, layout := s.job.Request, s.job.Layout
	kinds := ""
	if s.filteredByGPU {
		kinds = strings.Join(gputype.Models(s.nodeTypes), "|")
	}
	s.spec.GPUs, err = gpuRequest(layout.GPUs, cmp.Or(request.GPUType, kinds))
	if err != nil {
		return err
	}
	if layout.GPUs > 0 && migProfile(request.GPUType) != "" && kinds != "" {
		s.spec.GPUs += ":" + kinds
	}
	if _, err := work.ParseGPUs(s.spec.GPUs); err != nil {
		return fmt.Errorf("%s%w", console.ImpossibleRequest, err)
	}
	if layout.Nodes > 1 {
		s.spec.Members = layout.Nodes
		s.spec.Spread = true
	}

	// In gpupool, a CPU request is a limit as well as a reservation. So a GPU job that asks for no CPUs gets no
	// request, instead of being throttled to Slurm's default of one core. A job without GPUs must reserve that core, or
	// any number of such jobs would start at once.
	if layout.GPUs == 0 || layout.CPUs > 1 || request.CPUsPerTask > 0 || request.CPUsPerGPU > 0 {
		s.spec.CPUs = float64(layout.CPUs)
	}
	s.spec.Labels[labelPrefix+"ntasks"] = strconv.Itoa(layout.Tasks)
	return nil
}

// chooseLayout returns the layout on the fewest nodes that the options allow and that can hold the job. If none fits a
// node type, it returns the layout with the fewest nodes. request.Nodes is 0 if the job gave no node count.
func (s *submission) chooseLayout(opts job.Options, memory job.Option) job.Layout {
	request := s.job.Request
	if listed, _ := hostlist.Expand(opts.Get("nodelist")); request.Nodes == 0 && len(listed) > 1 {
		request.Nodes = len(listed)
	}
	layoutOf := func() job.Layout { // It reads request.Nodes, which the loop below increases.
		layout := request.Layout()
		if opts.Has("overcommit") {
			layout.CPUs = max(request.CPUsPerTask, request.CPUsPerGPU*layout.GPUs, request.MinCPUs, 1)
		}
		return layout
	}
	smallest := layoutOf()

	// The node count may grow up to the MAX of --nodes=MIN-MAX or, if none was given, to one node for each task or GPU.
	maxNodes := request.Nodes
	if _, upper, isRange := strings.Cut(opts.Get("nodes"), "-"); isRange {
		maxNodes, _ = strconv.Atoi(upper)
	} else if request.Nodes == 0 {
		maxNodes = max(smallest.Tasks, request.GPUs)
	}
	for request.Nodes = smallest.Nodes; request.Nodes <= min(maxNodes, job.MaxCount); request.Nodes++ {
		layout := layoutOf()
		if slices.ContainsFunc(s.nodeTypes, func(n apitype.NodeType) bool { return fits(layout, n, layout.MemoryMiB(memory)) }) {
			return layout
		}
	}
	return smallest
}

func fits(layout job.Layout, n apitype.NodeType, memoryMiB int64) bool {
	return layout.GPUs <= n.GPUs && layout.CPUs <= mostCPUs(n) && memoryMiB <= n.MemoryMiB
}

// mostCPUs is what one node of a job can have. The kinds of GPU in a host share all its CPUs.
func mostCPUs(n apitype.NodeType) int { return max(n.HostCPUs, n.CPUs) }

// takeWholeNodes implements --exclusive: it grows a layout to all GPUs and CPUs of the largest node type that can hold
// the job, and reports whether it did. If there are fewer such hosts than the job has nodes, several of its nodes share
// a host equally.
func (inv *invocation) takeWholeNodes(s *submission, layout *job.Layout, memoryMiB int64) bool {
	usable := slices.DeleteFunc(slices.Clone(s.nodeTypes), func(n apitype.NodeType) bool {
		tooSmall := layout.GPUs > n.GPUs || memoryMiB > n.MemoryMiB
		fewerGPUsThanNodes := n.GPUs > 0 && n.GPUs*len(n.Hosts) < layout.Nodes
		return tooSmall || fewerGPUsThanNodes
	})
	// selectNodes has cleared GPUType, unless it names a MIG profile or a model that the pool lacks.
	if len(usable) == 0 || s.job.Request.GPUType != "" {
		inv.Warnf("--exclusive has no effect: no whole nodes match the job, so it gets only the GPUs that --gres or --gpus ask for")
		return false
	}

	// Prefer a type with enough CPUs, then one with enough hosts, the default kind, the most GPUs, and the most hosts.
	rank := func(n apitype.NodeType) []int {
		return []int{min(mostCPUs(n), layout.CPUs), min(len(n.Hosts), layout.Nodes), map[bool]int{true: 1}[n.Default], n.GPUs, len(n.Hosts)}
	}
	node := slices.MaxFunc(usable, func(a, b apitype.NodeType) int { return slices.Compare(rank(a), rank(b)) })
	nodesPerHost := job.CeilDiv(layout.Nodes, len(node.Hosts))
	s.nodeTypes = []apitype.NodeType{node}
	s.filteredByGPU = true
	s.job.StepGPUs = layout.GPUs // Steps still default to the GPUs that the job asked for.
	layout.GPUs = max(layout.GPUs, node.GPUs/nodesPerHost)
	// Take the host's CPUs in proportion to the GPUs. If that gives none, as on a host without GPUs, split them
	// equally.
	layout.CPUs = max(layout.CPUs, cmp.Or(node.CPUs*layout.GPUs/max(node.GPUs, 1), node.CPUs/nodesPerHost))
	if nodesPerHost > 1 {
		inv.Warnf("--exclusive: the job's %d nodes share %d host(s), and get %d GPUs each", layout.Nodes, len(node.Hosts), layout.GPUs)
	}
	return true
}

// gpuRequest returns the GPUs of one node in the syntax of gpupool run --gpus.
func gpuRequest(count int, gpuType string) (string, error) {
	if count == 0 || gpuType == "" {
		return strconv.Itoa(count), nil
	}
	profile := migProfile(gpuType)
	switch {
	case profile == "":
		return fmt.Sprintf("%d:%s", count, gpuType), nil
	case count > 1:
		return "", fmt.Errorf("%d MIG instances of type %s are requested: a node of a job can have only one", count, gpuType)
	}
	return profile, nil
}

// migProfile returns the profile that a GPU type names, often with the model first: a100_1g.5gb.
func migProfile(gpuType string) string {
	return regexp.MustCompile(`\d+g\.\d+gb$`).FindString(gpuType)
}
