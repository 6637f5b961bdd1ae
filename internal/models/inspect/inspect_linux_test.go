package inspect

import (
	"errors"
	"os"
	"os/signal"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
)

// A write lease blocks another process's open in the kernel, as a mount that hangs does, and signals its holder.
func TestChildThatHangsIsKilled(t *testing.T) {
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	config, err := os.Open(dir + "/config.json")
	must(t, err)
	defer config.Close()
	blocked, stop := signal.NotifyContext(t.Context(), unix.SIGIO)
	defer stop()
	if _, err := unix.FcntlInt(config.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		t.Skip("this file system has no leases:", err)
	}
	if got, err := (Request{Source: dir}).Run(blocked, os.Args[0]); !errors.Is(err, ErrTimeout) || got.Path != "" {
		t.Errorf("got %+v, %v", got, err)
	}
}
