package kubernetes

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/test/exemptions"
	"github.com/gpupool/gpupool/test/harness"
)

var (
	drawnSeeds = flag.Int("drawn-seeds", 4, "cases that TestKubernetesDrawn draws")
	drawnFrom  = flag.Int("drawn-from", 0, "the first of their seeds")
)

// seedsPerCluster share one control plane and one server.
const seedsPerCluster = 25

// TestKubernetesDrawn runs each drawn case in a managed and an unmanaged namespace, on equal nodes of their own. What runs
// or finishes without gpupool must do so with it, no healthy pod may be killed unless a higher priority needs its place,
// no Job may fail except by its own rule or the drawn fault, and no GPU may stay held. Each side has two tenants. On simulated nodes, a model gets no further than its worker's pod.
//
// Two schedulers fill nodes differently. So a managed workload may stay behind if no node has room for it, which is
// counted. The pauses only give faults time to show: a slow machine makes the test wait longer, and never fail.
func TestKubernetesDrawn(t *testing.T) {
	t.Parallel()
	for from, end := *drawnFrom, *drawnFrom+*drawnSeeds; from < end; from += seedsPerCluster {
		t.Run(fmt.Sprint("from", from), func(t *testing.T) {
			t.Parallel()
			r := &drawnRun{realCluster: newCluster(t, 0)}
			var cancel context.CancelFunc
			r.ctx, cancel = context.WithTimeout(t.Context(), 25*time.Minute)
			defer cancel()
			for seed := from; seed < min(end, from+seedsPerCluster); seed++ {
				c := drawCase(seed)
				r.pairs = append(r.pairs, [2]*side{newSide(c, "plain"), newSide(c, "managed")})
			}
			r.run(from/seedsPerCluster%2 == 0)
		})
	}
}

type drawnRun struct {
	*realCluster
	pairs [][2]*side // unmanaged and managed
	pool  *client.Client
}

// side is a case in one namespace.
type side struct {
	drawnCase
	name    string
	pods    []*corev1.Pod
	healthy map[string]*corev1.Pod // by UID: pods that have run, and that the test has not ended
	done    map[string]int         // by workload: pods that the test has let succeed
	created int                    // workloads
	struck  bool
	excused map[string]bool // by UID, and for a real gang by name: why it ended is known
	hit     map[string]bool // by workload: it had a pod on the node of the fault
	jobs    map[string]*batchv1.Job
}

func newSide(c drawnCase, kind string) *side {
	return &side{
		drawnCase: c, name: fmt.Sprint(kind, c.Seed), healthy: map[string]*corev1.Pod{}, done: map[string]int{},
		excused: map[string]bool{}, hit: map[string]bool{}, jobs: map[string]*batchv1.Job{},
	}
}

func (r *drawnRun) each(do func(*side)) {
	for _, pair := range r.pairs {
		do(pair[0])
		do(pair[1])
	}
}

// restartBefore kills the server and starts it again, if one of the cases has drawn that for a step.
func (r *drawnRun) restartBefore(step string) {
	if r.pool == nil || slices.ContainsFunc(r.pairs, func(pair [2]*side) bool { return pair[0].Restart == step }) {
		r.T.Log("the server restarts before", step)
		r.StopWith(syscall.SIGKILL)
		r.Start()
		r.pool = r.Ready(r.ctx)
		r.awaitGate(r.pairs[0][1].name)
	}
}

