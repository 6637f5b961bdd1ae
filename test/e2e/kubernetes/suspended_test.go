package kubernetes

import (
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	batchv1 "k8s.io/api/batch/v1"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/test/harness"
)

// release013 is the commit of 0.13.0.
const release013 = "1082da83"

// team is a managed namespace with a node of its own. The node has a taint that only the team's pods tolerate.
type team struct {
	*realCluster
	name string
	pool *client.Client
}

func newTeam(c *realCluster, pool *client.Client, name string, gpus int) *team {
	harness.Must(c.T, c.Create(c.ctx, drawnNode{GPUs: gpus, Tainted: true}.object(name, 0)))
	c.until("the node is known", func() bool { return c.countGPUs(pool, func(g apitype.GPU) bool { return g.Host == name+"-0" }) > 0 })
	c.manageNamespace(name)
	return &team{c, name, pool}
}

func withDeadline() object { return object{"activeDeadlineSeconds": 3600} }

func asGang() object { return object{"parallelism": 2, "completions": 2, "completionMode": "Indexed"} }

func (x *team) path(job string) string { return "/apis/batch/v1/namespaces/" + x.name + "/jobs/" + job }

// submit creates a Job of pods with one GPU. One whose spec says suspend gets Kueue's label.
func (x *team) submit(name string, more object) {
	pod := drawnWorkload{Kind: "job", GPUs: 1, Tolerates: true}.podSpec(x.name, nil)
	pod["subdomain"] = name
	spec, labels := object{"backoffLimit": 0, "template": object{"spec": pod}}, object{}
	if maps.Copy(spec, more); more["suspend"] == true {
		labels["kueue.x-k8s.io/queue-name"] = "main"
	}
	harness.Must(x.T, x.Create(x.ctx, object{
		"apiVersion": "batch/v1", "kind": "Job", "spec": spec, "metadata": object{"name": name, "namespace": x.name, "labels": labels},
	}))
}

func (x *team) quota(name string, spec object) {
	x.create("v1", "ResourceQuota", x.name+"/"+name, object{"spec": spec})
	x.awaitIn("resourcequotas/"+name, `"used"`)
}

func (x *team) awaitIn(path, what string) {
	x.T.Helper()
	x.until(path+" says "+what, func() bool {
		text, err := x.Call(x.ctx, http.MethodGet, "/api/v1/namespaces/"+x.name+"/"+path, nil)
		return err == nil && strings.Contains(string(text), what)
	})
}

func (x *team) awaitEvent(job, what string) {
	x.T.Helper()
	x.awaitIn("events?fieldSelector=involvedObject.kind=Job,involvedObject.name="+job, what)
}

func (x *team) isSuspended(name string) bool {
	var job batchv1.Job
	x.list(x.path(name), &job)
	return *job.Spec.Suspend && job.Status.Active == 0
}

func (x *team) awaitSuspended(jobs ...string) {
	x.T.Helper()
	for _, job := range jobs {
		x.until(job+" is suspended", func() bool { return x.isSuspended(job) })
	}
}

func (x *team) awaitRunning(job string, pods int) {
	x.T.Helper()
	x.until(job+" runs", func() bool { return x.running(x.name, job) == pods })
}

func (x *team) complete(job string, pods int) {
	x.T.Helper()
	x.awaitRunning(job, pods)
	x.finish(x.name, job+"-")
	x.until(job+" is complete", func() bool { return x.jobHas(x.name, job, "Complete") })
}

// queued returns the IDs of the queued tasks, by name.
func (x *team) queued() map[string]uint64 {
	all := map[string]uint64{}
	for task, err := range x.pool.Tasks(x.ctx, client.TaskQuery{Tenant: x.name, States: []string{"queued"}}) {
		harness.Must(x.T, err)
		all[strings.TrimPrefix(task.Name, "Job/")] = task.ID
	}
	return all
}

func (x *team) awaitQueued(tasks int) {
	x.T.Helper()
	x.until(fmt.Sprint(tasks, " tasks are queued"), func() bool { return len(x.queued()) == tasks })
}

func (x *team) remove(path string) {
	_, err := x.Call(x.ctx, http.MethodDelete, path+"?propagationPolicy=Background", nil)
	harness.Must(x.T, err)
}

