package local

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// hanging is a runner whose suspends and resumes never finish.
type hanging struct{ immovableRunner }

func (hanging) Suspend(ctx context.Context, _ runner.ID) error {
	<-ctx.Done()
	return context.Cause(ctx)
}

func (r hanging) Resume(ctx context.Context, id runner.ID, _, _ []string) error {
	return r.Suspend(ctx, id)
}
func (hanging) Stop(context.Context, runner.ID, time.Duration, string) error { return nil }
func (hanging) Status(runner.ID) (runner.Status, error)                      { return runner.Status{}, nil }

// A cancel waits neither for a suspend that hangs nor for the resume behind it.
func TestStopInterruptsMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := fakeHost(t)
		s := New(d, hanging{}, Options{})
		to := recorder{make(chan string, 10)}
		ctx, stop := context.WithCancel(t.Context())
		defer s.Watch(ctx, to)()
		defer stop()
		for _, do := range []work.Action{work.Suspend, work.Resume, work.Stop} {
			if err := s.EnqueueCommand(work.Command{Action: do, Owner: work.Owner{Task: 1, Epoch: 1}}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		if len(to.results) != 3 {
			t.Fatalf("%d of 3 are done", len(to.results))
		}
		for _, want := range []string{"suspend failed: " + freeze.ErrStopping.Error(), "resume failed: " + freeze.ErrStopping.Error(), "stop"} {
			if got := <-to.results; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
	})
}

// pinning is a runner whose programs must resume on GPU-0.
type pinning struct {
	emptyRunner
	runner.Supervisor
}

func (r pinning) Status(runner.ID) (runner.Status, error) { return runner.Status{Supervisor: r}, nil }

func (pinning) Suspend(context.Context, runner.ID) error                    { return nil }
func (pinning) Resume(context.Context, runner.ID, []string, []string) error { return nil }
func (pinning) PinnedDevices(runner.ID) []string                            { return []string{"GPU-0"} }

func TestPinned(t *testing.T) {
	h := Executor{Programs: pinning{}}
	own := []string{"GPU-0"}
	if got, err := h.Do(t.Context(), work.Command{Action: work.Suspend}); err != nil || !slices.Equal(got, own) {
		t.Errorf("the suspend reports %v, %v", got, err)
	}
	if _, err := h.Do(t.Context(), work.Command{Action: work.Resume, PreviousGPUs: own, Devices: []string{"GPU-1"}}); !errors.Is(err, freeze.ErrCannotMove) {
		t.Errorf("on another GPU: got %v", err)
	}
	if _, err := h.Do(t.Context(), work.Command{Action: work.Resume, Devices: own}); err != nil {
		t.Errorf("on its own GPU: got %v", err)
	}
}

// A program that the driver still lists on its GPU is not reported as suspended.
func TestSuspendThatKeepsTheGPU(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := work.Owner{Task: 1, Epoch: 1}
		for procs, refused := range map[int]bool{1: true, 0: false, -1: false} {
			h := Executor{GPUs: sampled{accessDriver{}, []driver.Sample{{Owner: o, Procs: procs}}}, Programs: pinning{}}
			if err := h.Accept(work.Command{Action: work.Watch, Owner: o, SlicesOwner: o}); err != nil {
				t.Fatal(err)
			}
			if _, err := h.Do(t.Context(), work.Command{Action: work.Suspend, Owner: o}); (err != nil) != refused {
				t.Errorf("with %d processes on the GPU: got %v", procs, err)
			}
		}
	})
}

// capping is a driver that limits the compute of every share.
type capping struct{ driver.Driver }

func (capping) Access(context.Context, string, work.Owner) (driver.Access, error) {
	return driver.Access{Env: []string{"CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=8", "CUDA_MPS_PINNED_DEVICE_MEM_LIMIT=0=4096M"}}, nil
}

func TestOnlyFractionsCapCompute(t *testing.T) {
	for gpus, want := range map[string]int{"4GiB": 1, "0.08": 2} {
		request, err := work.ParseGPUs(gpus)
		if err != nil {
			t.Fatal(err)
		}
		started := &specRecorder{}
		h := Executor{GPUs: capping{}, Programs: started}
		share := work.Slice{Mode: gpu.ModeShared, Share: &work.Share{Milli: 80, MemMiB: 4096}}
		if _, err := h.Do(t.Context(), work.Command{Action: work.Start, Spec: &work.Spec{Request: request}, Slices: []work.Slice{share}}); err != nil {
			t.Fatal(err)
		}
		if env := started.seen[0].Env; len(env) != want || !strings.Contains(env[want-1], "MEM_LIMIT") {
			t.Errorf("--gpus %s: got %q", gpus, env)
		}
	}
}
