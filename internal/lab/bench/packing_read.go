package bench

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/lab/published"
	"github.com/gpupool/gpupool/internal/lab/workload"
)

// packingInput is the experiment's cluster and pod lists.
type packingInput struct {
	hosts     []published.Host
	workloads []packingWorkload
}

type packingWorkload struct {
	name      string
	pods      []published.Task
	published map[string]float64 // the published mean GPU allocation in percent, by policy
}

func (in *packingInput) gpus() (n int) {
	for _, h := range in.hosts {
		n += h.GPUs
	}
	return n
}

// podLists returns the workload names and paths of the pod lists in a directory, sorted.
func podLists(dir string) (names, paths []string) {
	const prefix = "openb_pod_list_"
	paths, _ = filepath.Glob(filepath.Join(dir, prefix+"*.csv")) // A bad pattern matches nothing.
	for _, p := range paths {
		names = append(names, strings.TrimSuffix(strings.TrimPrefix(filepath.Base(p), prefix), ".csv"))
	}
	return names, paths
}

// readPacking reads a directory of Alibaba's openb trace. If only is not empty, it selects pod lists by name.
func readPacking(dir string, only []string) (*packingInput, error) {
	hosts, err := workload.Nodes(dir)
	if err != nil {
		return nil, err
	}
	in := &packingInput{}
	for _, h := range hosts {
		if h.GPUs > 0 {
			in.hosts = append(in.hosts, published.Host{CPUMilli: h.CPUMilli, MemMiB: h.MemoryMiB, GPUs: h.GPUs, Model: h.Model})
		}
	}
	if len(in.hosts) == 0 {
		return nil, &workload.Error{Path: dir, Msg: "no host has a GPU"}
	}
	figures, err := workload.PublishedAllocations(dir)
	if err != nil {
		return nil, err
	}
	names, paths := podLists(dir)
	if len(names) == 0 {
		return nil, &workload.Error{Path: dir, Msg: "no pod list: expected openb_pod_list_NAME.csv"}
	}
	for _, name := range only {
		if !slices.Contains(names, name) {
			return nil, optionErrorf("workload %q is not known: there are %s", name, strings.Join(names, ", "))
		}
	}
	for i, name := range names {
		if len(only) > 0 && !slices.Contains(only, name) {
			continue
		}
		w := packingWorkload{name: name, published: figures[name]}
		shapes, err := workload.Shapes(paths[i])
		if err != nil {
			return nil, err
		}
		for _, x := range shapes {
			w.pods = append(w.pods, podOf(x))
		}
		if err := w.check(paths[i], in.gpus()); err != nil {
			return nil, err
		}
		in.workloads = append(in.workloads, w)
	}
	return in, nil
}

// podOf converts a task for the baselines, which express a fraction as one GPU with Milli below 1000.
func podOf(x workload.Task) published.Task {
	out := published.Task{CPUMilli: x.CPUMilli, MemMiB: x.MemoryMiB, GPUs: x.GPUs, Milli: x.Milli, Models: x.Models}
	switch {
	case x.Milli > 0:
		out.GPUs = 1
	case x.GPUs > 0:
		out.Milli = milliGPU
	}
	return out
}
