package kubernetes

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/test/harness"
)

var interruptedSeed = flag.Uint64("interrupted-seed", 1, "the seed of TestKubernetesInterrupted")

// interruption is a Job, and what happens to it.
type interruption struct {
	Shape        string
	Cause        string
	Restart      string
	OwnPolicy    string // the action of its podFailurePolicy for exit code 143
	BackoffLimit int
	OnSIGTERM    string // see kwok.yaml
	SuccessFirst bool   // a pod succeeds before the interruption
	FailureAfter bool   // a pod fails by itself after it
}

// drawInterruptions crosses every shape with every cause and kind of Job, and draws the rest.
func drawInterruptions(seed uint64) (all []interruption) {
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(choices ...string) string { return choices[r.IntN(len(choices))] }
	for _, shape := range []string{"single", "gang", "sweep", "queue"} {
		for _, cause := range []string{"preempted", "drained", "unreachable", "deleted"} {
			for _, x := range []interruption{{Restart: "Never"}, {Restart: "OnFailure"}, {Restart: "Never", OwnPolicy: pick("FailJob", "Ignore", "Count")}} {
				x.Shape = shape
				x.Cause = cause
				x.BackoffLimit = r.IntN(2)
				x.OnSIGTERM = pick("0", "0", "143")
				if cause == "unreachable" || cause == "deleted" {
					x.OnSIGTERM = "hang"
				}
				x.SuccessFirst = shape != "single" && r.IntN(3) == 0
				x.FailureAfter = x.isPromised() && x.Restart == "Never" && r.IntN(2) == 0
				all = append(all, x)
			}
		}
	}
	return all
}

// isPromised is false for the Jobs that need only match their unmanaged twins.
func (x interruption) isPromised() bool {
	return x.OwnPolicy == "" && !(x.Shape == "queue" && x.SuccessFirst)
}

func (x interruption) jobSpec(nodes string) object {
	pod := template(1, "train")
	pod["restartPolicy"] = x.Restart
	pod["nodeSelector"] = object{labelSide: nodes}
	if x.Shape == "gang" {
		pod["subdomain"] = "peers"
	}
	spec := map[string]object{
		"single": {"parallelism": 1, "completions": 1},
		"gang":   {"parallelism": 2, "completions": 2, "completionMode": "Indexed"},
		"sweep":  {"parallelism": 2, "completions": 4, "completionMode": "Indexed"},
		"queue":  {"parallelism": 2},
	}[x.Shape]
	spec["backoffLimit"] = x.BackoffLimit
	spec["template"] = object{"metadata": object{"annotations": object{"sigterm": x.OnSIGTERM}}, "spec": pod}
	if x.OwnPolicy != "" {
		spec["podFailurePolicy"] = object{"rules": []object{{"action": x.OwnPolicy, "onExitCodes": object{"operator": "In", "values": []int{143}}}}}
	}
	return spec
}

// jobFate is what a Job's user sees in the end.
type jobFate struct {
	Complete   bool
	Unfinished int // successes that were counted beyond the pods that finished their work
	Uncounted  int // pods that succeeded undisturbed beyond those successes
	Failures   int
}

// interruptedJob runs one Job on nodes of its own.
type interruptedJob struct {
	*realCluster
	interruption
	namespace, name string
	finished        int
}

// await polls slowly, because many Jobs run at once.
func (j *interruptedJob) await(what string, done func() bool) {
	j.T.Helper()
	for pace := time.Tick(2 * time.Second); !done(); <-pace {
		if deadline, _ := j.ctx.Deadline(); time.Until(deadline) < time.Minute {
			j.T.Fatalf("%+v: timed out waiting until %s; the status of %s is %+v", j.interruption, what, j.name, j.status())
		}
	}
}

func (j *interruptedJob) read(path string, into any) {
	text, err := j.Call(j.ctx, http.MethodGet, path, nil)
	harness.Must(j.T, err)
	harness.Must(j.T, json.Unmarshal(text, into))
}

func (j *interruptedJob) status() batchv1.JobStatus {
	var job batchv1.Job
	j.read("/apis/batch/v1/namespaces/"+j.namespace+"/jobs/"+j.name, &job)
	return job.Status
}

func (j *interruptedJob) podPath(name string) string {
	return "/api/v1/namespaces/" + j.namespace + "/pods/" + name
}

// podsIn lists the Job's pods in a phase, unless they are deleted.
func (j *interruptedJob) podsIn(phase corev1.PodPhase) []corev1.Pod {
	var list corev1.PodList
	j.read(j.podPath("?labelSelector=job-name%3D"+j.name), &list)
	return slices.DeleteFunc(list.Items, func(p corev1.Pod) bool { return p.Status.Phase != phase || p.DeletionTimestamp != nil })
}

