// Package workload reads public workload traces, and one format of our own, into rows
// that the simulator replays.
//
// Our own format is a CSV file with a header of these columns, in any order; all
// but the first two may be left out:
//
//	submit_s        when it was submitted, seconds since any fixed moment
//	duration_s      how long it runs once it has started, seconds
//	gpus            whole GPUs (1 if fraction and gpu_memory_mib are empty too)
//	fraction        of one GPU, above 0 and below 1
//	gpu_memory_mib  GPU memory it needs, MiB
//	tenant          the tenant that is charged
//	priority        high, normal or low
//	name            a display name
//	utilisation     share of its GPUs that it keeps busy, 0 to 1; empty = not known
//	class           training, inference or interactive (training if empty)
//	pool            that it is submitted to; empty = the only one
//
// Market and Notebooks generate workloads that no public trace has: inference services with their requests, and
// notebooks with their cells. WithUtilisationFromFile adds synthetic utilisation to a trace, and Restartable adds
// synthetic checkpointing.
//
// Reading costs a pass over the files and a sort of the tasks.
package workload

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/input"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// Trace is a workload. Times count from the first submission.
type Trace struct {
	Name      string
	Source    string // where the data comes from
	Licence   string
	Synthetic string    // describes the generated parts, if any
	Start     time.Time // of the first submission; zero if unknown
	Tasks     []Task    // sorted by Submit
	Hosts     []Host    // the original cluster, if known
	Skipped   []Skipped
	Warnings  []string // about columns and lines of its files that were not used

	read readTasks // empty once the trace is finalised
}

// Task is one job, pod or service in a trace.
type Task struct {
	Name         string
	Tenant       string
	Priority     string // high, normal or low
	Submit       time.Duration
	Duration     time.Duration
	GPUs         int      // whole GPUs
	Milli        int      // of one GPU, thousandths, when GPUs is 0
	GPUMemoryMiB int64    // per GPU or fractional GPU
	CPUMilli     int64    // thousandths of a core
	MemoryMiB    int64    // host memory
	Models       []string // GPU models it may run on; empty = any
	Utilisation  float64  // share of its GPUs kept busy, 0 to 1; negative = not known

	Class    string        // training, inference or interactive; "" = training
	Pool     string        // pool that it is submitted to; "" = the only one
	LoadTime time.Duration // from its start until it can serve or compute: a model's cold load
	UsedMiB  int64         // GPU memory in use while it runs; 0 = not known
	Grace    time.Duration // time allowed to checkpoint on a stop signal; 0 = it does not checkpoint
	Requests []Request     // sorted by At; a service or notebook computes only while serving a request
	Phases   []Phase       // a repeating cycle; empty = constant Utilisation

	AlwaysIdle bool // a service or notebook that gets no request at all
}

// ServesRequests reports whether the task is idle except during its Requests.
func (t *Task) ServesRequests() bool { return len(t.Requests) > 0 || t.AlwaysIdle }

// Classes of tasks.
const (
	Training    = "training"
	Inference   = "inference"
	Interactive = "interactive"
)

// Request is work that comes to a running task from outside, such as a call of a
// model or a cell of a notebook.
type Request struct {
	At       time.Duration // since the trace's start
	Duration time.Duration // service time
}

// Phase is a period of constant utilisation.
type Phase struct {
	For     time.Duration
	Compute float64 // mean share of its GPUs in use, 0 to 1
}

// Host is a machine of the cluster that the trace ran on.
type Host struct {
	Name      string
	GPUs      int
	Model     string
	CPUMilli  int64
	MemoryMiB int64
}

// Skipped counts rows that cannot be replayed.
type Skipped struct {
	Why   string
	Count int
}

func (s Skipped) String() string { return fmt.Sprintf("%d rows left out: %s", s.Count, s.Why) }

