package kubernetes

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// printSize waits for the size of the test's terminal, which a container runtime sets after the program has started.
const printSize = `until [ "$(stty size)" = "31 101" ]; do sleep 0.1; done; stty size | tr ' ' x`

// TestKubernetesNode checks input, output, exit codes, terminals, exec and port forwarding on a real kubelet, and
// that a preempted pod can checkpoint within its grace period.
func TestKubernetesNode(t *testing.T) {
	t.Parallel()
	c := newNodeCluster(t, nodetest.Options{Nodes: 1, GPUs: 2})
	pool := c.install("queue: {min_runtime: 0s}")
	c.awaitGPUs(pool, 2)

	cmd, out, errs := harness.Capture(c.Command(c.ctx, "run", "--gpus", "1", "--image", nodetest.Python, "-e", "WHO=$you", "--", "sh", "-c", "cat; echo for \"$WHO\" $((6*7)); exit 3"))
	cmd.Stdin = strings.NewReader("piped\n")
	if err := cmd.Run(); cmd.ProcessState == nil || cmd.ProcessState.ExitCode() != 3 || out.String() != "piped\nfor $you 42\n" {
		t.Errorf("the command ended with %v and printed %q and %q", err, out.String(), errs.String())
	}
	if said, code := c.gpupool("logs", "1"); said != "piped\nfor $you 42\n" || code != 0 {
		t.Errorf("its output is %q later, with code %d", said, code)
	}

	u := c.Terminal(c.ctx, t, harness.Binary(t), "run", "-it", "--gpus", "1", "--image", nodetest.Python, "-e", "PS1=ready> ", "bash", "--norc")
	c.until("the shell runs", func() bool { task, err := pool.Task(c.ctx, 2); return err == nil && task.State == "running" })
	u.Type("\n") // the first prompt may have been printed before anything was attached
	u.Expect("ready> ")
	u.Type(printSize + "; x=4''2\n")
	u.Expect("31x101\r\n")
	u.Type("sh -c 'echo sle''eps; exec sleep 1000'\n")
	u.Expect("sleeps")
	u.Type("\x03") // ends the program, not the shell
	u.Expect("ready> ")
	u.Type("\x10\x11")
	u.Expect("is still running")
	u.ExpectExit(0)
	if said, code := c.gpupool("exec", "2", "sh", "-c", "echo beside; exit 4"); said != "beside\n" || code != 4 {
		t.Errorf("exec exited with %d and printed %q", code, said)
	}
	u = c.Terminal(c.ctx, t, harness.Binary(t), "exec", "-it", "2", "sh", "-c", printSize+"; exit 5")
	u.Expect("31x101")
	u.ExpectExit(5)
	u = c.Terminal(c.ctx, t, harness.Binary(t), "attach", "2")
	u.Type("echo x is $x\n")
	u.Expect("x is 42")
	u.Type("exit 7\n")
	u.ExpectExit(7)

	c.forwards(pool)
	c.checkGracePeriod(pool)
}

// awaitGPUs waits until the pool has a given number of GPUs.
func (c *realCluster) awaitGPUs(pool *client.Client, gpus int) {
	c.until("the pool knows the nodes", func() bool {
		all, err := client.All(pool.GPUs(c.ctx, client.GPUQuery{}))
		harness.Must(c.T, err)
		return len(all) == gpus
	})
}

// forwards reaches a port of a pod.
func (c *nodeCluster) forwards(pool *client.Client) {
	const port = 8000
	task, err := pool.Submit(c.ctx, apitype.TaskSpec{GPUs: "1", Image: nodetest.Python, Command: []string{"python3", "-m", "http.server", "--bind", "127.0.0.1", fmt.Sprint(port)}}, "")
	harness.Must(c.T, err)
	cmd, _, errs := harness.Capture(c.Command(c.ctx, "forward", fmt.Sprint(task.ID), fmt.Sprintf("0:%d", port)))
	harness.Must(c.T, cmd.Start())
	defer func() {
		cmd.Process.Kill() //nolint:errcheck // it runs
		cmd.Wait()         //nolint:errcheck // killed
	}()
	c.until("the forwarded port responds", func() bool {
		url, _, _ := strings.Cut(errs.String(), " ")
		r, err := http.NewRequestWithContext(c.ctx, http.MethodGet, url, http.NoBody)
		if err != nil {
			return false
		}
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			return false // it has not begun to listen
		}
		defer answer.Body.Close()
		_, err = io.Copy(io.Discard, answer.Body)
		return err == nil && answer.StatusCode == http.StatusOK
	})
	_, err = pool.Cancel(c.ctx, task.ID)
	harness.Must(c.T, err)
}

// checkGracePeriod preempts a service for a Job within its guaranteed quota, and waits for the service to return.
func (c *nodeCluster) checkGracePeriod(pool *client.Client) {
	c.manageNamespace("research")
	c.manageNamespace("product")
	file := filepath.Join(c.real.Home, "did")
	spec := withHome(template(2, "sh", "-c", "trap 'sleep 1; echo saved >>/home/did; exit' TERM; echo began >>/home/did; sleep 9999 & wait"))
	spec["terminationGracePeriodSeconds"] = 120
	harness.Must(c.T, c.Create(c.ctx, object{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": object{"name": "model", "namespace": "research"}, "spec": object{
		"selector": object{"matchLabels": object{"app": "model"}}, "template": object{"metadata": object{"labels": object{"app": "model"}}, "spec": spec},
	}}))
	did := func() string { b, _ := os.ReadFile(file); return string(b) } // without one, nothing
	c.until("it runs", func() bool { return did() == "began\n" })
	_, err := pool.PutTenant(c.ctx, "product", apitype.TenantSpec{Guarantee: 2})
	harness.Must(c.T, err)
	c.job("product", "urgent", 1, 2, "true")
	c.until("the urgent job has run", func() bool { return c.jobHas("product", "urgent", "Complete") })
	c.until("the preempted job resumes", func() bool { return did() == "began\nsaved\nbegan\n" })
}
