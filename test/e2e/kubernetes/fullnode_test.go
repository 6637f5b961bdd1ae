package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/resource"

	"github.com/gpupool/gpupool/internal/site/kubernetes/controlplane"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/test/harness"
)

// heldCheckpointer is a checkpointer that saves until the test lets it end.
const heldCheckpointer = `[ -e "$0" ] && echo finished >>"$0" && exit
trap 'until [ -e "$0.end" ]; do sleep 0.2; done; echo saved >>"$0"; exit 0' TERM; echo began >>"$0"; sleep 9999 & wait`

// serverMilliCPU is the request in server.yaml.
const serverMilliCPU = 100

// fullNode is a Job of each restart policy. Together with the server, they request nearly all of node1's CPUs.
type fullNode struct {
	checkpointers
	milliCPU int64 // of the node
}

func (c guideCluster) fillNode(name string) fullNode {
	cpus := resource.MustParse(c.kubectl("get", "node", "node1", "-o", "jsonpath={.status.allocatable.cpu}"))
	x := fullNode{checkpointers{guideCluster: c}, cpus.MilliValue()}
	for _, restart := range []string{"Never", "OnFailure"} {
		job := name + "-" + strings.ToLower(restart)
		pod := checkpointerPod(heldCheckpointer, job, restart, "node1")
		pod["terminationGracePeriodSeconds"] = 600
		pod["containers"].([]object)[0]["resources"].(object)["requests"] = object{"cpu": fmt.Sprint((x.milliCPU-serverMilliCPU-100)/2, "m")}
		c.createJobOf(job, 0, pod)
		x.jobs = append(x.jobs, job)
	}
	x.await("began")
	c.until("the OnFailure Job waits for deleted pods", func() bool {
		return strings.Contains(c.kubectl("-n", "research", "get", "jobs", "-l", podinfo.LabelDelayed), name)
	})
	return x
}

// nearlyAllCPUs is a request for which both Jobs must leave.
func (x fullNode) nearlyAllCPUs() string { return fmt.Sprint(x.milliCPU-serverMilliCPU-50, "m") }

func (x fullNode) letPodsEnd() {
	for _, job := range x.jobs {
		harness.Must(x.T, os.WriteFile(filepath.Join(x.real.Home, job+".end"), nil, 0o600))
	}
}

// resizeServer replaces the server's pod, and calls whilePending once the new one has been created.
func (c guideCluster) resizeServer(cpu string, whilePending func()) {
	old := c.serverPod().UID
	c.kubectl("-n", "gpupool", "set", "resources", "statefulset/gpupool", "--requests", "cpu="+cpu)
	c.until("the server's pod is replaced", func() bool { uid := c.serverPod().UID; return uid != "" && uid != old })
	whilePending()
	c.until("the server is back", func() bool { return c.serverAddress(c.ctx) != "" })
}

func (c guideCluster) isWarned(job string) bool {
	events := c.kubectl("-n", "research", "get", "events", "--field-selector", "type=Warning,involvedObject.name="+job)
	return strings.Contains(events, "its work may be unfinished")
}

// TestKubernetesServerOnFullNode has kube-scheduler preempt Jobs that exit with 0, for another pod and for the server.
// TestKubernetesDrainedJobs checks that a drained Job still runs again while the server is down.
func TestKubernetesServerOnFullNode(t *testing.T) {
	t.Parallel()
	c := newGuideCluster(t, controlplane.DefaultVersion())
	c.install("{}")
	c.manageNamespace("research")

	t.Log("preempted for another pod, while the server is up")
	x := c.fillNode("for-other")
	x.letPodsEnd()
	urgent := template(0, "true")
	urgent["restartPolicy"], urgent["priorityClassName"] = "Never", "gpupool"
	urgent["tolerations"] = []object{{"operator": "Exists"}}
	urgent["containers"].([]object)[0]["resources"] = object{"requests": object{"cpu": x.nearlyAllCPUs()}}
	harness.Must(t, c.Create(c.ctx, object{"apiVersion": "v1", "kind": "Pod", "metadata": object{"name": "urgent", "namespace": "default"}, "spec": urgent}))
	x.checkFinished()

	t.Log("already terminating when the server stops")
	early := c.fillNode("early")
	// The kubelet may not have reported yet that they run.
	c.kubectl("-n", "research", "delete", "pods", "-l", "job-name in ("+strings.Join(early.jobs, ",")+")", "--wait=false")
	c.resizeServer(early.nearlyAllCPUs(), early.letPodsEnd)
	c.resizeServer("100m", func() {})
	early.checkFinished()

	t.Log("preempted for the server")
	x = c.fillNode("for-server")
	c.resizeServer(x.nearlyAllCPUs(), x.letPodsEnd)
	for _, job := range x.jobs {
		c.until(job+" is warned", func() bool { return c.isWarned(job) })
	}
	for _, job := range early.jobs {
		if c.isWarned(job) {
			t.Errorf("%s is warned, although it has run again", job)
		}
	}
}
