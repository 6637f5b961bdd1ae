package kubernetes

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	batchv1 "k8s.io/api/batch/v1"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

const kueuePrefix = "kueue.x-k8s.io/"

// submitWith is submit with labels on the Job, and another pod.
func (x *team) submitWith(name string, labels object, pod drawnWorkload, more object) {
	pod.Kind, pod.Tolerates = "job", true
	spec := object{"backoffLimit": 0, "template": object{"spec": pod.podSpec(x.name, nil)}}
	maps.Copy(spec, more)
	harness.Must(x.T, x.Create(x.ctx, object{
		"apiVersion": "batch/v1", "kind": "Job", "spec": spec, "metadata": object{"name": name, "namespace": x.name, "labels": labels},
	}))
}

func (x *team) read(name string) (job batchv1.Job) {
	x.list(x.path(name), &job)
	return job
}

func (x *team) runAhead() {
	x.submit("ahead", nil)
	x.awaitRunning("ahead", 1)
}

// TestKubernetesHeldJobs covers Jobs that are queued before they have pods, and manifests for Kueue.
func TestKubernetesHeldJobs(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	harness.Must(t, c.StartComponent(c.ctx, controlplane.Operators))
	c.create("scheduling.k8s.io/v1", "PriorityClass", drawnPriority, object{"value": 100})
	runTeams(t, c, map[string]teamScenario{
		"probed":    {2, (*team).isQueuedAsAdmissionMakesIt},
		"refused":   {1, (*team).blocksNobodyIfItsPodsAreRefused},
		"changed":   {2, (*team).followsAChangeOfItsSpec},
		"urgent":    {4, (*team).preemptsForRoomInItsQuota},
		"turns":     {1, (*team).deadlineCountsAllTurns},
		"drained":   {1, (*team).deadlineStartsAnewAfterAnInterruption},
		"cpus":      {3, (*team).getsTheCPUsOfItsGuarantee},
		"limit":     {1, (*team).isPausedAtItsRunLimit},
		"group":     {3, (*team).mixedPodGroupStartsWhole},
		"priority":  {1, (*team).kueuesPriorityOrdersItsQueue},
		"operators": {1, (*team).operatorsJobHasTheGuard},
	})
	c.T = t
	checkProbeRight(newTeam(c, c.Ready(c.ctx), "withheld", 1))
}

func (x *team) requestOf(job string) string {
	x.until(job+" is queued", func() bool { return x.queued()[job] != 0 })
	task, err := x.pool.Task(x.ctx, x.queued()[job])
	harness.Must(x.T, err)
	return fmt.Sprint(task.CPUs, " CPUs")
}

// limitCPUs gives containers three CPUs by default, which no template shows.
func (x *team) limitCPUs() {
	x.create("v1", "LimitRange", x.name+"/cpus", object{"spec": object{"limits": []object{{"type": "Container", "default": object{"cpu": 3}}}}})
}

func (x *team) submitWithoutCPUs(name string) {
	pod := template(1, "work")
	pod["restartPolicy"], pod["nodeSelector"], pod["tolerations"] = "Never", object{labelSide: x.name}, []object{{"key": "spot", "value": x.name}}
	x.submit(name, object{"activeDeadlineSeconds": 3600, "template": object{"spec": pod}})
}

func (x *team) isQueuedAsAdmissionMakesIt() {
	x.limitCPUs()
	x.quota("gpus", object{"hard": object{"requests.nvidia.com/gpu": 1}})
	x.runAhead()
	x.submitWithoutCPUs("next")
	if got := x.requestOf("next"); got != "3 CPUs" {
		x.T.Errorf("under a full quota, it is queued with %s", got)
	}
	x.awaitEvent("next", "held until its pods can be created")
	x.complete("ahead", 1)
	x.complete("next", 1)
}