// working lists the pods that run, and have not been told to end.
func (j *interruptedJob) working() (names []string) {
	for _, p := range j.podsIn(corev1.PodRunning) {
		if j.OwnPolicy != "" && j.Cause != "preempted" && p.Labels[podinfo.LabelRerun] != "" {
			j.T.Fatalf("pod %s has the label %s, although its Job has opted out", p.Name, podinfo.LabelRerun)
		}
		if p.Annotations["done"] == "" {
			names = append(names, p.Name)
		}
	}
	return names
}

func (j *interruptedJob) finish(pod string) {
	j.change(j.podPath(pod), object{"metadata": object{"annotations": object{"done": "yes"}}})
	j.finished++
}

func (j *interruptedJob) start() {
	harness.Must(j.T, j.Create(j.ctx, object{
		"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": j.name, "namespace": j.namespace}, "spec": j.jobSpec(j.name),
	}))
	pods := j.jobSpec("")["parallelism"].(int)
	j.await("the Job runs", func() bool { return len(j.working()) == pods })
	if j.SuccessFirst {
		j.finish(j.working()[0])
		if j.Shape != "sweep" {
			pods--
		}
		j.await("the success is counted", func() bool { return j.status().Succeeded == 1 && len(j.working()) == pods })
	}
}

// preempt runs a guaranteed Job that needs the whole node.
func (j *interruptedJob) preempt() {
	pod := template(2, "exit", "0")
	pod["restartPolicy"] = "Never"
	pod["nodeSelector"] = object{labelSide: j.name}
	harness.Must(j.T, j.Create(j.ctx, object{
		"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": j.name, "namespace": "product"}, "spec": object{"template": object{"spec": pod}},
	}))
	j.await("the preemptor has run", func() bool { return j.jobHas("product", j.name, "Complete") })
}

