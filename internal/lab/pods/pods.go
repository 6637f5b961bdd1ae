// Package pods measures how fast a real Kubernetes control plane gets pods onto simulated nodes, by itself and through
// gpupool, whether a device plugin tells of the GPUs or a driver for dynamic resource allocation (DRA). All of it runs on this machine: a thousand nodes and some thousand pods take two GiB and minutes.
package pods

import (
	"context"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/lab/htmlreport"
	"github.com/gpupool/gpupool/internal/lab/stats"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
)

// Options say what to measure.
type Options struct {
	Program  string // gpupool's own, which serves the cluster
	Objects  fs.FS  // what a cluster must have for it
	Nodes    int    // of 8 GPUs, 10 or more
	Pods     int    // that each way places, a GPU for each
	Waiting  int    // pods that wait in gpupool's line beside those that it places
	Exact    bool   // with DRA the pool chooses each GPU, not only its node
	Progress func(done, total int)
}

// Result is what was measured.
type Result struct {
	Experiment string   `json:"experiment"`
	Nodes      int      `json:"nodes"`
	GPUs       int      `json:"gpus"`
	Pods       int      `json:"pods"`
	Waiting    int      `json:"waiting"`
	Runs       []Run    `json:"runs"`
	ReclaimS   float64  `json:"reclaim_s"`    // from a job of 8 GPUs to its pod on a node, every GPU taken
	CannotFitS float64  `json:"cannot_fit_s"` // from a gang of 80 GPUs to the event that says why it waits, every GPU taken
	ServerMiB  float64  `json:"server_memory_mib"`
	Notes      []string `json:"notes"`
	WallS      float64  `json:"wall_s"`
}

// Run is how fast pods of one GPU came onto nodes.
type Run struct {
	Name     string  `json:"name"`
	PodsPerS float64 `json:"pods_per_s"`               // from the first that was made to the last that was bound: the median of the rounds
	Least    float64 `json:"pods_per_s_least"`         // of the rounds
	Most     float64 `json:"pods_per_s_most"`          // likewise
	OfPlain  float64 `json:"of_plain"`                 // that rate as a share of the cluster's without gpupool, in the same turn: the median
	CPUMS    float64 `json:"apiserver_cpu_ms_per_pod"` // of a core

	SchedulerCPUMS   float64 `json:"scheduler_cpu_ms_per_pod"`
	ControllersCPUMS float64 `json:"controllers_cpu_ms_per_pod"` // kube-controller-manager
}

// rounds is how often each way is measured, in turns, so that a machine that gets slower is so to both.
const rounds = 3

// wayWebhook gates pods with the webhook. The other ways through gpupool use the admission policy.
const wayWebhook = "gpupool-webhook"

// wayExact has gpupool choose each DRA device. With Options.Exact, gpupool-dra does that instead.
const wayExact = "gpupool-dra-exact"

// ofJobs ends the names of the ways whose pods are created by Jobs. The others create bare pods.
const ofJobs = "-jobs"

// ways are how pods get onto nodes: by the cluster alone first, then through gpupool, and through Kueue where it is built. A
// cluster's GPUs are those of a device plugin or of a DRA driver.
func (c *cluster) ways(dra bool) []string {
	switch {
	case dra && c.o.Exact:
		return []string{"dra", "gpupool-dra"}
	case dra:
		return []string{"dra", "gpupool-dra", wayExact}
	}
	ways := []string{"plain", "gpupool"}
	if c.hasPolicies() {
		ways = append(ways, wayWebhook)
	}
	if c.HasKueue() {
		ways = append(ways, "kueue")
	}
	ways = append(ways, "plain"+ofJobs, "gpupool"+ofJobs)
	if c.HasKueue() {
		ways = append(ways, "kueue"+ofJobs)
	}
	return ways
}

// Measure measures how fast pods are placed, with gpupool and without.
func Measure(ctx context.Context, o Options) (*Result, error) {
	began := time.Now()
	r := &Result{Experiment: "kubernetes", Nodes: o.Nodes, GPUs: 8 * o.Nodes, Pods: o.Pods, Waiting: o.Waiting, Notes: []string{
		"etcd, the apiserver, the scheduler and the controllers are real, and on this machine; nodes are simulated, and their pods need no time to start or end",
		fmt.Sprintf("the ways took turns, %d times each; rates are medians", rounds),
		fmt.Sprintf("%s: the pods are those of Jobs with a parallelism of %d, and are compared with plain%[1]s; the others are bare pods", ofJobs, podsPerJob),
		"kueue-jobs: Kueue admits each Job whole and chooses no nodes; in the other ways each pod is queued by itself",
		"dra: the GPUs are in ResourceSlices, and pods ask for nvidia.com/gpu as ever",
	}}
	exact := wayExact
	if o.Exact {
		exact = "gpupool-dra"
	}
	r.Notes = append(r.Notes, exact+": gpupool chooses each GPU (kubernetes.exact_devices)")
	for _, dra := range []bool{false, true} {
		if err := r.measure(ctx, o, dra); err != nil {
			return nil, err
		}
	}
	r.WallS = time.Since(began).Seconds()
	return r, nil
}

