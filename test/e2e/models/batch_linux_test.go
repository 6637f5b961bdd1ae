package models

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// A script sends all its requests at once, while people of the same tenant chat with the same model.
func TestBatchBesidePeople(t *testing.T) {
	hosttest.Long(t)
	const slots = 64
	size, tokenTime := 1100, 10*time.Millisecond // more than limits.model_requests
	if atFullSize() {
		size, tokenTime = 5000, 400*time.Millisecond
	}
	s := newModelServer(t, 1, vllmTakesAll)
	s.addModel("m", unrelatedModel(0), "--env", fmt.Sprint("STANDIN_TOKEN_TIME=", tokenTime), "--", "--max-num-seqs", fmt.Sprint(slots))
	s.ask("m")
	script, person, began := s.newKey(), s.newKey(), time.Now()
	var batch, people sync.WaitGroup
	var done atomic.Bool
	var chats, good atomic.Int64
	// A key may have a fifth of the open-file limit. The server still counts a request just after its answer.
	var files syscall.Rlimit
	harness.Must(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files))
	open := make(chan struct{}, min(uint64(size), files.Cur/5-2*slots))
	t.Logf("%d requests at once, under a limit of %d open files", cap(open), files.Cur)
	for range size {
		batch.Go(func() {
			open <- struct{}{}
			defer func() { <-open }()
			if err := script.chat(s.ctx, "m", "m"); err != nil {
				t.Error(err)
			}
			s.progressed()
		})
	}
	for range 2 {
		people.Go(func() {
			for !done.Load() {
				chats.Add(1)
				if o := s.timedStream(person, "m", 5); o.good() {
					good.Add(1)
				} else if o.ours != nil {
					t.Error(o.ours)
					return
				}
			}
		})
	}
	batch.Wait()
	// The engine alone would at best keep every slot busy, with three tokens for each request.
	throughput := float64(size) * 3 * tokenTime.Seconds() / slots / time.Since(began).Seconds()
	done.Store(true)
	people.Wait()

	peakKiB := s.peakKiB()
	t.Logf("%d requests at %.1f %% of the engine's throughput, in %d MiB; %d of %d chats were good", size, 100*throughput, peakKiB>>10, good.Load(), chats.Load())
	if atFullSize() && (throughput < 0.9 || peakKiB == 0 || peakKiB > 500<<10 || good.Load()*100 < chats.Load()*95) {
		t.Error("want 90 %, 500 MiB and 95 %")
	}
	s.wantStarts("m", 1)
}

// peakKiB is the most memory that the server has used.
func (s *modelServer) peakKiB() (kib int) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.server.Cmd.Process.Pid))
	harness.Must(s.t, err)
	_, field, _ := strings.Cut(string(status), "VmHWM:")
	_, _ = fmt.Sscan(field, &kib) // Some sandboxes lack the field.
	return kib
}