// TestKubernetesSuspendedJobs has a scenario for each way into and out of a suspension in the queue.
func TestKubernetesSuspendedJobs(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	runTeams(t, c, map[string]teamScenario{
		"preempted": {1, (*team).waitsAfterAPreemption},
		"gangs":     {4, (*team).gangsShareAQuota},
		"order":     {4, (*team).laterJobsLeaveTheQuotaToAGang},
		"leaving":   {1, (*team).leavesWhileSuspended},
		"refused":   {1, (*team).podsDoNotCome},
		"users":     {1, (*team).usersHaveTheLastWord},
		"kueue":     {1, (*team).movesFromKueue},
		"sweep":     {2, (*team).sweepWaitsWhole},
	})
}

type teamScenario struct {
	gpus int
	run  func(*team)
}

func runTeams(t *testing.T, c *realCluster, scenarios map[string]teamScenario) {
	pool := c.Ready(c.ctx)
	var all sync.WaitGroup
	defer all.Wait()
	for name, scenario := range scenarios {
		all.Go(func() { // With t.Parallel, they would wait for other tests' slots while the cluster's time runs out.
			t.Run(name, func(t *testing.T) {
				scenario.run(newTeam(&realCluster{c.Plane, &harness.Server{T: t, Data: c.Data}, c.ctx}, pool, name, scenario.gpus))
			})
		})
	}
}

func (x *team) waitsAfterAPreemption() {
	x.submit("low", withDeadline())
	x.awaitRunning("low", 1)
	x.create("scheduling.k8s.io/v1", "PriorityClass", drawnPriority, object{"value": 100})
	x.submit("high", object{"template": object{"spec": drawnWorkload{Kind: "job", GPUs: 1, Tolerates: true, High: true}.podSpec(x.name, nil)}})
	x.awaitRunning("high", 1)
	x.awaitEvent("low", "is suspended while it is queued")
	x.awaitSuspended("low")
	x.complete("high", 1)
	x.complete("low", 1)
}

// gangsShareAQuota has room for only one pod of each of two gangs.
func (x *team) gangsShareAQuota() {
	limitTo := func(gpus int) object { return object{"hard": object{"requests.nvidia.com/gpu": gpus}} }
	x.quota("gpus", limitTo(1))
	x.submit("a", asGang())
	x.awaitSuspended("a")
	x.submit("b", asGang())
	x.awaitEvent("b", "held until its pods can be created")
	x.change("/api/v1/namespaces/"+x.name+"/resourcequotas/gpus", object{"spec": limitTo(2)})
	x.complete("a", 2)
	x.complete("b", 2)
}

// laterJobsLeaveTheQuotaToAGang has free GPUs throughout, and room in the quota for the later Job.
func (x *team) laterJobsLeaveTheQuotaToAGang() {
	x.quota("gpus", object{"hard": object{"requests.nvidia.com/gpu": 2}})
	x.submit("ahead", nil)
	x.awaitRunning("ahead", 1)
	x.submit("gang", asGang())
	x.awaitEvent("gang", "held until its pods can be created")
	x.submit("later", nil)
	x.awaitSuspended("later")
	x.complete("ahead", 1)
	x.complete("gang", 2)
	x.complete("later", 1)
}

func (x *team) label(key string, value any) {
	x.change("/api/v1/namespaces/"+x.name, object{"metadata": object{"labels": object{key: value}}})
}

func (x *team) leavesWhileSuspended() {
	x.submit("ahead", nil)
	x.awaitRunning("ahead", 1)
	x.submit("next", withDeadline())
	x.awaitSuspended("next")
	x.label("gpupool.dev/managed", nil)
	x.awaitQueued(0)
	x.complete("ahead", 1)
	x.complete("next", 1)
}

// podsDoNotCome has the pods refused by Pod Security, which gpupool does not foresee.
func (x *team) podsDoNotCome() {
	x.submit("ahead", nil)
	x.awaitRunning("ahead", 1)
	x.submit("next", withDeadline())
	x.awaitSuspended("next")
	x.awaitQueued(1)
	before := x.queued()
	x.label("pod-security.kubernetes.io/enforce", "restricted")
	x.complete("ahead", 1)
	x.awaitEvent("next", "has given back its GPUs")
	x.awaitSuspended("next")
	x.until("it is queued as before", func() bool { return maps.Equal(x.queued(), before) })
	if n := x.countGPUs(x.pool, func(g apitype.GPU) bool { return g.Host == x.name+"-0" && g.Health != "ok" && g.Health != "cordoned" }); n > 0 {
		x.T.Error("its GPU was blamed")
	}
	x.label("pod-security.kubernetes.io/enforce", nil)
	x.complete("next", 1)
}

