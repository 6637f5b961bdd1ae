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

// A follower loses and repeats nothing while the shim rotates and deletes files.
func TestFormat1Rotation(t *testing.T) {
	const first, second, third = "log-2026-12-01T08-00-00.000", "log-2026-12-01T09-00-00.000", "log-2026-12-01T10-00-00.000"
	r, id, f := format1Member(t, map[string]string{first: "a long first file\n", "log": "two\n"})
	log, err := r.Logs(t.Context(), id, runner.LogOptions{Follow: true})
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	expect := func(want string, changes ...error) {
		t.Helper()
		got := make([]byte, len(want))
		_, err := io.ReadFull(log, got)
		if err = errors.Join(append(changes, err)...); err != nil || string(got) != want {
			t.Fatalf("got %q, %v, want %q", got, err, want)
		}
	}
	write := func(name, text string) error { return os.WriteFile(f.Path(name), []byte(text), 0o600) }
	expect("a long first file\ntwo\n")
	expect("three\n", os.Rename(f.Path("log"), f.Path(second)), os.Remove(f.Path(first)), write("log", "three\n"))
	expect("four\nfive\n", write(third, "four\n"), os.Remove(f.Path(second)), os.Rename(f.Path("log"), f.Path("deleted")), write("log", "five\n"))
}

func TestFormat1ShimRefusesAtOnce(t *testing.T) {
	r, id, _ := format1Member(t, map[string]string{})
	_, execErr := r.Exec(t.Context(), id, runner.Exec{})
	_, inputErr := r.Input(t.Context(), id)
	_, dialErr := r.Dial(t.Context(), id, 80)
	for _, err := range []error{execErr, inputErr, dialErr, r.Signal(t.Context(), id, "HUP")} {
		if !errors.Is(err, errFormat1Shim) {
			t.Errorf("got %v, want %v", err, errFormat1Shim)
		}
	}
}
