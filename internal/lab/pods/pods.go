// Package pods measures how fast a real Kubernetes control plane binds pods to simulated nodes, with and without
// gpupool. It covers both the device plugin and dynamic resource allocation (DRA). Everything runs locally: a
// thousand nodes and a few thousand pods take 2 GiB and several minutes.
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

// Options configures Measure.
type Options struct {
	Program      string // path of the gpupool binary
	Manifests    fs.FS  // gpupool's Kubernetes manifests
	Nodes        int    // at least 10, with 8 GPUs each
	Pods         int    // one-GPU pods per variant
	Waiting      int    // additional pods that stay queued
	ExactDevices bool   // with DRA, gpupool chooses each GPU and not only its node
	Progress     func(done, total int)
}

// Result is the result of Measure.
type Result struct {
	Experiment string   `json:"experiment"`
	Nodes      int      `json:"nodes"`
	GPUs       int      `json:"gpus"`
	Pods       int      `json:"pods"`
	Waiting    int      `json:"waiting"`
	Runs       []Run    `json:"runs"`
	ReclaimS   float64  `json:"reclaim_s"`    // time to bind an 8-GPU Job on a full cluster
	CannotFitS float64  `json:"cannot_fit_s"` // time to explain why an 80-GPU gang waits on a full cluster
	ServerMiB  float64  `json:"server_memory_mib"`
	Notes      []string `json:"notes"`
	WallS      float64  `json:"wall_s"`
}

// Run is the binding throughput of one variant.
type Run struct {
	Name           string  `json:"name"`
	PodsPerS       float64 `json:"pods_per_s"` // from first creation to last binding; the median of the rounds
	Min            float64 `json:"pods_per_s_least"`
	Max            float64 `json:"pods_per_s_most"`
	RatioToPlain   float64 `json:"of_plain"` // median ratio to plain Kubernetes in the same round
	APIServerCPUMS float64 `json:"apiserver_cpu_ms_per_pod"`

	SchedulerCPUMS   float64 `json:"scheduler_cpu_ms_per_pod"`
	ControllersCPUMS float64 `json:"controllers_cpu_ms_per_pod"` // kube-controller-manager
}

// rounds is the number of measurements per variant. Variants are interleaved, so that drift in the machine's speed
// affects them equally.
const rounds = 3

// variantWebhook gates pods with the webhook. The other gpupool variants use the admission policy.
const variantWebhook = "gpupool-webhook"

// variantExact has gpupool choose each DRA device. With Options.ExactDevices, gpupool-dra does that instead.
const variantExact = "gpupool-dra-exact"

// jobsSuffix marks the variants whose pods are created by Jobs. The others create bare pods.
const jobsSuffix = "-jobs"

// variants lists the setups to compare on a device-plugin or DRA cluster. Plain Kubernetes comes first. Kueue is
// included if it has been built.
func (c *cluster) variants(dra bool) []string {
	switch {
	case dra && c.opts.ExactDevices:
		return []string{"dra", "gpupool-dra"}
	case dra:
		return []string{"dra", "gpupool-dra", variantExact}
	}
	names := []string{"plain", "gpupool"}
	if c.hasPolicies() {
		names = append(names, variantWebhook)
	}
	if c.HasKueue() {
		names = append(names, "kueue")
	}
	names = append(names, "plain"+jobsSuffix, "gpupool"+jobsSuffix)
	if c.HasKueue() {
		names = append(names, "kueue"+jobsSuffix)
	}
	return names
}