func (x *team) usersHaveTheLastWord() {
	x.submit("ahead", nil)
	x.awaitRunning("ahead", 1)
	for _, job := range []string{"deleted", "kept", "resumed"} {
		x.submit(job, withDeadline())
	}
	x.awaitSuspended("deleted", "kept", "resumed")
	x.remove(x.path("deleted"))
	x.change(x.path("kept"), object{"metadata": object{"annotations": object{"gpupool.dev/suspended": nil}}})
	x.change(x.path("resumed"), object{"spec": object{"suspend": false}})
	x.awaitQueued(1)
	if !x.isSuspended("resumed") {
		x.T.Error("it has left the queue, so its deadline runs")
	}
	x.complete("ahead", 1)
	x.complete("resumed", 1)
	if !x.isSuspended("kept") {
		x.T.Error("the Job that was to stay suspended was resumed")
	}
}

func (x *team) movesFromKueue() {
	x.submit("train", object{"suspend": true})
	x.awaitRunning("train", 1)
	x.change(x.path("train"), object{"spec": object{"suspend": true}}) // TestKubernetesSyncs has the tools that apply it.
	x.submit("next", object{"suspend": true})
	x.complete("next", 1)
	x.awaitSuspended("train")
}

func (x *team) sweepWaitsWhole() {
	x.quota("gpus", object{"hard": object{"requests.nvidia.com/gpu": 5}})
	x.submit("ahead", asGang())
	x.awaitRunning("ahead", 2)
	x.submit("sweep", object{"parallelism": 3, "completions": 4})
	x.awaitSuspended("sweep")
	x.change("/api/v1/namespaces/"+x.name+"/resourcequotas/gpus", object{"spec": object{"hard": object{"requests.nvidia.com/gpu": 2}}})
	x.awaitEvent("sweep", "held until its pods can be created")
	x.complete("ahead", 2)
	x.awaitRunning("sweep", 2)
	x.until("the sweep is complete", func() bool {
		for _, p := range x.pods(x.name) {
			if p.Status.Phase == "Running" {
				x.finish(x.name, p.Metadata.Name)
			}
		}
		return x.jobHas(x.name, "sweep", "Complete")
	})
}

// TestKubernetesSuspendedJobsKeepTheirPlace queues Jobs under 0.13.0, and then upgrades, restarts and uninstalls.
func TestKubernetesSuspendedJobsKeepTheirPlace(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	old := filepath.Join(t.TempDir(), "gpupool")
	buildCommit(c.ctx, t, release013, old)
	c.StopWith(syscall.SIGKILL)
	c.Data, c.Wrapper = t.TempDir(), []string{"sh", "-c", `shift; exec "$0" "$@"`, old}
	c.Start()
	x := newTeam(c, c.Ready(c.ctx), "research", 1)
	x.submit("ahead", nil)
	x.awaitRunning("ahead", 1)
	for i, spec := range []object{withDeadline(), nil, withDeadline(), withDeadline()} {
		x.submit(fmt.Sprint("job", i), spec)
		x.awaitQueued(i + 1)
	}
	x.submit("kueue", object{"suspend": true, "activeDeadlineSeconds": 3600})
	want := x.queued()

	restart := func(signal syscall.Signal) {
		c.StopWith(signal)
		c.Wrapper = nil
		c.Start()
		x.pool = c.Ready(c.ctx)
	}
	restart(syscall.SIGTERM)
	x.awaitQueued(5)
	x.awaitSuspended("job0", "job2", "job3", "kueue")
	want["kueue"] = x.queued()["kueue"]
	for i := range 3 {
		restart(syscall.SIGKILL)
		job := fmt.Sprint("job", i)
		if got := x.queued(); !maps.Equal(got, want) {
			t.Fatalf("before %s, the queue is %v, want %v", job, got, want)
		}
		x.complete([]string{"ahead", "job0", "job1"}[i], 1)
		x.awaitRunning(job, 1)
		if task := c.task(x.pool, "Job/"+job); task.ID != want[job] || task.Epoch != 1 {
			t.Errorf("%s runs as task %d.%d, want %d.1", job, task.ID, task.Epoch, want[job])
		}
		delete(want, job)
	}
	var last batchv1.Job
	if c.list(x.path("job3"), &last); last.Generation != 2 {
		t.Errorf("a restart has resumed a Job that still waits: its generation is %d", last.Generation)
	}

	c.StopWith(syscall.SIGKILL)
	if said, code := c.gpupool("service", "remove", "--kubernetes", "--kubeconfig", c.Kubeconfig); code != 0 || !strings.Contains(said, "Jobs resumed: 2.") {
		t.Errorf("service remove exited with %d: %s", code, said)
	}
	x.complete("job2", 1)
	x.until("a resumed Job runs", func() bool { return x.running(x.name, "job3")+x.running(x.name, "kueue") == 1 })
}