func checkProbeRight(x *team) {
	account, err := x.ServiceAccountKubeconfig(x.ctx, "gpupool", "gpupool")
	harness.Must(x.T, err)
	s := &syncer{team: x, dir: x.T.TempDir()}
	run := []string{"--kubeconfig", account, "run", "real", "--image", "work"}
	if said, _ := s.command("kubectl", run...); !strings.Contains(said, "may only try a pod in a dry run") {
		x.T.Errorf("the server's creation of a pod: %s", said)
	}
	x.remove("/apis/rbac.authorization.k8s.io/v1/clusterrolebindings/gpupool-probe")
	x.until("the right is gone", func() bool { _, err := s.command("kubectl", append(run, "--dry-run=server")...); return err != nil })
	x.limitCPUs()
	x.runAhead()
	x.submitWithoutCPUs("next")
	if got := x.requestOf("next"); got != "0 CPUs" {
		x.T.Errorf("without the right, it is queued with %s", got)
	}
	x.complete("ahead", 1)
	x.awaitEvent("next", "admission has given its pods more CPUs or memory")
	x.complete("next", 1)
}

func (x *team) blocksNobodyIfItsPodsAreRefused() {
	pod := drawnWorkload{Kind: "job", GPUs: 1, Tolerates: true}.podSpec(x.name, nil)
	pod["priorityClassName"] = "later"
	x.submit("early", object{"activeDeadlineSeconds": 3600, "template": object{"spec": pod}})
	x.awaitEvent("early", "no PriorityClass with name later")
	x.submitWith("huge", nil, drawnWorkload{GPUs: 64}, withDeadline())
	x.awaitEvent("huge", "cannot be queued")
	x.submit("next", withDeadline())
	x.complete("next", 1)
	x.create("scheduling.k8s.io/v1", "PriorityClass", "later", object{"value": 0})
	x.complete("early", 1)
}

func (x *team) followsAChangeOfItsSpec() {
	x.submit("ahead", asGang())
	x.awaitRunning("ahead", 2)
	x.submit("sweep", object{"activeDeadlineSeconds": 3600, "parallelism": 3, "completions": 4})
	x.awaitEvent("sweep", "queued as task")
	x.change(x.path("sweep"), object{"spec": object{"parallelism": 1}})
	x.until("one task is left", func() bool {
		tasks, err := client.All(x.pool.Tasks(x.ctx, client.TaskQuery{Tenant: x.name, States: []string{"queued"}}))
		return err == nil && len(tasks) == 1
	})
	if job := x.read("sweep"); job.Generation != 2 {
		x.T.Errorf("it was resumed for the change: its generation is %d", job.Generation)
	}
	x.complete("ahead", 2)
	x.awaitRunning("sweep", 1)
}

// preemptsForRoomInItsQuota has free GPUs throughout.
func (x *team) preemptsForRoomInItsQuota() {
	x.quota("gpus", object{"hard": object{"requests.nvidia.com/gpu": 2}})
	x.submit("old", nil)
	x.awaitRunning("old", 1)
	x.submit("new", nil)
	x.awaitRunning("new", 1)
	x.submitWith("urgent", nil, drawnWorkload{GPUs: 1, High: true}, nil)
	x.awaitRunning("urgent", 1)
	x.awaitSuspended("new")
	if job := x.read("old"); job.Generation != 2 {
		x.T.Errorf("one victim was enough, but the other's generation is %d", job.Generation)
	}
	x.complete("urgent", 1)
	x.complete("new", 1)
}

// takeTurn lets a Job's pod run for some time and succeed, and then has the Job wait behind another.
func (x *team) takeTurn(job string, turn int, run time.Duration) {
	x.awaitRunning(job, 1)
	rival := fmt.Sprint("rival", turn)
	x.submit(rival, nil)
	time.Sleep(run)
	x.finish(x.name, job+"-")
	x.awaitRunning(rival, 1)
	x.until("its time is stored", func() bool { return x.read(job).Annotations["gpupool.dev/time-run"] != "" && x.isSuspended(job) })
	x.complete(rival, 1)
}

func (x *team) deadlineCountsAllTurns() {
	const deadline = 60
	x.submit("capped", object{"activeDeadlineSeconds": deadline, "completions": 9})
	x.takeTurn("capped", 0, 35*time.Second)
	x.until("it has failed", func() bool { return x.jobHas(x.name, "capped", "Failed") })
	x.awaitEvent("capped", "its pods have run for 60 s in all")
	x.awaitEvent("capped", "DeadlineExceeded")
	x.until("its deadline is its own again", func() bool { return *x.read("capped").Spec.ActiveDeadlineSeconds == deadline })
}

