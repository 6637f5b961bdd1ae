//go:build linux

package local

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/tasklog"
	"github.com/gpupool/gpupool/test/harness"
)

// A task that fills the journal's disk stops neither the server nor other tasks. Submissions are rejected until
// there is space, and abandoned uploads are deleted to make some.
func TestTaskFillsDisk(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	if err := syscall.Mount("tmpfs", data, "tmpfs", 0, "size=160m"); err != nil {
		hosttest.Skip(t, "a small disk to fill, which takes root")
	}
	defer syscall.Unmount(data, syscall.MNT_DETACH) //nolint:errcheck // it is mounted
	s := &harness.Server{T: t, Data: data, GPUs: "1xH100-80GB"}
	s.Start()
	defer s.Close() // before the unmount
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c := s.Ready(ctx)
	submit := func(script string) (apitype.Task, error) {
		return c.Submit(ctx, apitype.TaskSpec{Tenant: "default", GPUs: "1/7", Command: []string{"sh", "-c", script}, Dir: data}, "")
	}
	other, err := submit("while ! [ -e go ]; do sleep 0.1; done")
	harness.Must(t, err)
	greedy, err := submit("cat /dev/zero >file; while :; do sleep 1; done")
	harness.Must(t, err)
	harness.Until(ctx, t, "the disk is full", func() bool {
		var disk syscall.Statfs_t
		return syscall.Statfs(data, &disk) == nil && disk.Bavail == 0
	})
	if _, err = submit("true"); err == nil || !strings.Contains(err.Error(), "nearly full") {
		t.Errorf("a task on a full disk: %v", err)
	}
	for range 300 { // The journal's preallocated space must hold these records.
		_, err := c.PutTenant(ctx, "t", apitype.TenantSpec{LimitGPUs: float64(time.Now().Nanosecond())})
		harness.Must(t, err)
	}
	_, err = c.Cancel(ctx, greedy.ID)
	harness.Must(t, err)
	greedy, err = c.WaitTask(ctx, greedy.ID, time.Minute)
	if harness.Must(t, err); greedy.State != "cancelled" {
		t.Errorf("the greedy task is %s", greedy.State)
	}
	harness.Must(t, os.Remove(filepath.Join(data, "file")))
	harness.Must(t, os.WriteFile(filepath.Join(data, "go"), nil, 0o600))
	if other, err = c.WaitTask(ctx, other.ID, time.Minute); err != nil || other.State != "succeeded" {
		t.Errorf("the other task is %s, %v", other.State, err)
	}
	left := filepath.Join(data, "secrets", ".uploads", "left.someone")
	harness.Must(t, errors.Join(os.MkdirAll(filepath.Dir(left), 0o700), os.WriteFile(left, make([]byte, 120<<20), 0o600),
		os.Chtimes(left, time.Time{}, time.Now().Add(-2*time.Hour))))
	_, err = submit("true")
	harness.Must(t, err)
}

// No log of the array is long enough to have a middle, and together they are larger than the disk.
func TestOneTenantsLogsCostOthersNothing(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	data, dir := t.TempDir(), t.TempDir()
	if err := syscall.Mount("tmpfs", data, "tmpfs", 0, "size=600m"); err != nil {
		hosttest.Skip(t, "a small disk to fill, which takes root")
	}
	defer syscall.Unmount(data, syscall.MNT_DETACH) //nolint:errcheck // it is mounted
	s, ctx := &harness.Server{T: t, Data: data, GPUs: "1xH100-80GB", Flags: harness.TrustTenants(t)}, t.Context()
	s.Start()
	defer s.Close() // before the unmount
	c := s.Ready(ctx)
	s.MustRun("quota", "set", "ann", "--weight", "1")
	s.MustRun("quota", "set", "bob", "--weight", "1")
	s.MustRun("run", "-d", "--tenant", "ann", "--dir", dir, "--array", "1-14", "sh", "-c", "head -c 40M /dev/zero; until [ -e go$GPUPOOL_TASK ]; do sleep 0.05; done")

	// Each task ends once the server has had a look at its log, so that speed decides nothing.
	var next apitype.Task
	for id := uint64(1); ; id++ {
		harness.Until(ctx, t, "a task has printed, or waits for the disk", func() bool {
			next, _ = c.Task(ctx, id)
			return strings.Contains(next.Reason.Message, "logs of tenant ann") || tasklog.Size(fmt.Sprintf("%s/run/%d.1.0", data, id)) == 40<<20
		})
		if next.State == "queued" {
			break
		}
		if tasklog.DiskOf(data).Free < 160<<20 {
			harness.Until(ctx, t, "ann is held", func() bool { return strings.Contains(s.Log.String(), "logs are filling") })
		}
		harness.Must(t, os.WriteFile(fmt.Sprintf("%s/go%d", dir, id), nil, 0o600))
		s.MustRun("wait", fmt.Sprintf("1[%d]", id))
	}
	if got := s.MustRun("run", "--tenant", "bob", "--dir", dir, "head", "-c", "20M", "/dev/zero"); len(got) != 20<<20 {
		t.Errorf("bob got %d bytes", len(got))
	}
	s.MustRun("task", "remove", "1-6")
	harness.Until(ctx, t, "ann's next task starts", func() bool {
		next, _ = c.Task(ctx, next.ID)
		return next.State == "running"
	})
}