func (r *drawnRun) run(breaksWatches bool) {
	settings := "queue: {min_runtime: 0s}\npools:\n"
	r.Ready(r.ctx)
	for _, pair := range r.pairs {
		for _, tenant := range []string{"", rival} {
			harness.Must(r.T, r.Create(r.ctx, object{"apiVersion": "v1", "kind": "Namespace", "metadata": object{"name": pair[0].name + tenant}}))
			r.manageNamespace(pair[1].name + tenant)
		}
		if name := pair[1].pool(); name != "default" {
			settings += fmt.Sprintf("- {name: %s, hosts: ['%[1]s-*']}\n", name)
		}
	}
	harness.Must(r.T, os.WriteFile(r.Flags[len(r.Flags)-1], []byte(settings+"- {name: default}\n"), 0o600))
	r.restartBefore("all, to read its pools")
	r.create()
	r.observe(10 * time.Second)
	r.syncJobs(false /* isDown */)
	r.relabel(whileTheyRun)
	r.observe(15 * time.Second)
	if breaksWatches { // A new API server has none of the events that the stopped server has missed, so that must relist.
		// The controllers' pod creations would hang in the stopped webhook, and starve the API server as it starts.
		r.StopComponent(controlplane.Controller, syscall.SIGKILL)
		r.Signal(syscall.SIGSTOP)
		r.StopComponent(controlplane.APIServer, syscall.SIGKILL)
		harness.Must(r.T, r.StartComponent(r.ctx, controlplane.APIServer))
	}
	r.observe(0)
	r.each(r.strike)
	if breaksWatches {
		r.Signal(syscall.SIGCONT)
		harness.Must(r.T, r.StartComponent(r.ctx, controlplane.Controller))
	}
	r.restartBefore("recovery")
	// The pod garbage collector takes up to a minute, and the healthy pods must still be running when it is done.
	r.observe(75 * time.Second)
	if slices.ContainsFunc(r.pairs, func(pair [2]*side) bool { return slices.ContainsFunc(pair[1].pods, isDownloading) }) {
		r.observe(4 * time.Minute) // The downloads outlast the default start timeout, which a restart begins anew.
	}
	r.syncJobs(false /* isDown */)
	r.relabel(beforeTheyFinish)
	r.restartBefore("completion")
	r.compare()
	if r.T.Failed() {
		return
	}
	r.each(func(s *side) {
		if s.name == s.pool() {
			r.MustRun("models", "rm", s.name)
		}
		for _, namespace := range []string{s.name, s.name + rival} {
			for _, kind := range []string{"/apis/batch/v1%sjobs", "/apis/apps/v1%sdeployments", "/apis/apps/v1%sreplicasets", "/apis/apps/v1%sstatefulsets"} {
				r.try(http.MethodDelete, fmt.Sprintf(kind, "/namespaces/"+namespace+"/")+"?propagationPolicy=Background", nil)
			}
			r.try(http.MethodDelete, "/api/v1/namespaces/"+namespace+"/pods?gracePeriodSeconds=0", nil)
		}
	})
	r.until("no task is left, and no GPU is held", func() bool {
		active, err := client.All(r.pool.Tasks(r.ctx, client.TaskQuery{States: []string{"active"}}))
		for g, err := range r.pool.GPUs(r.ctx, client.GPUQuery{}) {
			if err != nil || g.Milli > 0 {
				return false
			}
		}
		return err == nil && len(active) == 0
	})
}

// try makes a call that the cluster may refuse.
func (r *drawnRun) try(method, path string, body any) bool {
	_, err := r.Call(r.ctx, method, path, body)
	return err == nil
}

func (r *drawnRun) create() {
	add := func(x object) { harness.Must(r.T, r.Create(r.ctx, x)) }
	add(object{"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": object{"name": drawnPriority}, "value": 100})
	r.each(func(s *side) {
		for i, n := range s.Nodes {
			add(n.object(s.name, i))
		}
		if s.Quota > 0 {
			add(object{"apiVersion": "v1", "kind": "ResourceQuota", "metadata": object{"name": "gpus", "namespace": s.name}, "spec": object{"hard": object{"requests.nvidia.com/gpu": s.Quota}}})
		}
		if s.RivalHasQuota {
			add(object{"apiVersion": "v1", "kind": "ResourceQuota", "metadata": object{"name": "pods", "namespace": s.name + rival}, "spec": object{"hard": object{"pods": 100}}})
		}
	})
	r.relabel(beforeWorkloads)
	r.observe(6 * time.Second)
	for i := range 6 {
		r.restartBefore(fmt.Sprint("workload ", i))
		isModel := func(s *side) bool {
			return i < len(s.Workloads) && s.Workloads[i].Kind == "model" && s.name == s.pool()
		}
		r.duringOutageBefore(i, func(isDown bool) {
			r.syncJobs(isDown)
			r.each(func(s *side) {
				if i < len(s.Workloads) {
					s.created++
				}
				if i < len(s.Workloads) && !isModel(s) {
					r.createWorkload(s, s.Workloads[i])
				}
			})
		})
		r.each(func(s *side) {
			if isModel(s) {
				r.MustRun("models", "add", s.name, "--pool", s.name, "--pinned", "--image", "engine:1", "--", "serve", "$PORT")
			}
		})
		r.observe(2 * time.Second)
	}
}

