package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/test/harness"
)

// release09 is the commit of 0.9.0.
const release09 = "e30a4193"

// checkpointer works until SIGTERM, takes some seconds to save, and exits with 0. Its second run finishes.
const checkpointer = `[ -e "$0" ] && echo finished >>"$0" && exit
trap 'sleep 6; echo saved >>"$0"; exit 0' TERM; echo began >>"$0"; sleep 9999 & wait`

// checkpointers is a Job of each restart policy, without any retry.
type checkpointers struct {
	guideCluster
	jobs []string
}

// checkpointerPod runs a script that writes its history to the file $0.
func checkpointerPod(script, job, restart, node string) object {
	pod := withHome(template(1, "sh", "-c", script, "/home/"+job))
	pod["restartPolicy"] = restart
	pod["terminationGracePeriodSeconds"] = 120
	pod["nodeSelector"] = object{labelHostname: node}
	return pod
}

func (c guideCluster) createJobOf(name string, backoffLimit int, pod object) {
	harness.Must(c.T, c.Create(c.ctx, object{
		"apiVersion": "batch/v1", "kind": "Job", "metadata": object{"name": name, "namespace": "research"},
		"spec": object{"backoffLimit": backoffLimit, "template": object{"spec": pod}},
	}))
}

func (c guideCluster) startCheckpointers(name, node string) checkpointers {
	x := checkpointers{guideCluster: c}
	for _, restart := range []string{"Never", "OnFailure"} {
		job := name + "-" + strings.ToLower(restart)
		c.createJobOf(job, 0, checkpointerPod(checkpointer, job, restart, node))
		x.jobs = append(x.jobs, job)
	}
	x.await("began")
	return x
}

func (x checkpointers) history(job string) string {
	text, _ := os.ReadFile(filepath.Join(x.real.Home, job)) // It is empty until the Job has started.
	return strings.Join(strings.Fields(string(text)), " ")
}

func (x checkpointers) await(history string) {
	for _, job := range x.jobs {
		x.until(job+": "+history, func() bool { return x.history(job) == history })
	}
}

// drainAndFinish drains a node to the end, and checks that the Jobs finish their work once it is back.
func (x checkpointers) drainAndFinish(node string) {
	x.kubectl("drain", node, "--ignore-daemonsets", "--timeout=10m")
	x.kubectl("uncordon", node)
	x.checkFinished()
}

// checkFinished checks that the Jobs run again after one interruption, and complete.
func (x checkpointers) checkFinished() {
	for _, job := range x.jobs {
		x.until(job+" has ended", func() bool { return x.jobHas("research", job, "Complete") || x.jobHas("research", job, "Failed") })
		got := fmt.Sprint(x.history(job), "; complete: ", x.jobHas("research", job, "Complete"))
		x.T.Log(job, got)
		if want := "began saved finished; complete: true"; got != want {
			x.T.Errorf("%s: want %s", job, want)
		}
	}
}

// TestKubernetesDrainedJobs drains Jobs that exit with 0 from real kubelets. The server's volume ties it to node1.
func TestKubernetesDrainedJobs(t *testing.T) {
	t.Parallel()
	c := guideCluster{newNodeCluster(t, nodetest.Options{Nodes: 2, GPUs: 4})}
	c.real.AddVolume(c.real.Nodes[0])
	c.helm("install", "gpupool", c.buildRelease(release09), "--create-namespace", "--set", "image="+nodetest.OldGpupool)
	c.connect()
	c.manageNamespace("research")
	older := c.startCheckpointers("before-upgrade", "node2")
	c.helm("upgrade", "gpupool", deployDir, "--set", "image="+nodetest.Gpupool, "--wait")
	c.until("the new server has taken over the Jobs", func() bool {
		return strings.Count(c.kubectl("-n", "research", "get", "pods", "-l", podinfo.LabelRerun), "before-upgrade") == 2
	})
	c.awaitGate("research")
	x := c.startCheckpointers("server-up", "node2")
	x.jobs = append(x.jobs, older.jobs...)
	x.drainAndFinish("node2")

	x = c.startCheckpointers("server-down", "node2")
	c.kubectl("-n", "gpupool", "scale", "statefulset/gpupool", "--replicas=0")
	c.until("the server has ended", func() bool { return c.serverPod().Name == "" })
	drain := c.real.Kubectl("drain", "node2", "--ignore-daemonsets", "--timeout=10m")
	harness.Must(t, drain.Start())
	x.await("began saved")
	time.Sleep(20 * time.Second) // The outage covers two of the kubelet's attempts to report that.
	c.kubectl("-n", "gpupool", "scale", "statefulset/gpupool", "--replicas=1")
	harness.Must(t, drain.Wait())
	x.drainAndFinish("node2")

	c.startCheckpointers("beside-server", "node1").drainAndFinish("node1")
}
