package tasklog

import (
	"bytes"
	"io"
	"math/rand/v2"
	"os"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner"
)

func storedBytes(dir string) (sum int64) {
	all, _ := segments(dir)
	for _, s := range all {
		sum += s.size()
	}
	return sum
}

// TestOnlyTheMiddleGoes draws disks and amounts of output. Each byte of a log tells its offset.
func TestOnlyTheMiddleGoes(t *testing.T) {
	const segment, keep = 256 << 10, 3
	for seed := range uint64(20) {
		r := rand.New(rand.NewPCG(seed, 0))
		w, size, length := NewWriter(t.TempDir(), segment, keep), (40+r.Int64N(10))<<20, r.Int64N(12<<20)
		others := size - size/20 - 2<<20 - r.Int64N(8<<20) // The writer must act before the disk is full.
		w.disk = func() Disk { return Disk{Size: size, Free: size - others - storedBytes(w.dir)} }
		output := make([]byte, length)
		for i := range output {
			output[i] = byte(i % 251)
		}
		for rest := output; len(rest) > 0; {
			n := min(len(rest), 1+r.IntN(64<<10))
			_, _ = w.Stream(r.IntN(4) == 0).Write(rest[:n])
			if rest = rest[n:]; w.disk().Free < 0 {
				t.Fatalf("seed %d: the disk is full", seed)
			}
		}
		w.Close()

		l, stored, buf := openAll(t, w.dir, false), make([]bool, length), make([]byte, 1<<20)
		missing := l.(runner.GapCounter).Missing()
		for n, _ := l.Read(buf); n > 0; n, _ = l.Read(buf) {
			at, _ := l.LastReadPosition()
			if !bytes.Equal(buf[:n], output[at:at+int64(n)]) {
				t.Fatalf("seed %d: wrong bytes at %d", seed, at)
			}
			for i := range n {
				stored[int(at)+i] = true
			}
		}
		hasRoom := size-others-length >= size/10
		for at, is := range stored {
			if !is && (hasRoom || at < segment || int64(at) >= length-keep*segment) {
				t.Fatalf("seed %d: byte %d of %d is lost; the disk has room: %t", seed, at, length, hasRoom)
			}
		}
		if want := length - storedBytes(w.dir); missing != want {
			t.Errorf("seed %d: the reader announces %d missing bytes, want %d", seed, missing, want)
		}
	}
}

// withQuota makes w's writes fail once its log has *quota bytes. Its disk shows plenty of room, as a network volume does.
func withQuota(w *Writer, quota *int64) {
	w.disk = func() Disk { return Disk{Size: 1 << 50, Free: 1 << 49} }
	w.appendTo = func(f *os.File, b []byte) (int, error) {
		if room := max(*quota-storedBytes(w.dir), 0); room < int64(len(b)) {
			n, _ := f.Write(b[:room])
			return n, &os.PathError{Op: "write", Path: f.Name(), Err: syscall.EDQUOT}
		}
		return f.Write(b)
	}
}

func TestALogGivesWayToAQuota(t *testing.T) {
	const segment, keep, line = 1000, 3, 70
	output := make([]byte, 1000*line)
	for i := range output {
		output[i] = byte(i % 251)
	}
	for _, quota := range []int64{10_001, 45_678, int64(len(output)) - 1} { // The last is reached by the final line.
		w := NewWriter(t.TempDir(), segment, keep)
		withQuota(w, &quota)
		for at := 0; at < len(output); at += line {
			_, _ = w.Stream(at%3 == 0).Write(output[at : at+line])
		}
		w.Close()

		got, _ := io.ReadAll(openAll(t, w.dir, false))
		if !bytes.HasPrefix(got, output[:segment]) || !bytes.HasSuffix(got, output[len(output)-keep*segment:]) {
			t.Errorf("with a quota of %d, the log has lost its beginning or its end", quota)
		}
		if size := storedBytes(w.dir); size > (keep+2)*(segment+line) {
			t.Errorf("the log keeps %d bytes of a quota of %d from the user's checkpoints", size, quota)
		}
	}
}

func TestAQuotaThatOthersFilledLeavesALaterLogWhole(t *testing.T) {
	w, quota := NewWriter(t.TempDir(), 1000, 3), int64(0)
	withQuota(w, &quota)
	_, _ = w.Stream(false).Write([]byte("lost"))
	quota = 1 << 30
	for range 100 {
		_, _ = w.Stream(false).Write(make([]byte, 500))
	}
	w.Close()
	if got := storedBytes(w.dir); got != 100*500 {
		t.Errorf("the log has %d bytes, want all %d that came after the shortage", got, 100*500)
	}
}

func TestReserve(t *testing.T) {
	for size, want := range map[int64]int64{1000 << 20: 100 << 20, 100 << 30: 10 << 30, 4 << 40: 10 << 30} {
		if got := (Disk{Size: size}).Reserve(); got != want {
			t.Errorf("a disk of %d bytes has a reserve of %d, want %d", size, got, want)
		}
	}
}
