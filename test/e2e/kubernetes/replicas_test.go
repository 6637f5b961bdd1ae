package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/test/harness"
)

// replicaToken is the admin's, as docs/kubernetes.md makes one.
const replicaToken = "gpa_0123456789abcdef"

// TestKubernetesReplicas: servers with a data folder each share a cluster. The one that leads is
// killed, hangs and is stopped while jobs come and go. Each time the other goes on: no GPU has two
// pods or is lost, no job fails, and what runs never notices.
func TestKubernetesReplicas(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.StopWith(syscall.SIGKILL) // the replicas take its place
	all := c.replicas(2)
	harness.WaitLeader(c.ctx, t, all)
	c.manageNamespace("research")
	c.manageNamespace("product")
	c.job("product", "long", 1, 8, "sleep", "infinity")
	c.until("the long job runs", func() bool { run, _ := c.countPods("product"); return run == 1 })
	long := c.pods("product")[0].Metadata.UID

	over := make(chan struct{})
	var others sync.WaitGroup
	stop := sync.OnceFunc(func() { close(over); others.Wait() })
	defer stop()
	others.Go(func() { c.checkNoDoubleBooking(over) })
	others.Go(func() { (&jobGenerator{realCluster: c}).work(over) })
	for i, sig := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP, syscall.SIGTERM} {
		old := harness.WaitLeader(c.ctx, t, all)
		other := all[1-slices.Index(all, old)]
		c.runsThrough(other)
		old.Signal(sig)
		name := fmt.Sprint("after-", i)
		c.job("product", name, 1, 1, "exit", "0")
		c.until("a job completes under the new leader", func() bool { return c.jobHas("product", name, "Complete") })
		old.Signal(syscall.SIGCONT)
		if sig == syscall.SIGSTOP { // It follows without a restart, and leads again after the next signal.
			continue
		}
		if err := old.Cmd.Wait(); (err == nil) != (sig == syscall.SIGTERM) {
			t.Errorf("after signal %d it ended with %v", sig, err)
		}
		old.Start()
	}
	stop()
	c.job("research", "all", 2, 8, "exit", "0")
	c.until("a job that needs all remaining GPUs completes", func() bool { return c.jobHas("research", "all", "Complete") })
	pool, err := client.New(harness.WaitLeader(c.ctx, t, all).URL, replicaToken)
	harness.Must(t, err)
	same := slices.ContainsFunc(c.pods("product"), func(p seenPod) bool { return p.Metadata.UID == long })
	if x := c.task(pool, "Job/long"); !same || x.State != "running" || x.Epoch != 1 {
		t.Errorf("the long job has its pod: %t; it is %+v", same, x)
	}
}

// replicas starts servers with what deploy/kubernetes/server.yaml gives its pods.
func (c *realCluster) replicas(n int) (all []*harness.Replica) {
	secret, journal := c.T.TempDir(), redistest.Start(c.T).URL()
	for name, text := range map[string]string{
		"installation": "0a1b2c3d", "admin.token": replicaToken,
		"config.yaml": "journal: {lease: 10s}", // a busy machine must not end a lead
	} {
		harness.Must(c.T, os.WriteFile(filepath.Join(secret, name), []byte(text+"\n"), 0o600))
	}
	for i := range n {
		m := harness.NewReplica(c.T, c.T.TempDir(), journal, "--config", filepath.Join(secret, "config.yaml"))
		m.GPUs, m.Flags = "", append(m.Flags, "--kubernetes")
		m.Env = append(slices.Clone(c.Env), "CREDENTIALS_DIRECTORY="+secret, "POD_IP=127.0.0.1", fmt.Sprint("HOSTNAME=gpupool-", i))
		m.Start()
		all = append(all, m)
	}
	return all
}

// runsThrough runs a task by a server that follows, and reads its output there.
func (c *realCluster) runsThrough(m *harness.Replica) {
	c.appendPodLog("hello from a pod")
	token := filepath.Join(c.T.TempDir(), "token")
	harness.Must(c.T, os.WriteFile(token, []byte(replicaToken), 0o600))
	there := []string{"--server", m.URL, "--token-file", token}
	for _, command := range []string{
		"run --tenant product --name hello --gpus 1 --image busybox -- exit 0", "logs hello",
	} {
		said, got := c.gpupool(append(there, strings.Fields(command)...)...)
		if !strings.Contains(said, "hello from a pod") || got != 0 {
			c.T.Errorf("gpupool %s exited with %d and printed %q", command, got, said)
		}
	}
}