// measure adds what is found on a cluster of its own.
func (r *Result) measure(ctx context.Context, o Options, dra bool) error {
	c, err := newCluster(ctx, o, dra)
	if err != nil {
		return err
	}
	defer c.close()
	each, ways := max(1, o.Pods/rounds), c.ways(dra)
	if !dra {
		r.Notes = append(r.Notes, c.noteOnAdmission())
	}
	if !dra && !c.HasKueue() {
		r.Notes = append(r.Notes, "Kueue is not built, so it is not beside them: scripts/controlplane.sh kueue does that in a checkout")
	}
	if err := c.crowd(ctx); err != nil {
		return err
	}
	rates, shares, cpu := map[string][]float64{}, map[string][]float64{}, map[string][]time.Duration{}
	done := len(r.Runs) * rounds
	for range rounds {
		for _, way := range ways {
			if cpu[way] == nil {
				cpu[way] = make([]time.Duration, len(metered))
			}
			wall, err := c.round(ctx, way, each, cpu[way])
			if err != nil {
				return fmt.Errorf("%s: %w", way, err)
			}
			rates[way] = append(rates[way], float64(each)/wall.Seconds())
			plain := rates[ways[0]]
			if strings.HasSuffix(way, ofJobs) {
				plain = rates["plain"+ofJobs]
			}
			shares[way] = append(shares[way], rates[way][len(rates[way])-1]/plain[len(plain)-1])
			done++
			if o.Progress != nil {
				o.Progress(done, rounds*(len(c.ways(false))+len(c.ways(true))))
			}
		}
	}
	for _, way := range ways {
		x := rates[way]
		perPod := func(i int) float64 { return cpu[way][i].Seconds() * 1000 / float64(each*rounds) }
		r.Runs = append(r.Runs, Run{way, stats.Median(x), slices.Min(x), slices.Max(x), stats.Median(shares[way]), perPod(0), perPod(1), perPod(2)})
	}
	if !dra {
		if r.ReclaimS, r.CannotFitS, err = c.full(ctx); err != nil {
			return err
		}
	}
	r.ServerMiB = max(r.ServerMiB, c.peak)
	return nil
}

// Page shows the ways beside each other.
func (r *Result) Page(bool) htmlreport.Page {
	s := htmlreport.Section{Head: []string{"way", "pods/s", "least to most", "of plain", "apiserver CPU/pod", "scheduler", "controllers"}}
	for _, x := range r.Runs {
		s.Rows = append(s.Rows, []string{
			x.Name, fmt.Sprintf("%.0f", x.PodsPerS), fmt.Sprintf("%.0f to %.0f", x.Least, x.Most), fmt.Sprintf("%.0f %%", 100*x.OfPlain),
			fmt.Sprintf("%.1f ms", x.CPUMS), fmt.Sprintf("%.1f ms", x.SchedulerCPUMS), fmt.Sprintf("%.1f ms", x.ControllersCPUMS),
		})
	}
	s.After = []string{
		fmt.Sprintf("on a full cluster a job of 8 GPUs has them after %.2f s, and a gang of 80 is told after %.2f s that it does not fit", r.ReclaimS, r.CannotFitS),
		fmt.Sprintf("gpupool serve has used %.0f MiB of memory", r.ServerMiB),
	}
	return htmlreport.Page{Title: fmt.Sprintf("Pods on %d nodes of 8 GPUs", r.Nodes), Sections: []htmlreport.Section{s}, Notes: r.Notes}
}

// metered are the programs whose CPU time is reported, in the order of Run's fields.
var metered = []string{controlplane.APIServer, controlplane.Scheduler, controlplane.Controller}

// round places pods in one of the ways, deletes them again, and adds the CPU time of the metered
// programs to cpu.
func (c *cluster) round(ctx context.Context, way string, pods int, cpu []time.Duration) (wall time.Duration, err error) {
	if strings.HasPrefix(way, "kueue") {
		if err := c.kueue(ctx); err != nil {
			return 0, err
		}
		defer c.Down(controlplane.Kueue, syscall.SIGTERM)
	}
	if strings.HasPrefix(way, "gpupool") {
		if err := c.serve(ctx, way == wayExact || c.o.Exact && way == "gpupool-dra"); err != nil {
			return 0, err
		}
		defer c.rest()
	}
	// One untimed pod shows that a controller which has just started has caught up with the cluster.
	namespace := "by-" + way
	if err := c.place(ctx, namespace, 1); err != nil {
		return 0, err
	}
	if err := c.clear(ctx, namespace); err != nil {
		return 0, err
	}
	for i, program := range metered {
		cpu[i] -= c.CPU(program)
	}
	began := time.Now()
	if err := c.place(ctx, namespace, pods); err != nil {
		return 0, err
	}
	wall = time.Since(began)
	for i, program := range metered {
		cpu[i] += c.CPU(program)
	}
	return wall, c.clear(ctx, namespace)
}

// place creates pods and waits until all are bound.
func (c *cluster) place(ctx context.Context, namespace string, pods int) error {
	bound := make(chan error, 1)
	go func() { bound <- c.bound(ctx, namespace, pods) }()
	create := c.makePods
	if strings.HasSuffix(namespace, ofJobs) {
		create = c.makeJobs
	}
	if err := create(ctx, namespace, pods, 1); err != nil {
		return err
	}
	return <-bound
}