// Options configures Read. The zero value is valid.
type Options struct {
	Seed      uint64 // for generated traces and itp+openb
	OpenbPods string // pod list in an openb directory; default openb_pod_list_default.csv
}

// Error is an error in a trace file, with its position.
type Error = input.Error

func (t *Trace) skip(reason string) {
	if i := slices.IndexFunc(t.Skipped, func(s Skipped) bool { return s.Why == reason }); i >= 0 {
		t.Skipped[i].Count++
		return
	}
	t.Skipped = append(t.Skipped, Skipped{reason, 1})
}

// finalize sorts the tasks, and shifts all times so that the first submission is at 0.
func (t *Trace) finalize(path string) (*Trace, error) {
	t.takeReadTasks()
	if len(t.Tasks) == 0 {
		return nil, &Error{Path: path, Msg: "it holds no task that can be replayed"}
	}
	slices.SortStableFunc(t.Tasks, func(a, b Task) int { return cmp.Compare(a.Submit, b.Submit) })
	first := t.Tasks[0].Submit
	if t.Tasks[len(t.Tasks)-1].Submit-first > maxSeconds*time.Second {
		return nil, &Error{Path: path, Msg: "its submissions span more than 50 years: do all rows count from the same moment?"}
	}
	if !t.Start.IsZero() {
		t.Start = t.Start.Add(first)
	}
	for i := range t.Tasks {
		x := &t.Tasks[i]
		x.Submit -= first
		for k := range x.Requests {
			x.Requests[k].At = max(0, x.Requests[k].At-first)
		}
	}
	return t, nil
}

// Until returns the tasks submitted before d, with their requests before d.
func (t *Trace) Until(d time.Duration) *Trace {
	out := *t
	n, _ := slices.BinarySearchFunc(t.Tasks, d, func(x Task, d time.Duration) int { return cmp.Compare(x.Submit, d) })
	out.Tasks = slices.Clone(t.Tasks[:n])
	for i := range out.Tasks {
		x := &out.Tasks[i]
		k, _ := slices.BinarySearchFunc(x.Requests, d, func(r Request, d time.Duration) int { return cmp.Compare(r.At, d) })
		x.Requests = x.Requests[:k:k]
	}
	return &out
}

// Span is the time from the first submission to the last.
func (t *Trace) Span() time.Duration {
	if len(t.Tasks) == 0 {
		return 0
	}
	return t.Tasks[len(t.Tasks)-1].Submit
}

// RequestTime is the GPU time that all requests take.
func (t *Trace) RequestTime() (sum time.Duration) {
	for i := range t.Tasks {
		sum += totalServiceTime(t.Tasks[i].Requests)
	}
	return sum
}

// jitter is the maximum random delay of a task that Scale duplicates, so that copies do not arrive together.
const jitter = time.Hour

// Scale multiplies the trace's load by sampling or duplicating tasks. At 0.5 each task is kept with probability
// 1/2. At 2.5 it appears twice, and a third time with probability 1/2. Copies keep the original's request times.
func (t *Trace) Scale(load float64, seed uint64) *Trace {
	if load == 1 {
		return t
	}
	out := *t
	out.Tasks = nil
	rng := stats.NewRand(seed, 0x5ca1e)
	whole, part := math.Modf(load)
	for _, x := range t.Tasks {
		n := int(whole)
		if rng.Float64() < part {
			n++
		}
		for i := range n {
			c := x
			if i > 0 {
				c.Submit += time.Duration(rng.Int64N(int64(jitter)))
			}
			out.Tasks = append(out.Tasks, c)
		}
	}
	slices.SortStableFunc(out.Tasks, func(a, b Task) int { return cmp.Compare(a.Submit, b.Submit) })
	out.Synthetic = appendNote(t.Synthetic, fmt.Sprintf("load scaled by %g", load))
	return &out
}

// appendNote extends a Trace.Synthetic description.
func appendNote(before, more string) string {
	if before == "" {
		return more
	}
	return before + "; " + more
}