// interrupt takes the Job's node away. A twin is drained in place of a preemption, which is the same eviction.
func (j *interruptedJob) interrupt(pods []string) {
	if j.Cause == "preempted" && j.namespace != "default" {
		j.preempt()
		return
	}
	node := "/api/v1/nodes/" + j.name + "-0"
	j.change(node, object{"metadata": object{"annotations": object{"muted": "yes"}}, "spec": object{"unschedulable": true}})
	if j.Cause == "unreachable" {
		j.change(node+"/status", object{"status": object{"conditions": []object{{"type": "Ready", "status": "Unknown"}}}})
	}
	if j.Cause != "deleted" {
		for _, pod := range pods {
			_, err := j.Call(j.ctx, http.MethodPost, j.podPath(pod)+"/eviction", object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": pod}})
			harness.Must(j.T, err)
		}
	}
	if j.Cause == "deleted" || j.Cause == "unreachable" && !j.isPromised() { // Kubernetes alone waits for the node's deletion.
		_, err := j.Call(j.ctx, http.MethodDelete, node, nil)
		harness.Must(j.T, err)
	}
	harness.Must(j.T, j.Create(j.ctx, drawnNode{GPUs: 2}.object(j.name, 1)))
}

func (j *interruptedJob) run() jobFate {
	j.start()
	interrupted := j.working()
	j.interrupt(interrupted)
	mustFail := j.FailureAfter
	var fate jobFate
	j.await("the Job has ended", func() bool {
		status := j.status()
		for _, c := range status.Conditions {
			if c.Type == batchv1.JobComplete || c.Type == batchv1.JobFailureTarget {
				fate = jobFate{
					Complete:   c.Type == batchv1.JobComplete,
					Unfinished: max(int(status.Succeeded)-j.finished, 0),
					Uncounted:  max(len(j.podsIn(corev1.PodSucceeded))-int(status.Succeeded), 0),
					Failures:   int(status.Failed),
				}
				return true
			}
		}
		for _, pod := range j.working() {
			switch {
			case slices.Contains(interrupted, pod):
			case mustFail:
				j.change(j.podPath(pod)+"/status", object{"status": object{"phase": "Failed"}})
				j.await("the failure is counted", func() bool { return j.status().Failed > 0 })
				mustFail = false
				return false
			default:
				j.finish(pod)
			}
		}
		return false
	})
	return fate
}

// check compares a Job with the best possible fate, or with its twin's if it has no promise.
func (x interruption) check(c *realCluster, name string) {
	want := jobFate{Complete: true}
	if x.FailureAfter {
		want = jobFate{Complete: x.BackoffLimit > 0, Failures: 1}
	}
	got := (&interruptedJob{realCluster: c, interruption: x, namespace: "research", name: name}).run()
	if !got.Complete { // A Job that fails also counts the pods that it then ends.
		got.Failures = min(got.Failures, 1)
	}
	isWorse := got != want
	switch hasNoReplacement := x.Shape == "queue" && x.SuccessFirst; {
	case x.isPromised():
	case x.Cause == "preempted" && !hasNoReplacement && (x.OwnPolicy != "FailJob" || x.OnSIGTERM == "0"): // No policy makes it count.
	case x.Cause == "preempted" && x.Shape == "sweep": // Its FailJob rule matches.
		want.Complete = false
		isWorse = got.Complete
	default:
		want = (&interruptedJob{realCluster: c, interruption: x, namespace: "default", name: name + "-twin"}).run()
		isWorse = got.Unfinished > want.Unfinished || want.Complete && !got.Complete
	}
	if isWorse {
		c.T.Errorf("%+v: got %+v, want %+v", x, got, want)
	}
}

// TestKubernetesInterrupted preempts drawn Jobs, drains their nodes, or loses those. Work must finish before it counts,
// and an interruption must use up no retry.
func TestKubernetesInterrupted(t *testing.T) {
	t.Parallel()
	for _, version := range []string{controlplane.OldestSupportedVersion, controlplane.DefaultVersion()} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			c := newClusterOf(t, version, 0)
			c.Ready(c.ctx)
			c.StopWith(syscall.SIGTERM)
			harness.Must(t, os.WriteFile(c.Flags[2], []byte("queue: {min_runtime: 0s, preemptions_per_hour: 1000}\n"), 0o600))
			c.Start()
			pool := c.Ready(c.ctx)
			c.manageNamespace("research")
			c.manageNamespace("product")
			cells := drawInterruptions(*interruptedSeed)
			for i := range cells {
				harness.Must(t, c.Create(c.ctx, drawnNode{GPUs: 2}.object(fmt.Sprint("job", i), 0)))
				harness.Must(t, c.Create(c.ctx, drawnNode{GPUs: 2}.object(fmt.Sprint("job", i, "-twin"), 0)))
			}
			c.awaitGPUs(pool, 4*len(cells))
			_, err := pool.PutTenant(c.ctx, "product", apitype.TenantSpec{Guarantee: float64(len(cells))})
			harness.Must(t, err)

			var all sync.WaitGroup
			slots := make(chan struct{}, 16) // More Jobs at once would overload the control plane of a small machine.
			for i, x := range cells {
				slots <- struct{}{}
				all.Go(func() {
					defer func() { <-slots }()
					t.Run(fmt.Sprint(i, "-", x.Shape, "-", x.Cause, "-", x.Restart, x.OwnPolicy), func(t *testing.T) {
						ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
						defer cancel()
						x.check(&realCluster{c.Plane, &harness.Server{T: t}, ctx}, fmt.Sprint("job", i))
					})
				})
			}
			all.Wait()
		})
	}
}

// TestKubernetesJobsAreRestored checks that a Job does not keep a policy under which, without the webhook, an eviction
// could complete it.
func TestKubernetesJobsAreRestored(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.Ready(c.ctx)
	awaitPolicy := func(namespace string, want batchv1.PodReplacementPolicy) {
		c.until(fmt.Sprintf("the Job in %s has the policy %s", namespace, want), func() bool {
			var job batchv1.Job
			text, err := c.Call(c.ctx, http.MethodGet, "/apis/batch/v1/namespaces/"+namespace+"/jobs/train", nil)
			return err == nil && json.Unmarshal(text, &job) == nil && *job.Spec.PodReplacementPolicy == want
		})
	}
	for _, namespace := range []string{"leaves", "stays"} {
		c.manageNamespace(namespace)
		spec := template(1, "sleep", "infinity")
		spec["restartPolicy"] = "OnFailure"
		harness.Must(t, c.Create(c.ctx, object{
			"apiVersion": "batch/v1", "kind": "Job",
			"metadata": object{"name": "train", "namespace": namespace}, "spec": object{"template": object{"spec": spec}},
		}))
		awaitPolicy(namespace, batchv1.Failed)
	}

	_, err := c.Call(c.ctx, http.MethodPatch, "/api/v1/namespaces/leaves", object{"metadata": object{"labels": object{"gpupool.dev/managed": nil}}})
	harness.Must(t, err)
	awaitPolicy("leaves", batchv1.TerminatingOrFailed)
	awaitPolicy("stays", batchv1.Failed)

	if said, code := c.gpupool("service", "remove", "--kubernetes", "--kubeconfig", c.Kubeconfig); code != 0 {
		t.Fatalf("service remove exited with %d: %s", code, said)
	}
	awaitPolicy("stays", batchv1.TerminatingOrFailed)
}
