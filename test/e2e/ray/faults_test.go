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

// patient is a Ray script with some tasks that each want a GPU, until a file is there.
const patient = `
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

// over lets the patient script of a tenant end.
func (w *rayWorld) over(tenant string) {
	w.T.Helper()
	if err := os.WriteFile(filepath.Join(w.dir, tenant+"-over"), nil, 0o600); err != nil {
		w.T.Fatal(err)
	}
}

// TestRayGuarantees: of two clusters on two GPUs each is guaranteed one. The first has both, until the
// second asks.
func TestRayGuarantees(t *testing.T) {
	hosttest.Target(t, "test-ray")
	settings := filepath.Join(t.TempDir(), "gpupool.yaml")
	if err := os.WriteFile(settings, []byte("queue: {min_runtime: 0s}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	w := newRay(t, &harness.Server{Flags: []string{"--config", settings, "--fake", "2xH100-80GB"}}, 15*time.Minute)
	for _, name := range []string{"a", "b"} {
		if _, err := w.api.PutTenant(w.ctx, name, apitype.TenantSpec{Guarantee: 1}); err != nil {
			t.Fatal(err)
		}
	}
	first, said := w.run(strings.Replace(patient, "TASKS", "2", 1), "--tenant=a", "--name=a", "--grace=10s")
	w.lines("a-began", 2)
	second, said2 := w.run(strings.Replace(patient, "TASKS", "1", 1), "--tenant=b", "--name=b", "--grace=10s", "--max=1")
	w.lines("b-began", 1)
	b := w.worker("b")
	t.Logf("with a grace of 10s the GPU was taken back within %s, and Ray used it after %s", b.Started.Sub(b.Submitted).Round(100*time.Millisecond), time.Since(b.Submitted).Round(time.Second))
	if a := w.worker("a"); a.State != "running" {
		t.Errorf("the first cluster does not go on: %+v", a)
	}
	w.over("b")
	w.lines("a-began", 3) // what was interrupted runs again, on the GPU that is free again
	w.over("a")
	if err := <-second; err != nil || !strings.Contains(said2.String(), "['done']") {
		t.Errorf("the second cluster: %v\n%s", err, said2.String())
	}
	if err := <-first; err != nil || !strings.Contains(said.String(), "['done', 'done']") {
		t.Errorf("the first cluster: %v\n%s", err, said.String())
	}
	w.clean()
}

// TestRayKilled kills each part of a cluster in turn. Whatever it is, nothing of the cluster is left in the end,
// and no GPU is held.
func TestRayKilled(t *testing.T) {
	hosttest.Target(t, "test-ray")
	kill := func(word string) func(*rayWorld) {
		return func(w *rayWorld) {
			for _, p := range rayProcesses(w.Data, word) {
				p.Kill()
			}
		}
	}
	for _, x := range []struct {
		what string
		do   func(*rayWorld)
		ends bool // the script can go on to its end
	}{
		{"the task of the head", kill(" ray head "), false},
		{"the head of Ray", kill("/gcs_server "), false},
		{"a worker", kill(" ray worker "), true},
		{"a node of Ray", func(w *rayWorld) {
			for _, p := range rayProcesses(w.Data, "/raylet --raylet_socket_name") {
				if b, err := os.ReadFile("/proc/" + strconv.Itoa(p.PID) + "/environ"); err == nil && strings.Contains(string(b), "RAY_CLOUD_INSTANCE_ID=") {
					p.Kill()
				}
			}
		}, true},
		{"the server", func(w *rayWorld) {
			w.StopWith(syscall.SIGKILL)
			w.begin()
		}, true},
	} {
		t.Run(x.what, func(t *testing.T) {
			w := newRay(t, &harness.Server{GPUs: "2xH100-80GB"}, 10*time.Minute)
			ended, said := w.run(strings.Replace(patient, "TASKS", "1", 1), "--max=1")
			w.lines("default-began", 1)
			at := time.Now()
			x.do(w)
			if x.ends {
				if x.what != "the server" {
					w.lines("default-began", 2)
				}
				w.over("default")
			}
			if err := <-ended; (err == nil) != x.ends {
				t.Errorf("the script ended with %v, and said\n%s", err, said.String())
			}
			w.clean()
			t.Logf("all gone after %s", time.Since(at).Round(time.Second))
		})
	}
}

// TestRayCutOff cuts the network of a machine for a minute, that to itself too. What Ray makes of it is Ray's
// business; nothing that nobody owns may run on, and no GPU may be held.
func TestRayCutOff(t *testing.T) {
	hosttest.Target(t, "test-ray")
	hosttest.Networks(t)
	hosttest.Programs(t, "ip", "nsenter")
	w := newRay(t, &harness.Server{GPUs: "2xH100-80GB", Wrapper: []string{"unshare", "--net", "sh", "-c", `ip link set lo up; exec "$@"`, "sh"}}, 10*time.Minute)
	ended, said := w.run(strings.Replace(patient, "TASKS", "1", 1), "--max=1")
	w.lines("default-began", 1)
	link := func(state string) {
		out, err := exec.CommandContext(w.ctx, "nsenter", "-t", strconv.Itoa(w.Cmd.Process.Pid), "--net", "ip", "link", "set", "lo", state).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	link("down")
	time.Sleep(time.Minute) // the very thing that is tried
	link("up")
	w.over("default")
	err := <-ended
	t.Logf("the script ended with %v, and said last: %s", err, said.String()[max(0, len(said.String())-500):])
	w.clean()
}
