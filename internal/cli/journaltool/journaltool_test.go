package journaltool

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/admin"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/journal/portable"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/server/storage"
	"github.com/gpupool/gpupool/test/harness"
)

// No server can start from a partially imported journal.
func TestInterruptedImport(t *testing.T) {
	j := memory.New()
	_, err := j.Append(t.Context(), slices.Repeat([][]byte{{1}}, 2000))
	harness.Must(t, err)
	var copied bytes.Buffer
	_, err = portable.Export(t.Context(), j, &copied, nil)
	harness.Must(t, err)
	from := filepath.Join(t.TempDir(), "copy")
	harness.Must(t, os.WriteFile(from, copied.Bytes(), 0o600))
	cut := func(address string) {
		t.Helper()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		records := 0
		_, err := Run(ctx, admin.JournalOptions{Operation: admin.JournalImport, Address: address, File: from, Progress: func(int) {
			if records++; records == 1500 {
				cancel()
			}
		}})
		if err == nil {
			t.Fatal("the import succeeded, want it interrupted")
		}
	}
	data := filepath.Join(t.TempDir(), "data")
	file := filepath.Join(data, storage.JournalFile)
	cut(file)
	if left, err := os.ReadDir(data); err != nil || len(left) > 0 {
		t.Errorf("a partial journal was left behind: %v, %v", left, err)
	}
	if os.Geteuid() == 0 { // the service may run as another user
		harness.Must(t, os.Chown(data, 1, 1))
	}
	_, err = Run(t.Context(), admin.JournalOptions{Operation: admin.JournalImport, Address: file, File: from, Progress: func(int) {}})
	harness.Must(t, err)
	owner := func(path string) uint32 {
		info, err := os.Stat(path)
		harness.Must(t, err)
		return info.Sys().(*syscall.Stat_t).Uid
	}
	if got, want := owner(file), owner(data); got != want {
		t.Errorf("the imported journal is owned by user %d, its directory by user %d", got, want)
	}

	url := redistest.Start(t).URL()
	cut(url)
	server, err := redis.Open(t.Context(), redis.Options{URL: url})
	harness.Must(t, err)
	defer server.Close()
	if _, err := server.Campaign(t.Context(), "http://server"); err == nil {
		t.Error("a server became leader with a partial journal")
	}
}
