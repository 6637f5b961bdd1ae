//go:build linux

package process_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// A program can be stopped, and its exit recorded, on a full disk.
func TestFullDisk(t *testing.T) {
	ctx, dir, id := testContext(t), t.TempDir(), runner.ID{Task: 1, Epoch: 1}
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=256k"); err != nil {
		t.Skipf("a small disk cannot be mounted here: %v", err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH) //nolint:errcheck // it is mounted
	r := open(t, dir)
	if err := r.Start(ctx, runner.Spec{ID: id, Command: []string{"/bin/sh", "-c", "trap 'exit 7' TERM; echo up; while :; do sleep 0.05; done"}}); err != nil {
		t.Fatal(err)
	}
	eventually(ctx, t, "it is up", func() bool {
		info, err := os.Stat(filepath.Join(dir, id.String(), "log-0"))
		return err == nil && info.Size() > 0
	})
	if err := os.WriteFile(filepath.Join(dir, "data"), make([]byte, 1<<20), 0o600); err == nil {
		t.Fatal("a write larger than the disk succeeded")
	}
	if err := r.Stop(ctx, id, time.Hour, ""); err != nil {
		t.Fatal(err)
	}
	if st, err := r.Wait(ctx, id); err != nil || st.Exit.Code != 7 {
		t.Errorf("got %+v, %v; want its exit code 7", st.Exit, err)
	}
}