func (x *team) deadlineStartsAnewAfterAnInterruption() {
	x.submit("capped", object{"activeDeadlineSeconds": 3600, "completions": 9})
	x.takeTurn("capped", 0, 15*time.Second)
	x.awaitRunning("capped", 1)
	for _, p := range x.pods(x.name) {
		if p.Status.Phase == "Running" {
			x.try(http.MethodPost, "/api/v1/namespaces/"+x.name+"/pods/"+p.Metadata.Name+"/eviction", object{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": p.Metadata.Name}})
		}
	}
	x.until("its attempt counts from 0", func() bool {
		return strings.Contains(x.read("capped").Annotations["gpupool.dev/time-run"], `"attempt":0.0`)
	})
}

func (x *team) try(method, path string, body any) {
	_, err := x.Call(x.ctx, method, path, body)
	harness.Must(x.T, err)
}

// getsTheCPUsOfItsGuarantee has a sweep without GPUs take 15 of 16 CPUs, and replace each pod that ends.
func (x *team) getsTheCPUsOfItsGuarantee() {
	_, err := x.pool.PutTenant(x.ctx, x.name, apitype.TenantSpec{Guarantee: 3})
	harness.Must(x.T, err)
	x.submitWith("sweep", nil, drawnWorkload{CPUs: 5}, object{"parallelism": 3, "completions": 100})
	x.awaitRunning("sweep", 3)
	x.submitWith("train", nil, drawnWorkload{GPUs: 2, CPUs: 10}, withDeadline())
	x.awaitEvent("train", "pods without GPUs request 15 of the 16 CPUs of node cpus-0; what comes free there is kept for it")
	for left := 2; left > 0; left-- {
		i := slices.IndexFunc(x.pods(x.name), func(p seenPod) bool { return p.Status.Phase == "Running" })
		x.finish(x.name, x.pods(x.name)[i].Metadata.Name)
		x.awaitRunning("sweep", left)
		if left == 2 { // A Job with a GPU may use what is reserved, and the sweep still gets none of the rest.
			x.submitWith("small", nil, drawnWorkload{GPUs: 1, CPUs: 1}, nil)
			x.awaitRunning("small", 1)
			x.awaitRunning("sweep", left)
			x.complete("small", 1)
		}
	}
	x.complete("train", 1)
	x.awaitRunning("sweep", 3)
	if job := x.read("sweep"); job.Status.Failed > 0 {
		x.T.Errorf("%d pods of the sweep have failed", job.Status.Failed)
	}
	x.until("nothing is reserved", func() bool {
		return !slices.ContainsFunc(x.pods("gpupool"), func(p seenPod) bool { return strings.HasPrefix(p.Metadata.Name, "gpupool-reserve-") })
	})
}

func (x *team) isPausedAtItsRunLimit() {
	x.submitWith("hangs", object{kueuePrefix + "queue-name": "main", kueuePrefix + "max-exec-time-seconds": "5"}, drawnWorkload{GPUs: 1}, object{"suspend": true})
	isPaused := func() bool { return x.isSuspended("hangs") && x.read("hangs").Annotations["gpupool.dev/paused"] != "" }
	for _, resumption := range []object{{"metadata": object{"annotations": object{"gpupool.dev/paused": nil}}}, {"spec": object{"suspend": false}}} {
		x.until("it is paused", isPaused)
		generation := x.read("hangs").Generation
		x.change(x.path("hangs"), resumption)
		x.until("it is resumed", func() bool { return x.read("hangs").Generation > generation })
	}
	x.awaitEvent("hangs", "has run for the 5s of its label")
}

func (x *team) mixedPodGroupStartsWhole() {
	x.runAhead()
	add := func(name string, gpus int) {
		harness.Must(x.T, x.Create(x.ctx, object{
			"apiVersion": "v1", "kind": "Pod", "spec": drawnWorkload{Kind: "pod", GPUs: gpus, Tolerates: true}.podSpec(x.name, nil),
			"metadata": object{
				"name": "train-" + name, "namespace": x.name, "labels": object{kueuePrefix + "queue-name": "main", kueuePrefix + "pod-group-name": "train"},
				"annotations": object{kueuePrefix + "pod-group-total-count": "3", kueuePrefix + "retriable-in-group": "false"},
			},
		}))
	}
	add("small", 1)
	add("large", 2)
	x.awaitIn("events?fieldSelector=involvedObject.name=train-large", "2 of 3 pods exist")
	x.awaitIn("events?fieldSelector=involvedObject.name=train-large", "retriable-in-group is ignored")
	add("driver", 0)
	x.until("the group is queued", func() bool { return len(x.queued()) > 0 })
	x.complete("ahead", 1)
	x.awaitRunning("train", 3)

	x.remove("/api/v1/namespaces/" + x.name + "/pods/train-small")
	x.awaitRunning("train", 2)
	add("replacement", 1)
	x.awaitRunning("train", 3)
}

func (x *team) kueuesPriorityOrdersItsQueue() {
	x.runAhead()
	x.create("scheduling.k8s.io/v1", "PriorityClass", "urgent", object{"value": 1000000})
	for _, job := range []string{"normal", "raised", "urgent"} {
		labels := object{kueuePrefix + "queue-name": "main", kueuePrefix + "priority-class": job, kueuePrefix + "prebuilt-workload-name": "x"}
		x.submitWith(job, labels, drawnWorkload{GPUs: 1}, object{"suspend": true})
		x.awaitEvent(job, "prebuilt-workload-name is ignored")
	}
	x.awaitEvent("normal", "has no effect until a WorkloadPriorityClass or a PriorityClass is named normal")
	x.awaitQueued(3)
	x.complete("ahead", 1)
	x.awaitRunning("urgent", 1)
	id := x.queued()["raised"]
	x.change(x.path("raised"), object{"metadata": object{"labels": object{kueuePrefix + "priority-class": "urgent"}}})
	x.until("it is first", func() bool {
		tasks, _ := client.All(x.pool.Tasks(x.ctx, client.TaskQuery{Tenant: x.name, States: []string{"queued"}}))
		return len(tasks) == 2 && slices.MinFunc(tasks, func(a, b apitype.Task) int { return a.Position - b.Position }).ID == id
	})
	x.complete("urgent", 1)
	x.complete("raised", 1)
	x.complete("normal", 1)
}

func (x *team) operatorsJobHasTheGuard() {
	x.runAhead()
	path := "/apis/jobset.x-k8s.io/v1alpha2/namespaces/" + x.name + "/jobsets/set"
	pod := drawnWorkload{Kind: "job", GPUs: 1, Tolerates: true}.podSpec(x.name, nil)
	manifest := object{
		"apiVersion": "jobset.x-k8s.io/v1alpha2", "kind": "JobSet", "metadata": object{"name": "set", "labels": object{kueuePrefix + "queue-name": "main"}},
		"spec": object{"suspend": true, "replicatedJobs": []object{{"name": "worker", "template": object{"spec": object{"template": object{"spec": pod}}}}}},
	}
	isSuspended := func() bool {
		var set struct{ Spec struct{ Suspend bool } }
		x.list(path, &set)
		return set.Spec.Suspend
	}
	x.quota("pods", object{"hard": object{"pods": 9}})
	x.try(http.MethodPatch, path+"?fieldManager=gitops&force=false", manifest)
	x.until("it is queued, and suspended", func() bool { return x.queued()["JobSet/set"] != 0 && isSuspended() })
	if x.change(path, object{"spec": object{"suspend": false}}); !isSuspended() {
		x.T.Error("it has left the queue")
	}
	x.complete("ahead", 1)
	x.awaitRunning("set", 1)
	if x.try(http.MethodPatch, path+"?fieldManager=gitops&force=true", manifest); isSuspended() {
		x.T.Error("a sync has stopped it")
	}
}
