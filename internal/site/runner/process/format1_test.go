package process

import (
	"errors"
	"io"
	"os"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// format1Member lays out a running member as a shim of data format 1 does, and holds its lock.
func format1Member(t *testing.T, files map[string]string) (*Runner, runner.ID, protocol.Dir) {
	t.Helper()
	r, id := &Runner{root: t.TempDir()}, runner.ID{Task: 1, Epoch: 1}
	f := r.dir(id)
	files[protocol.FileSpec], files[protocol.FileState], files[protocol.FileStarted] = "{}", "{}", ""
	err := os.Mkdir(string(f), 0o700)
	for name, text := range files {
		err = errors.Join(err, os.WriteFile(f.Path(name), []byte(text), 0o600))
	}
	lock, lockErr := f.Lock()
	if err = errors.Join(err, lockErr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = lock.Close() })
	return r, id, f
}

func TestFormat1Logs(t *testing.T) {
	r, id, _ := format1Member(t, map[string]string{"log-2026-12-01T08-00-00.000": "one\nt", "log-2026-12-01T09-00-00.000": "wo\n", "log": "three\n"})
	for want, o := range map[string]runner.LogOptions{"one\ntwo\nthree\n": {}, "two\nthree\n": {Tail: 2}, "o\nthree\n": {From: 6}, "ee\n": {TailBytes: 3}} {
		log, err := r.Logs(t.Context(), id, o)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(log); err != nil || string(got) != want {
			t.Errorf("%+v: got %q, %v, want %q", o, got, err, want)
		}
	}
}