// Measure measures how fast pods are placed, with gpupool and without.
func Measure(ctx context.Context, o Options) (*Result, error) {
	began := time.Now()
	r := &Result{
		Experiment: "kubernetes",
		Nodes:      o.Nodes,
		GPUs:       8 * o.Nodes,
		Pods:       o.Pods,
		Waiting:    o.Waiting,
		Notes: []string{
			"etcd, the apiserver, the scheduler and the controllers are real, and on this machine; " +
				"nodes are simulated, and their pods need no time to start or end",
			fmt.Sprintf("the variants ran interleaved, %d times each; rates are medians", rounds),
			fmt.Sprintf("%s: the pods are those of Jobs with a parallelism of %d, and are compared with plain%[1]s; the others are bare pods",
				jobsSuffix, podsPerJob),
			"kueue-jobs: Kueue admits each Job whole and chooses no nodes; in the other variants each pod is queued by itself",
			"dra: the GPUs are in ResourceSlices, and pods still request nvidia.com/gpu",
		},
	}
	exact := variantExact
	if o.ExactDevices {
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

// measure runs the variants on a fresh cluster and adds their results.
func (r *Result) measure(ctx context.Context, o Options, dra bool) error {
	c, err := newCluster(ctx, o, dra)
	if err != nil {
		return err
	}
	defer c.close()
	podsPerRound := max(1, o.Pods/rounds)
	variants := c.variants(dra)
	if !dra {
		r.Notes = append(r.Notes, c.noteOnAdmission())
	}
	if !dra && !c.HasKueue() {
		r.Notes = append(r.Notes, "Kueue is not built, so it was skipped: build it with scripts/controlplane.sh kueue in a checkout")
	}
	if err := c.createBacklog(ctx); err != nil {
		return err
	}
	rates := map[string][]float64{}
	ratiosToPlain := map[string][]float64{}
	cpu := map[string][]time.Duration{}
	done := len(r.Runs) * rounds
	for range rounds {
		for _, variant := range variants {
			if cpu[variant] == nil {
				cpu[variant] = make([]time.Duration, len(metered))
			}
			wall, err := c.round(ctx, variant, podsPerRound, cpu[variant])
			if err != nil {
				return fmt.Errorf("%s: %w", variant, err)
			}
			rates[variant] = append(rates[variant], float64(podsPerRound)/wall.Seconds())
			// Compare with the latest rate of plain Kubernetes, which has already run in this round.
			plain := rates[variants[0]]
			if strings.HasSuffix(variant, jobsSuffix) {
				plain = rates["plain"+jobsSuffix]
			}
			ratiosToPlain[variant] = append(ratiosToPlain[variant], rates[variant][len(rates[variant])-1]/plain[len(plain)-1])
			done++
			if o.Progress != nil {
				o.Progress(done, rounds*(len(c.variants(false))+len(c.variants(true))))
			}
		}
	}
	for _, variant := range variants {
		x := rates[variant]
		perPod := func(i int) float64 { return cpu[variant][i].Seconds() * 1000 / float64(podsPerRound*rounds) }
		r.Runs = append(r.Runs, Run{
			Name:             variant,
			PodsPerS:         stats.Median(x),
			Min:              slices.Min(x),
			Max:              slices.Max(x),
			RatioToPlain:     stats.Median(ratiosToPlain[variant]),
			APIServerCPUMS:   perPod(0),
			SchedulerCPUMS:   perPod(1),
			ControllersCPUMS: perPod(2),
		})
	}
	if !dra {
		if r.ReclaimS, r.CannotFitS, err = c.measureFullCluster(ctx); err != nil {
			return err
		}
	}
	r.ServerMiB = max(r.ServerMiB, c.peakMiB)
	return nil
}

// Page renders one row per variant.
func (r *Result) Page(bool) htmlreport.Page {
	s := htmlreport.Section{Head: []string{"way", "pods/s", "least to most", "of plain", "apiserver CPU/pod", "scheduler", "controllers"}}
	for _, x := range r.Runs {
		s.AddTextRow(
			x.Name, fmt.Sprintf("%.0f", x.PodsPerS), fmt.Sprintf("%.0f to %.0f", x.Min, x.Max), fmt.Sprintf("%.0f %%", 100*x.RatioToPlain),
			fmt.Sprintf("%.1f ms", x.APIServerCPUMS), fmt.Sprintf("%.1f ms", x.SchedulerCPUMS), fmt.Sprintf("%.1f ms", x.ControllersCPUMS),
		)
	}
	s.Conclusions = []string{
		fmt.Sprintf("on a full cluster a job gets 8 GPUs by preemption in %.2f s, and a gang of 80 GPUs is reported as unschedulable in %.2f s",
			r.ReclaimS, r.CannotFitS),
		fmt.Sprintf("gpupool serve has used %.0f MiB of memory", r.ServerMiB),
	}
	return htmlreport.Page{
		Title:    fmt.Sprintf("Pods on %d nodes of 8 GPUs", r.Nodes),
		Sections: []htmlreport.Section{s},
		Notes:    r.Notes,
	}
}

// metered lists the control plane components whose CPU time is reported, in the order of Run's fields.
var metered = []string{controlplane.APIServer, controlplane.Scheduler, controlplane.Controller}

// round places pods through one variant, deletes them, and adds the CPU time of the metered components to cpu.
func (c *cluster) round(ctx context.Context, variant string, pods int, cpu []time.Duration) (wall time.Duration, err error) {
	if strings.HasPrefix(variant, "kueue") {
		if err := c.startKueue(ctx); err != nil {
			return 0, err
		}
		defer c.StopComponent(controlplane.Kueue, syscall.SIGTERM)
	}
	if strings.HasPrefix(variant, "gpupool") {
		exactDevices := variant == variantExact || c.opts.ExactDevices && variant == "gpupool-dra"
		if err := c.startServer(ctx, exactDevices); err != nil {
			return 0, err
		}
		defer c.stopServer()
	}
	// Place one untimed pod first, to wait until the newly started controller has synced with the cluster.
	namespace := "by-" + variant
	if err := c.place(ctx, namespace, 1); err != nil {
		return 0, err
	}
	if err := c.clear(ctx, namespace); err != nil {
		return 0, err
	}
	for i, program := range metered {
		// CPUTime is cumulative. Subtracting it now and adding it afterwards adds only this round's CPU time.
		cpu[i] -= c.CPUTime(program)
	}
	began := time.Now()
	if err := c.place(ctx, namespace, pods); err != nil {
		return 0, err
	}
	wall = time.Since(began)
	for i, program := range metered {
		cpu[i] += c.CPUTime(program)
	}
	return wall, c.clear(ctx, namespace)
}

// place creates pods and waits until all are bound.
func (c *cluster) place(ctx context.Context, namespace string, pods int) error {
	bound := make(chan error, 1)
	go func() { bound <- c.waitBound(ctx, namespace, pods) }()
	create := c.makePods
	if strings.HasSuffix(namespace, jobsSuffix) {
		create = c.makeJobs
	}
	if err := create(ctx, namespace, pods, 1 /* gpus */); err != nil {
		return err
	}
	return <-bound
}
