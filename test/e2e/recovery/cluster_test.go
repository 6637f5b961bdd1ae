package recovery

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// adminOf returns the admin's client of a replica.
func adminOf(r *harness.Replica) *client.Client { return r.Client(r.URL) }

// Three servers share a journal, and each accepts reads and writes. A dead or paused leader is replaced without
// affecting tasks, and a paused leader becomes a follower when it resumes.
func TestCluster(t *testing.T) {
	t.Parallel()
	r := redistest.Start(t)
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	data, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	data = filepath.Join(data, "data")
	var all []*harness.Replica
	for range 3 {
		m := harness.NewReplica(t, data, r.URL())
		m.Start()
		all = append(all, m)
	}
	first := harness.WaitLeader(ctx, t, all)
	release := filepath.Join(t.TempDir(), "release")
	long := apitype.TaskSpec{GPUs: "1/7", Command: []string{"/bin/sh", "-c", "until test -e " + release + "; do sleep 0.05; done"}}
	var ids []uint64
	for i, m := range all {
		task, err := adminOf(m).Submit(ctx, long, fmt.Sprint("first-", i))
		if err != nil {
			t.Fatalf("a write through %s: %v", m.URL, err)
		}
		if _, err := adminOf(m).Task(ctx, task.ID); err != nil {
			t.Fatalf("a write through %s cannot be read back from it: %v", m.URL, err)
		}
		ids = append(ids, task.ID)
	}
	waitState(ctx, t, adminOf(all[0]), ids, "running")
	for _, m := range all {
		var exit apitype.Exit
		var err error
		harness.Until(ctx, t, "a leader is elected", func() bool { // The client does not retry exec.
			exit, err = adminOf(m).Exec(ctx, ids[0], 0, apitype.Exec{Command: []string{"/bin/sh", "-c", "exit 7"}}, client.Streams{})
			e, refused := errors.AsType[*client.Error](err)
			return !refused || e.Status != http.StatusServiceUnavailable
		})
		if err != nil || exit.Code != 7 {
			t.Fatalf("exec through %s: %+v, %v", m.URL, exit, err)
		}
	}

	first.StopWith(syscall.SIGKILL)
	rest := others(all, first)
	second := harness.WaitLeader(ctx, t, rest)
	task, err := adminOf(others(rest, second)[0]).Submit(ctx, long, "second")
	if err != nil {
		t.Fatal(err)
	}
	ids = append(ids, task.ID)
	first.Start()
	harness.WaitLeader(ctx, t, all)

	second.Signal(syscall.SIGSTOP)
	third := harness.WaitLeader(ctx, t, others(all, second))
	if task, err = adminOf(third).Submit(ctx, long, "third"); err != nil {
		t.Fatal(err)
	}
	ids = append(ids, task.ID)
	second.Signal(syscall.SIGCONT)
	if got := harness.WaitLeader(ctx, t, all); got != third {
		t.Fatalf("the leader after the pause is %s, want %s, which took over", got.URL, third.URL)
	}
	waitState(ctx, t, adminOf(second), ids, "running")
	if err := os.WriteFile(release, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, m := range all {
		waitState(ctx, t, adminOf(m), ids, "succeeded")
	}
}

// A new leader frees a MIG instance that its predecessor created, and reuses the GPU.
func TestClusterOfMockGPUs(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	r := redistest.Start(t)
	_, env := harness.MockGPUs(t, "gpu 1 H100-80GB")
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	data, err := filepath.EvalSymlinks(t.TempDir())
	harness.Must(t, err)
	data = filepath.Join(data, "data")
	all := []*harness.Replica{harness.NewReplica(t, data, r.URL()), harness.NewReplica(t, data, r.URL())}
	for _, m := range all {
		m.GPUs, m.Env = "", env
		m.Start()
	}
	first := harness.WaitLeader(ctx, t, all)
	release := filepath.Join(t.TempDir(), "release")
	wait := []string{"/bin/sh", "-c", "until test -e " + release + "; do sleep 0.05; done"}
	part, err := adminOf(first).Submit(ctx, apitype.TaskSpec{GPUs: "1/7", Command: wait}, "")
	harness.Must(t, err)
	waitState(ctx, t, adminOf(first), []uint64{part.ID}, "running")
	first.StopWith(syscall.SIGKILL)
	c := adminOf(harness.WaitLeader(ctx, t, others(all, first)))
	harness.Must(t, os.WriteFile(release, nil, 0o600))
	whole, err := c.Submit(ctx, apitype.TaskSpec{GPUs: "1", Command: []string{"true"}}, "")
	harness.Must(t, err)
	waitState(ctx, t, c, []uint64{part.ID, whole.ID}, "succeeded")
}

// A follower that loses the journal rejects requests, since their tokens may have been revoked meanwhile. It still
// serves metrics, and recovers with the journal.
func TestFollowerIsCutOff(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	r := redistest.Start(t)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	data, err := filepath.EvalSymlinks(t.TempDir())
	harness.Must(t, err)
	data = filepath.Join(data, "data")
	config := filepath.Join(t.TempDir(), "gpupool.yaml")
	harness.Must(t, os.WriteFile(config, []byte("journal: {lease: 1s}\nmetrics: {open: loopback}\n"), 0o600))
	all := []*harness.Replica{harness.NewReplica(t, data, r.URL(), "--config", config), harness.NewReplica(t, data, r.URL(), "--config", config)}
	for _, m := range all {
		m.Start()
	}
	follower := others(all, harness.WaitLeader(ctx, t, all))[0]
	token, err := os.ReadFile(filepath.Join(data, datadir.AdminToken))
	harness.Must(t, err)
	c, err := client.New(follower.URL, strings.TrimSpace(string(token)))
	harness.Must(t, err)
	_, err = c.Whoami(ctx)
	harness.Must(t, err)
	r.Signal(syscall.SIGSTOP)
	defer r.Signal(syscall.SIGCONT)
	harness.Until(ctx, t, "the follower refuses to answer", func() bool {
		_, err := c.Whoami(ctx)
		return err != nil && strings.Contains(err.Error(), "has had no contact with the journal")
	})
	if a, err := http.Get(follower.URL + "/metrics"); err != nil || a.StatusCode != http.StatusOK {
		t.Errorf("metrics of a follower that is cut off: %v, %v", a, err)
	} else {
		a.Body.Close()
	}
	r.Signal(syscall.SIGCONT)
	harness.Until(ctx, t, "the follower answers again", func() bool {
		_, err := c.Whoami(ctx)
		return err == nil
	})
}

// A follower does not forward requests, with their tokens, to a loopback address that another machine's leader
// advertises. After journal adopt, it becomes the leader.
func TestForeignLeader(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	r := redistest.Start(t)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	config := filepath.Join(t.TempDir(), "gpupool.yaml")
	harness.Must(t, os.WriteFile(config, []byte("journal: {lease: 1s}\n"), 0o600))
	var all []*harness.Replica
	for range 2 {
		m := harness.NewReplica(t, filepath.Join(t.TempDir(), "data"), r.URL(), "--config", config)
		m.Start()
		all = append(all, m)
		harness.WaitLeader(ctx, t, all)
	}
	token, err := os.ReadFile(filepath.Join(all[1].Data, datadir.AdminToken))
	harness.Must(t, err)
	c, err := client.New(all[1].URL, strings.TrimSpace(string(token)))
	harness.Must(t, err)
	spec := apitype.TaskSpec{GPUs: "1/7", Command: []string{"true"}}
	harness.Until(ctx, t, "the follower has looked for the leader", func() bool {
		_, err = c.Submit(ctx, spec, "")
		return err == nil || !strings.Contains(err.Error(), "there is no leader")
	})
	if err == nil || !strings.Contains(err.Error(), "journal.advertise") {
		t.Fatalf("a write forwarded to another machine's loopback address: %v", err)
	}
	all[0].StopWith(syscall.SIGKILL)
	harness.Until(ctx, t, "the old lease has run out and the journal is adopted", func() bool { return all[1].Run("journal", "adopt", r.URL()).Code == 0 })
	harness.WaitLeader(ctx, t, all[1:])
}

func others(all []*harness.Replica, but *harness.Replica) (out []*harness.Replica) {
	for _, m := range all {
		if m != but {
			out = append(out, m)
		}
	}
	return out
}

func waitState(ctx context.Context, t *testing.T, c *client.Client, ids []uint64, want string) {
	t.Helper()
	for _, id := range ids {
		var task apitype.Task
		harness.Poll(ctx, func() bool {
			var err error
			task, err = c.Task(ctx, id)
			harness.Must(t, err)
			return task.State == want || task.Terminal()
		})
		if task.State != want {
			t.Fatalf("task %d is %s, want %s: %+v", id, task.State, want, task)
		}
	}
}
