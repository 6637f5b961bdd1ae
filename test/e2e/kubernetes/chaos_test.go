package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/test/harness"
)

// TestKubernetesChaos kills gpupool, the API server, etcd and a node at random while Jobs are created and deleted.
// No GPU may be double-booked or leaked, no pod may stay gated, and no Job may fail. GPUPOOL_STORM_FAULTS sets the
// number of faults.
func TestKubernetesChaos(t *testing.T) {
	t.Parallel()
	(&jobGenerator{realCluster: newCluster(t, 2)}).chaos()
}

// TestKubernetesChaosOfDevices does the same where the pool allocates whole GPUs and MIG instances itself.
func TestKubernetesChaosOfDevices(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 0)
	for _, name := range []string{"node-0", "node-1"} {
		c.draNode(name, make([]map[int]string, 8)...)
	}
	c.exactDevices()
	(&jobGenerator{realCluster: c, parts: true}).chaos()
}

func (u *jobGenerator) chaos() {
	t, c, faults := u.T, u.realCluster, 4
	if text := os.Getenv("GPUPOOL_STORM_FAULTS"); text != "" {
		var err error
		faults, err = strconv.Atoi(text)
		harness.Must(t, err)
	}
	ctx, done := context.WithTimeout(t.Context(), 10*time.Minute+time.Duration(faults)*30*time.Second)
	defer done()
	c.ctx = ctx
	c.Ready(c.ctx)
	c.manageNamespace("research")
	if u.parts {
		c.claimsFor("research")
	}
	over := make(chan struct{})
	var others sync.WaitGroup
	others.Go(func() { c.checkNoDoubleBooking(over) })
	others.Go(func() { u.work(over) })
	rng := rand.New(rand.NewPCG(1, 19))
	victims := []string{"gpupool", controlplane.APIServer, "node-0", controlplane.Etcd}
	for i := range faults {
		if i%len(victims) == 0 {
			rng.Shuffle(len(victims), func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
		}
		time.Sleep(time.Duration(rng.IntN(1000)) * time.Millisecond) // when it happens is the input of this test, not its result
		down := time.Duration(rng.IntN(800)) * time.Millisecond
		victim := victims[i%len(victims)]
		t.Logf("%s goes for %s", victim, down)
		switch victim {
		case "gpupool":
			c.StopWith(syscall.SIGKILL)
			time.Sleep(down)
			c.Start()
		case "node-0":
			c.failNode(victim)
			time.Sleep(down)
			c.setNodeReady(victim, "True")
		default:
			c.StopComponent(victim, syscall.SIGKILL)
			time.Sleep(down)
			harness.Must(t, c.StartComponent(c.ctx, victim))
		}
	}
	// After evictions the Job controller may make no pod for ten minutes. A new one does not wait.
	c.StopComponent(controlplane.Controller, syscall.SIGKILL)
	harness.Must(t, c.StartComponent(c.ctx, controlplane.Controller))
	pool := c.Ready(c.ctx)
	close(over)
	defer time.AfterFunc(3*time.Minute, c.logState).Stop()
	others.Wait()
	c.job("research", "all", 2, 8, "exit", "0")
	c.until("a job that needs all GPUs completes", func() bool { return c.jobHas("research", "all", "Complete") })
	c.until("no task is left", func() bool {
		for x, err := range pool.Tasks(c.ctx, client.TaskQuery{}) {
			harness.Must(t, err)
			if x.Ended == nil {
				return false
			}
		}
		return true
	})
	t.Logf("%d jobs survived %d faults", u.made, faults)
}

// logState logs the state of all tasks, Jobs and pods, to diagnose a stuck one.
func (c *realCluster) logState() {
	tasks, _ := c.gpupool("ps")
	var jobs, pods struct {
		Items []struct {
			Metadata struct{ Name, DeletionTimestamp, Annotations any }
			Status   any
		}
	}
	c.list("/apis/batch/v1/namespaces/research/jobs", &jobs)
	c.list("/api/v1/namespaces/research/pods", &pods)
	c.T.Log(tasks)
	for _, x := range append(jobs.Items, pods.Items...) {
		c.T.Log(x)
	}
}

// jobGenerator creates Jobs, a few at a time, and deletes some.
type jobGenerator struct {
	*realCluster
	made  int
	parts bool // small jobs ask for MIG instances
}

// work creates Jobs until the test stops it, then waits for them to end.
func (u *jobGenerator) work(over <-chan struct{}) {
	lastMade := time.Now()
	for last := false; ; {
		// The newest jobs may hold GPUs for which all older ones wait, so they end too when no job could be made for a while.
		stalled := time.Since(lastMade) > 15*time.Second
		var jobs struct{ Items []seenJob }
		u.list("/apis/batch/v1/namespaces/research/jobs", &jobs)
		left := 0
		for _, j := range jobs.Items {
			n, _ := strconv.Atoi(strings.TrimPrefix(j.Metadata.Name, "job-"))
			switch {
			case j.has("Failed"):
				u.T.Errorf("%s has failed: %+v", j.Metadata.Name, j.Status.Conditions)
				return
			case j.has("Complete") || n%7 == 6 && u.made > n+2: // or its user deletes it
				_, err := u.Call(u.ctx, http.MethodDelete, "/apis/batch/v1/namespaces/research/jobs/"+j.Metadata.Name+"?propagationPolicy=Background", nil)
				if err != nil && !strings.Contains(err.Error(), "404") {
					u.T.Error(err)
				}
			default:
				if left++; last || stalled || u.made > n+2 {
					u.finish("research", j.Metadata.Name+"-")
				}
			}
		}
		switch {
		case u.ctx.Err() != nil:
			u.T.Errorf("%d jobs are left", left)
			return
		case last && left == 0:
			return
		case !last && left < 6:
			command := [][]string{{"exit", "0"}, {"train"}}[u.made%2]
			u.train(1+u.made%3%2, []int{1, 8, 2, 4}[u.made%4], command...)
			u.made, lastMade = u.made+1, time.Now()
		}
		select {
		case <-over:
			last = true
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// train creates a Job that fails on any pod failure other than a disruption.
func (u *jobGenerator) train(pods, gpus int, command ...string) {
	about := object{}
	if u.parts && gpus <= 2 {
		gpus, about["annotations"] = 1, object{"gpupool.dev/gpus": fmt.Sprintf("%d/7", 1+u.made%3)}
	}
	spec := template(gpus, command...)
	spec["restartPolicy"] = "Never"
	harness.Must(u.T, u.Create(u.ctx, object{"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": fmt.Sprintf("job-%d", u.made), "namespace": "research"}, "spec": object{
		"parallelism": pods, "completions": pods, "backoffLimit": 0, "template": object{"metadata": about, "spec": spec},
		"podFailurePolicy": object{"rules": []object{{"action": "Ignore", "onPodConditions": []object{{"type": "DisruptionTarget"}}}}},
	}}))
}

type seenJob struct {
	Metadata struct{ Name string }
	Status   struct {
		Conditions []struct{ Type, Status, Reason, Message string }
	}
}

func (j seenJob) has(condition string) bool {
	for _, x := range j.Status.Conditions {
		if x.Type == condition && x.Status == "True" {
			return true
		}
	}
	return false
}

// list reads a collection, and retries while the API server is down.
func (c *realCluster) list(path string, into any) {
	text, err := c.Call(c.ctx, http.MethodGet, path, nil)
	if err == nil {
		err = json.Unmarshal(text, into)
	}
	if err != nil && c.ctx.Err() == nil {
		c.T.Errorf("%s cannot be listed: %v", path, err)
	}
}

// setNodeReady sets a node's Ready condition.
func (c *realCluster) setNodeReady(name, ready string) {
	var muted any
	if ready != "True" {
		muted = "yes"
	}
	for path, x := range map[string]object{
		"/api/v1/nodes/" + name:             {"metadata": object{"annotations": object{"muted": muted}}},
		"/api/v1/nodes/" + name + "/status": {"status": object{"conditions": []object{{"type": "Ready", "status": ready}}}},
	} {
		_, err := c.Call(c.ctx, http.MethodPatch, path, x)
		harness.Must(c.T, err)
	}
}

// failNode fails a node, and evicts its pods as Kubernetes would.
func (c *realCluster) failNode(node string) {
	c.setNodeReady(node, "Unknown")
	for _, p := range c.pods("research") {
		if p.Spec.NodeName == node && p.Status.Phase != "Succeeded" {
			path := "/api/v1/namespaces/research/pods/" + p.Metadata.Name + "/eviction"
			_, err := c.Call(c.ctx, http.MethodPost, path, object{
				"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": p.Metadata.Name, "namespace": "research"}, "deleteOptions": object{"gracePeriodSeconds": 0},
			})
			if err != nil && !strings.Contains(err.Error(), "404") {
				c.T.Error(err)
			}
		}
	}
}

// checkNoDoubleBooking checks continuously that no two pods share a GPU or a gang member's identity.
func (c *realCluster) checkNoDoubleBooking(over <-chan struct{}) {
	for {
		select {
		case <-over:
			return
		case <-time.After(50 * time.Millisecond):
		}
		var l struct {
			Items []struct {
				Metadata struct {
					Name        string
					Annotations map[string]string
				}
				Spec   struct{ NodeName string }
				Status struct{ Phase string }
			}
		}
		c.list("/api/v1/namespaces/research/pods", &l)
		has, bound := map[string]string{}, map[string]bool{}
		for _, p := range l.Items {
			bound[p.Metadata.Name] = p.Spec.NodeName != ""
			if p.Status.Phase == "Succeeded" || p.Status.Phase == "Failed" || p.Spec.NodeName == "" {
				continue
			}
			program := p.Metadata.Annotations["gpupool.dev/program"]
			holds := []string{"place " + program}
			// Only pinned pods name their GPUs. For the others, kube-scheduler does the counting.
			for n := range strings.FieldsFuncSeq(p.Metadata.Annotations["gpupool.dev/numbers"], func(r rune) bool { return r == ',' }) {
				holds = append(holds, "GPU "+p.Spec.NodeName+"/"+n)
			}
			for _, x := range holds {
				if other := has[x]; other != "" || program == "" {
					c.T.Errorf("%s has the pods %s and %s", x, other, p.Metadata.Name)
				}
				has[x] = p.Metadata.Name
			}
		}
		c.checkClaimsDisjoint(bound)
	}
}

// checkClaimsDisjoint checks that no two claims overlap. Gated pods are exempt, because their claims may be stale.
func (c *realCluster) checkClaimsDisjoint(bound map[string]bool) {
	has := map[string]string{}
	for _, k := range c.claims() {
		if k.Status.Allocation == nil || !bound[k.OwnerReferences[0].Name] {
			continue
		}
		for _, d := range k.Status.Allocation.Devices.Results {
			gpu, gb, start, other := 0, 80, 0, 0
			fmt.Sscanf(d.Device, "gpu-%d-mig-%dg%dgb-%d-%d", &gpu, &other, &gb, &other, &start) //nolint:errcheck // a whole one has only its number
			for unit := range gb / 10 {
				at := fmt.Sprint(d.Pool, "/", gpu, "/", start+unit)
				if has[at] != "" {
					c.T.Errorf("node %s has claims for %s and %s", d.Pool, has[at], d.Device)
					return
				}
				has[at] = d.Device
			}
		}
	}
}
