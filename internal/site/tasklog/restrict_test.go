package tasklog

import (
	"bytes"
	"math/rand/v2"
	"os"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// Together, the logs are larger than their disk, and none is long enough to have a middle. Each byte tells its offset.
func TestRestrictedLogsKeepTheirEndsAndTheDiskFree(t *testing.T) {
	const segment, length, size, keepFree = 2 << 20, 8 << 20, 40 << 20, 8 << 20
	output := make([]byte, length)
	for i := range output {
		output[i] = byte(i % 251)
	}
	for seed := range uint64(3) {
		r := rand.New(rand.NewPCG(seed, 0))
		writers := make([]*Writer, 6)
		disk := func() Disk {
			d := Disk{Size: size, Free: size}
			for _, w := range writers {
				d.Free -= Size(w.dir)
			}
			return d
		}
		for i := range writers {
			writers[i] = NewWriter(t.TempDir(), segment, 3)
			writers[i].disk = disk
			if i > 0 { // The first is another tenant's.
				unittest.Equal(t, "the restriction", Restrict(writers[i].dir, keepFree), nil)
			}
		}
		for written := 0; written < length*len(writers); {
			w := writers[r.IntN(len(writers))]
			n, _ := w.Stream(r.IntN(4) == 0).Write(output[w.offset:min(length, w.offset+1+r.Int64N(256<<10))])
			if written += n; disk().Free < 0 {
				t.Fatalf("seed %d: the disk is full", seed)
			}
		}
		for i, w := range writers {
			w.Close()
			l, buf, ends := openAll(t, w.dir, false), make([]byte, 1<<20), int64(0)
			for n, _ := l.Read(buf); n > 0; n, _ = l.Read(buf) {
				at, _ := l.LastReadPosition()
				end := at + int64(n)
				if !bytes.Equal(buf[:n], output[at:end]) {
					t.Fatalf("seed %d: log %d has wrong bytes at %d", seed, i, at)
				}
				ends += max(0, min(end, stubSize)-at) + max(0, end-max(at, length-stubSize))
			}
			unittest.Equal(t, "bytes at a log's ends", ends, 2*stubSize)
		}
		unittest.Equal(t, "the other tenant's log", Size(writers[0].dir), length)
	}
}

func TestCutSparesWhatAForegroundReaderNeeds(t *testing.T) {
	w := NewWriter(t.TempDir(), 2<<20, 3)
	for range 10 {
		_, _ = w.Stream(false).Write(make([]byte, 1<<20))
	}
	reading, err := os.Open(segmentAt(w.dir, 4<<20).path)
	unittest.Equal(t, "opening the third segment", err, nil)
	unittest.Equal(t, "locking it", syscall.Flock(int(reading.Fd()), syscall.LOCK_SH), nil)
	never := func() bool { return false }
	unittest.Equal(t, "the cut", CutToStubs(w.dir, never), nil)
	unittest.Equal(t, "MiB left", Size(w.dir)>>20, 1+6)
	_ = reading.Close()
	unittest.Equal(t, "the next cut", CutToStubs(w.dir, never), nil)
	unittest.Equal(t, "MiB left without a reader", Size(w.dir)>>20, 1+2)
}
