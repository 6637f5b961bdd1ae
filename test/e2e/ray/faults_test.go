package ray

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// blockingScript is a Ray script whose tasks each hold a GPU until a file exists.
const blockingScript = `
import os, ray, time
ray.init()
here, me = os.getcwd(), os.environ["GPUPOOL_TENANT"]

@ray.remote(num_gpus=1, max_retries=1)
def work():
    with open(f"{here}/{me}-began", "a") as f:
        f.write("one\n")
    while not os.path.exists(f"{here}/{me}-over"):
        time.sleep(0.05)
    return "done"

print(ray.get([work.remote() for _ in range(TASKS)]))
`

// unblock lets a tenant's blockingScript end.
func (w *rayEnv) unblock(tenant string) {
	w.T.Helper()
	if err := os.WriteFile(filepath.Join(w.dir, tenant+"-over"), nil, 0o600); err != nil {
		w.T.Fatal(err)
	}
}

// Two clusters are each guaranteed one of two GPUs. The first borrows both until the second needs its own.
func TestRayGuarantees(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-ray")
	config := filepath.Join(t.TempDir(), "gpupool.yaml")
	if err := os.WriteFile(config, []byte("queue: {min_runtime: 0s}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	w := newRay(t, &harness.Server{Flags: []string{"--config", config, "--fake", "2xH100-80GB"}}, 15*time.Minute)
	for _, name := range []string{"a", "b"} {
		if _, err := w.api.PutTenant(w.ctx, name, apitype.TenantSpec{Guarantee: 1}); err != nil {
			t.Fatal(err)
		}
	}
	first, output := w.run(strings.Replace(blockingScript, "TASKS", "2", 1), "--tenant=a", "--name=a", "--grace=10s")
	w.awaitLines("a-began", 2)
	second, output2 := w.run(strings.Replace(blockingScript, "TASKS", "1", 1), "--tenant=b", "--name=b", "--grace=10s", "--max=1")
	w.awaitLines("b-began", 1)
	b := w.worker("b")
	t.Logf("with a grace period of 10s the GPU was reclaimed within %s, and Ray used it after %s", b.Started.Sub(b.Submitted).Round(100*time.Millisecond), time.Since(b.Submitted).Round(time.Second))
	if a := w.worker("a"); a.State != "running" {
		t.Errorf("the first cluster is not running: %+v", a)
	}
	w.unblock("b")
	w.awaitLines("a-began", 3) // The preempted Ray task runs again on the freed GPU.
	w.unblock("a")
	if err := <-second; err != nil || !strings.Contains(output2.String(), "['done']") {
		t.Errorf("the second cluster: %v\n%s", err, output2.String())
	}
	if err := <-first; err != nil || !strings.Contains(output.String(), "['done', 'done']") {
		t.Errorf("the first cluster: %v\n%s", err, output.String())
	}
	w.awaitCleanup()
}

// TestRayKilled kills each component of a cluster in turn. No process or GPU may leak.
func TestRayKilled(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-ray")
	kill := func(word string) func(*rayEnv) {
		return func(w *rayEnv) {
			for _, p := range rayProcesses(w.Data, word) {
				p.Kill()
			}
		}
	}
	for _, x := range []struct {
		what string
		do   func(*rayEnv)
		ends bool // the script survives and finishes
	}{
		{"the task of the head", kill(" ray head "), false},
		{"the head of Ray", kill("/gcs_server "), false},
		{"a worker", kill(" ray worker "), true},
		{"a node of Ray", func(w *rayEnv) {
			for _, p := range rayProcesses(w.Data, "/raylet --raylet_socket_name") {
				if b, err := os.ReadFile("/proc/" + strconv.Itoa(p.PID) + "/environ"); err == nil && strings.Contains(string(b), "RAY_CLOUD_INSTANCE_ID=") {
					p.Kill()
				}
			}
		}, true},
		{"the server", func(w *rayEnv) {
			w.StopWith(syscall.SIGKILL)
			w.startServer()
		}, true},
	} {
		t.Run(x.what, func(t *testing.T) {
			w := newRay(t, &harness.Server{GPUs: "2xH100-80GB"}, 10*time.Minute)
			ended, output := w.run(strings.Replace(blockingScript, "TASKS", "1", 1), "--max=1")
			w.awaitLines("default-began", 1)
			at := time.Now()
			x.do(w)
			if x.ends {
				if x.what != "the server" {
					w.awaitLines("default-began", 2)
				}
				w.unblock("default")
			}
			if err := <-ended; (err == nil) != x.ends {
				t.Errorf("the script ended with %v, and printed\n%s", err, output.String())
			}
			w.awaitCleanup()
			t.Logf("all gone after %s", time.Since(at).Round(time.Second))
		})
	}
}

// TestRayCutOff takes the loopback interface down for a minute. The script may fail, but no process or GPU may
// leak.
func TestRayCutOff(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-ray")
	hosttest.RequireNetNamespaces(t)
	hosttest.RequirePrograms(t, "ip", "nsenter")
	w := newRay(t, &harness.Server{GPUs: "2xH100-80GB", Wrapper: []string{"unshare", "--net", "sh", "-c", `ip link set lo up; exec "$@"`, "sh"}}, 10*time.Minute)
	ended, output := w.run(strings.Replace(blockingScript, "TASKS", "1", 1), "--max=1")
	w.awaitLines("default-began", 1)
	link := func(state string) {
		out, err := exec.CommandContext(w.ctx, "nsenter", "-t", strconv.Itoa(w.Cmd.Process.Pid), "--net", "ip", "link", "set", "lo", state).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	link("down")
	time.Sleep(time.Minute) // the length of the outage
	link("up")
	w.unblock("default")
	err := <-ended
	t.Logf("the script ended with %v, and printed last: %s", err, output.String()[max(0, len(output.String())-500):])
	w.awaitCleanup()
}