// observe reads all pods, at least once and for some time.
func (r *drawnRun) observe(period time.Duration) {
	for end := time.Now().Add(period); ; time.Sleep(2 * time.Second) {
		var list corev1.PodList
		text, err := r.Call(r.ctx, http.MethodGet, "/api/v1/pods", nil)
		harness.Must(r.T, err)
		harness.Must(r.T, json.Unmarshal(text, &list))
		r.each(func(s *side) { s.update(list.Items) })
		r.observeJobs()
		if time.Now().After(end) {
			return
		}
	}
}

func (s *side) update(all []corev1.Pod) {
	defer s.explainLosses(s.pods)
	s.pods = nil
	for i := range all {
		p := &all[i]
		isWorker := p.Labels[podinfo.LabelWorker] != "" && strings.HasPrefix(p.Spec.NodeName, s.name+"-")
		if isWorker {
			p.Labels["app"] = "model"
		}
		if (isWorker || strings.TrimSuffix(p.Namespace, rival) == s.name) && p.DeletionTimestamp == nil && !podinfo.IsTerminal(p) && p.Annotations["done"] == "" {
			s.pods = append(s.pods, p)
			if p.Status.Phase == corev1.PodRunning || isDownloading(p) {
				s.healthy[string(p.UID)] = p
			}
		}
	}
}

func (s *side) podsOf(w drawnWorkload) (running, waiting []*corev1.Pod) {
	for _, p := range s.pods {
		switch {
		case p.Labels["app"] != w.Name:
		case p.Status.Phase == corev1.PodRunning:
			running = append(running, p)
		default:
			waiting = append(waiting, p)
		}
	}
	return running, waiting
}

func podPath(p *corev1.Pod) string { return "/api/v1/namespaces/" + p.Namespace + "/pods/" + p.Name }

