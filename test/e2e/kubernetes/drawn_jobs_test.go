package kubernetes

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
)

// This file draws and judges what can fail a Job that is healthy: changes of a node's labels, deadlines, failure policies,
// slow init containers and ResourceQuotas.

// drawHazards has a stream of its own, so that the rest of a seed's case stays as it was.
func (c *drawnCase) drawHazards() {
	r := rand.New(rand.NewPCG(uint64(c.Seed), 1))
	c.Relabel = oneOf(r, "", "lost", "late", "changed", "capacity")
	c.RivalHasQuota = r.IntN(2) == 0
	for i := range c.Workloads {
		w := &c.Workloads[i]
		w.Downloads = w.Kind != "model" && r.IntN(4) == 0
		if w.isJob() {
			w.Deadline = r.IntN(2) == 0
			w.Policy = oneOf(r, "", "", "FailJob at 42", "FailJob at 143", "Count at 143")
		}
	}
}

func (w drawnWorkload) isJob() bool { return w.ends() && w.Kind != "pod" }

// withHazards completes the spec of a Job. Its deadline outlasts the test; see jobFaults.
func (w drawnWorkload) withHazards(spec object) object {
	if w.Deadline {
		spec["activeDeadlineSeconds"] = 3600
	}
	var action string
	var code int
	if n, _ := fmt.Sscanf(w.Policy, "%s at %d", &action, &code); n == 2 {
		spec["backoffLimit"] = 0
		spec["podFailurePolicy"] = object{"rules": []object{{"action": action, "onExitCodes": object{"operator": "In", "values": []int{code}}}}}
	}
	return spec
}

// The moments at which the last node's GPU labels or capacity change.
const (
	beforeWorkloads = iota
	whileTheyRun
	beforeTheyFinish
)

func (r *drawnRun) relabel(moment int) {
	labelled := func(product, memory any) object {
		return object{"metadata": object{"labels": object{podinfo.LabelProduct: product, "nvidia.com/gpu.memory": memory}}}
	}
	offering := func(gpus int) object {
		has := object{"nvidia.com/gpu": gpus}
		return object{"status": object{"capacity": has, "allocatable": has}}
	}
	none, own := labelled(nil, nil), labelled("NVIDIA-H100-80GB-HBM3", "81559")
	r.each(func(s *side) {
		last := len(s.Nodes) - 1
		change := map[string][3]object{
			"lost":     {nil, none, own},
			"late":     {none, own, nil},
			"changed":  {nil, labelled("NVIDIA-H200", "143771"), own},
			"capacity": {nil, offering(s.Nodes[last].GPUs - 1), offering(s.Nodes[last].GPUs)},
		}[s.Relabel][moment]
		path := fmt.Sprint("/api/v1/nodes/", s.name, "-", last)
		if change["status"] != nil {
			path += "/status"
		}
		if change != nil {
			r.change(path, change)
		}
	})
}

// finishDownloads lets the init containers succeed, and reports whether one was running.
func (r *drawnRun) finishDownloads(s *side) (changes bool) {
	for _, p := range s.pods {
		if isDownloading(p) && !s.isLost(p) {
			changes = true
			r.try(http.MethodPatch, podPath(p), object{"metadata": object{"annotations": object{"downloads": nil}}})
		}
	}
	return changes
}

func isDownloading(p *corev1.Pod) bool {
	return p.Status.Phase == corev1.PodPending && len(p.Status.InitContainerStatuses) > 0
}

func (r *drawnRun) observeJobs() {
	var list batchv1.JobList
	r.list("/apis/batch/v1/jobs", &list)
	r.each(func(s *side) {
		for i := range list.Items {
			if job := &list.Items[i]; job.Namespace == s.name || job.Namespace == s.name+rival {
				s.jobs[job.Name] = job
			}
		}
	})
}

func (s *side) isSuspended(w drawnWorkload) bool {
	return s.jobs[w.Name] != nil && *s.jobs[w.Name].Spec.Suspend
}

// failure returns the reason for which a Job has failed, or "".
func (s *side) failure(name string) string {
	if job := s.jobs[name]; job != nil {
		for _, c := range job.Status.Conditions {
			if c.Type == batchv1.JobFailureTarget || c.Type == batchv1.JobFailed {
				return c.Reason
			}
		}
	}
	return ""
}

// mayFail reports whether a Job has failed by its own rule, or because the drawn fault has hit it. Without gpupool, its pods
// may have been on other nodes.
func (s *side) mayFail(name string) bool {
	return s.failure(name) == batchv1.JobReasonPodFailurePolicy || s.failure(name) != "" && s.hit[name]
}

// jobFault says how a managed Job is harmed, or returns "". One that waits with only gated pods would lose its deadline or
// its namespace's quota, if the wait were long enough.
func (s *side) jobFault(w drawnWorkload) string {
	running, waiting := s.podsOf(w)
	onlyWaits := len(running) == 0 && len(waiting) > 0 && !slices.ContainsFunc(waiting, func(p *corev1.Pod) bool { return !podinfo.IsGated(p) })
	hasQuota := w.Tenant == "" && s.Quota > 0 || w.Tenant == rival && s.RivalHasQuota
	switch {
	case s.failure(w.Name) != "" && !s.mayFail(w.Name):
		return "has failed with " + s.failure(w.Name)
	case w.isJob() && onlyWaits && (w.Deadline || hasQuota):
		return "waits without being suspended"
	}
	return ""
}
