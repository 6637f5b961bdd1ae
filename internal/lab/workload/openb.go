package workload

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"

	"github.com/gpupool/gpupool/internal/input"
)

// openbModels turns openb's names of GPU models into ours. G2 and G3 are names
// that hide the model; they stay.
var openbModels = map[string]string{"P100": "P100-16GB", "V100M16": "V100-16GB", "V100M32": "V100-32GB"}

// hostGPUs is as many GPUs as gpupool takes in one host; more is a mistake.
const hostGPUs = 64

func modelName(s string) string { return cmp.Or(openbModels[s], s) }

// openbPriority maps Kubernetes' quality of service: latency-sensitive and
// guaranteed pods are high, best-effort ones low.
var openbPriority = map[string]string{"LS": "high", "Guaranteed": "high", "Burstable": "normal", "BE": "low"}

// readOpenb reads a folder of Alibaba's openb: one pod list and the nodes.
func readOpenb(dir string, o Options) (*Trace, error) {
	t := &Trace{Name: "openb"}
	pods := filepath.Join(dir, cmp.Or(o.OpenbPods, defaultPods))
	if err := t.readFile(pods); err != nil {
		return nil, err
	}
	var err error
	if t.Hosts, err = Nodes(dir); err != nil {
		return nil, err
	}
	return t.settle(dir)
}

// addPods reads a pod list. A pod's duration is its deletion less its scheduling
// (its creation where that is empty).
func (t *Trace) addPods(tab *table) error {
	tab.need(podColumns)
	t.Source, t.Licence = "Alibaba openb, gpu-v2023 (alibaba/clusterdata; the simulator's repository that carries the lists)", "Apache-2.0"
	return tab.eachRow(func() {
		priority := openbPriority[tab.Text("qos")]
		if priority == "" {
			tab.reject("qos: expected LS, Guaranteed, Burstable or BE, got %q", tab.Text("qos"))
		}
		x := tab.podRequest()
		x.Name, x.Tenant, x.Priority, x.Utilisation = tab.Text("name"), "openb", priority, -1
		x.Submit = tab.seconds("creation_time")
		if tab.Text("deletion_time") == "" {
			t.skip("their deletion is not known")
			return
		}
		deleted, started := tab.seconds("deletion_time"), x.Submit
		if tab.Text("scheduled_time") != "" {
			started = tab.seconds("scheduled_time")
		}
		if x.Duration = deleted - started; x.Duration <= 0 {
			t.skip("they ran for no time")
			return
		}
		t.Tasks = append(t.Tasks, x)
	})
}

// podRequest reads the resources that a pod requests.
func (t *table) podRequest() Task {
	x := Task{CPUMilli: t.count("cpu_milli", maxAmount), MemoryMiB: t.count("memory_mib", maxAmount), GPUs: int(t.count("num_gpu", hostGPUs))}
	if milli := t.count("gpu_milli", 1000); x.GPUs == 1 && milli > 0 && milli < 1000 {
		x.GPUs, x.Milli = 0, int(milli)
	}
	if spec := t.Text("gpu_spec"); spec != "" {
		for m := range strings.SplitSeq(spec, "|") {
			x.Models = append(x.Models, modelName(m))
		}
	}
	return x
}

// Shapes reads the requests of a pod list, without their times.
func Shapes(path string) ([]Task, error) {
	return parseFile(path, func(path string, r io.Reader) (pods []Task, err error) {
		tab := newTable(path, r, input.TableOptions{}, "cpu_milli", "memory_mib", "num_gpu", "gpu_milli")
		err = tab.eachRow(func() { pods = append(pods, tab.podRequest()) })
		return pods, err
	})
}

// Nodes reads the hosts with GPUs in a folder of openb.
func Nodes(dir string) ([]Host, error) { return parseFile(filepath.Join(dir, gpuNodes), readNodes) }

// readNodes reads a node list.
func readNodes(path string, r io.Reader) (hosts []Host, err error) {
	tab := newTable(path, r, input.TableOptions{})
	tab.need(nodeColumns)
	seen := map[string]bool{}
	err = tab.eachRow(func() {
		h := Host{Name: tab.Text("sn"), Model: modelName(tab.Text("model"))}
		if h.Name == "" || seen[h.Name] {
			tab.reject("sn: expected a name that no other node has, got %q", h.Name)
		}
		seen[h.Name] = true
		if h.GPUs = int(tab.count("gpu", hostGPUs)); h.GPUs > 0 && h.Model == "" {
			tab.reject("model: expected a GPU model, got nothing")
		}
		h.CPUMilli, h.MemoryMiB = tab.count("cpu_milli", maxAmount), tab.count("memory_mib", maxAmount)
		hosts = append(hosts, h)
	})
	return hosts, err
}

// PublishedAllocations reads published.csv in a folder of openb: the mean GPU allocation in percent, by
// workload and policy. The file is optional.
func PublishedAllocations(dir string) (map[string]map[string]float64, error) {
	const column = "allocation_percent_mean"
	out, err := parseFile(filepath.Join(dir, "published.csv"), func(path string, r io.Reader) (map[string]map[string]float64, error) {
		out := map[string]map[string]float64{}
		tab := newTable(path, r, input.TableOptions{}, "workload", "policy", column)
		return out, tab.eachRow(func() {
			if name := tab.Text("workload"); tab.Text(column) != "" {
				if out[name] == nil {
					out[name] = map[string]float64{}
				}
				out[name][tab.Text("policy")] = tab.number(column, 100)
			}
		})
	})
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return out, err
}

// readMixed puts the shapes of openb's pods with one GPU or less on ITP's arrivals
// and durations.
func readMixed(dir string, o Options) (*Trace, error) {
	for _, sub := range []string{"itp", "openb"} {
		if _, err := os.Stat(filepath.Join(dir, sub)); err != nil {
			return nil, &Error{Path: filepath.Join(dir, "itp+openb"), Msg: fmt.Sprintf("this trace is made of the directories itp and openb in %s, and %s is not there", dir, sub)}
		}
	}
	itp, err := Read(filepath.Join(dir, "itp"), o)
	if err != nil {
		return nil, err
	}
	openb, err := Read(filepath.Join(dir, "openb"), o)
	if err != nil {
		return nil, err
	}
	var shapes []Task
	for _, x := range openb.Tasks {
		if x.GPUs == 1 || x.Milli > 0 {
			shapes = append(shapes, x)
		}
	}
	if len(shapes) == 0 {
		return nil, &Error{Path: dir, Msg: "openb's pod list has no pod with one GPU or less to take shapes from"}
	}
	rng := rand.New(rand.NewPCG(o.Seed, 0x0be7b))
	for i := range itp.Tasks {
		if x := &itp.Tasks[i]; x.GPUs == 1 {
			s := shapes[rng.IntN(len(shapes))]
			x.GPUs, x.Milli, x.CPUMilli, x.MemoryMiB = s.GPUs, s.Milli, s.CPUMilli, s.MemoryMiB
		}
	}
	itp.Name = "itp+openb"
	itp.Source += " and " + openb.Source
	itp.Licence += " and " + openb.Licence
	itp.Synthetic = fmt.Sprintf("arrivals, durations and larger tasks are ITP's; each task of one GPU took GPU share, CPU and memory of a random openb pod with one GPU or less (seed %d)", o.Seed)
	itp.Skipped = append(itp.Skipped, openb.Skipped...)
	return itp, nil
}