func (r *drawnRun) strike(s *side) {
	node := s.name + "-0"
	s.struck = true
	switch s.Fault {
	case "drain":
		r.try(http.MethodPatch, "/api/v1/nodes/"+node, object{"spec": object{"unschedulable": true}})
	case "node loss":
		r.try(http.MethodDelete, "/api/v1/nodes/"+node, nil)
	}
	for _, p := range s.pods {
		s.hit[p.Labels["app"]] = s.hit[p.Labels["app"]] || p.Spec.NodeName == node
		switch {
		case p.Spec.NodeName != node || s.Fault == "node loss": // The pod garbage collector sees to that.
		case s.Fault == "drain":
			r.try(http.MethodPost, podPath(p)+"/eviction", object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": p.Name}})
		default:
			r.try(http.MethodDelete, podPath(p)+"?gracePeriodSeconds=0", nil)
		}
	}
}

// finish lets the running pods succeed that can. Those of a real gang need each other for that.
func (r *drawnRun) finish(s *side) (changes bool) {
	changes = r.finishDownloads(s)
	for _, w := range s.Workloads {
		running, _ := s.podsOf(w)
		running = slices.DeleteFunc(running, s.isLost)
		if !w.ends() || w.Kind == "gang" && len(running)+s.done[w.Name] < w.Pods {
			continue
		}
		for _, p := range running {
			changes = true
			if r.try(http.MethodPatch, podPath(p), object{"metadata": object{"annotations": object{"done": "yes"}}}) {
				s.done[w.Name]++
				delete(s.healthy, string(p.UID))
			}
		}
	}
	return changes || slices.ContainsFunc(s.pods, s.isLost)
}

func (s *side) isLost(p *corev1.Pod) bool {
	return s.Fault == "node loss" && p.Spec.NodeName == s.name+"-0"
}

func (s *side) progress(w drawnWorkload) int {
	if w.ends() {
		return min(s.done[w.Name], w.Pods)
	}
	running, _ := s.podsOf(w)
	return len(running)
}

// compare waits until nothing finishes any more, and every managed workload has caught up or lacks room.
func (r *drawnRun) compare() {
	const quiet, patience = 20 * time.Second, 6 * time.Minute // A Job's back-off can take 320 s.
	var behind []string
	var total, noRoom, ahead int
	for changed := time.Now(); time.Since(changed) < quiet || behind != nil && time.Since(changed) < patience; time.Sleep(2 * time.Second) {
		r.observe(0)
		r.each(func(s *side) {
			if r.finish(s) {
				changed = time.Now()
			}
		})
		behind, total, noRoom, ahead = nil, 0, 0, 0
		for _, pair := range r.pairs {
			for _, w := range pair[0].Workloads {
				total++
				switch plain, managed := pair[0].progress(w), pair[1].progress(w); {
				case pair[1].jobFault(w) != "":
					behind = append(behind, fmt.Sprintf("%s %s, in %+v", w.Name, pair[1].jobFault(w), pair[1].drawnCase))
				case managed > plain:
					ahead++
				case managed == plain, pair[1].mayFail(w.Name):
				case pair[1].lacksRoom(w):
					noRoom++
				default:
					behind = append(behind, fmt.Sprintf("%s has %d pods with gpupool and %d without, in %+v", w.Name, managed, plain, pair[1].drawnCase))
				}
			}
		}
	}
	r.T.Logf("of %d workloads, %d got further with gpupool, and %d less far for lack of room", total, ahead, noRoom)
	for _, text := range behind {
		r.T.Error(text)
	}
	excused := 0
	for _, pair := range r.pairs {
		excused += len(pair[1].gone()) - len(pair[1].killed())
		for _, p := range pair[1].killed() {
			r.T.Errorf("the healthy pod %s on %s was killed, in %+v", p.Name, p.Spec.NodeName, pair[1].drawnCase)
			var events corev1.EventList
			r.list("/api/v1/events?fieldSelector=involvedObject.uid="+string(p.UID), &events)
			for i := range events.Items {
				r.T.Log(events.Items[i].Message)
			}
		}
	}
	exemptions.Use(r.T, "excused-pods", excused)
	if r.T.Failed() {
		for task, err := range r.pool.Tasks(r.ctx, client.TaskQuery{}) {
			harness.Must(r.T, err)
			task, _ = r.pool.Task(r.ctx, task.ID)
			r.T.Logf("%s %s: task %d.%d is %s: %s", task.Tenant, task.Name, task.ID, task.Epoch, task.State, task.Reason.Message)
		}
	}
}

// lacksRoom reports whether a workload could not get further without gpupool either, from where its pods are now.
func (s *side) lacksRoom(w drawnWorkload) bool {
	running, waiting := s.podsOf(w)
	needed, used, places := 1, 0, 0
	if w.Kind == "gang" {
		needed = w.Pods - len(running) - s.done[w.Name]
	}
	for _, p := range s.pods {
		if p.Namespace == s.name {
			used += podinfo.GPUsOf(p)[podinfo.ResourceGPU]
		}
	}
	if s.isSuspended(w) && s.Quota > 0 && w.Tenant == "" && used+needed*w.GPUs > s.Quota {
		return true
	}
	hasPods := w.Kind != "model" && !s.isSuspended(w) // Those get their pods once they are placed.
	if hasPods && len(waiting) < needed {             // Nothing recreates a bare pod.
		return w.Kind == "pod" || s.Quota > 0 && w.Tenant == "" && used+w.GPUs > s.Quota
	}
	if hasPods && !slices.ContainsFunc(waiting, func(p *corev1.Pod) bool {
		return podinfo.IsGated(p) || podinfo.IsPinned(p) || !podinfo.IsUnschedulable(p)
	}) {
		return true // That is kube-scheduler's own verdict.
	}
	for i := range s.Nodes {
		places += s.placesOn(i, w)
	}
	return places < needed
}

// placesOn counts the further pods of a workload that a node could take, also by preemption.
func (s *side) placesOn(i int, w drawnWorkload) int {
	if !s.accepts(i, w) {
		return 0
	}
	gpus, cpus, own := s.Nodes[i].GPUs, nodeCPUs, 0
	for _, p := range s.pods {
		if p.Spec.NodeName != fmt.Sprint(s.name, "-", i) || w.High && podinfo.PriorityOf(p) == 0 && s.isEvictable(p, w) {
			continue
		}
		gpus -= podinfo.GPUsOf(p)[podinfo.ResourceGPU]
		cpus -= int(podinfo.HostRequestsOf(p).CPUMilli / 1000)
		if p.Labels["app"] == w.Name {
			own++
		}
	}
	places := gpus / max(w.GPUs, 1)
	if w.CPUs > 0 {
		places = min(places, cpus/w.CPUs)
	}
	if w.Wish == "anti-affinity" {
		return min(places, 1-own)
	}
	return places
}

// isEvictable has the two documented differences from kube-scheduler: gpupool never violates a disruption budget
// (workers have one), and
// a real gang does not preempt pods without GPUs.
func (s *side) isEvictable(p *corev1.Pod, by drawnWorkload) bool {
	i := slices.IndexFunc(s.Workloads, func(w drawnWorkload) bool { return w.Name == p.Labels["app"] })
	return !s.Workloads[i].Budget && s.Workloads[i].Kind != "model" && (s.Workloads[i].GPUs > 0 || by.Kind != "gang")
}
