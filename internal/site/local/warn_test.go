package local

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/runner"
)

type sampled struct {
	driver.Driver
	samples []driver.Sample
}

func (d sampled) Usage(context.Context) ([]driver.Sample, error) { return slices.Clone(d.samples), nil }

type warned struct {
	emptyRunner
	runner.Supervisor
	lines   chan string
	running time.Time // from when programs can be reached
}

func (r warned) Status(runner.ID) (runner.Status, error) { return runner.Status{Supervisor: r}, nil }

func (r warned) Warn(_ context.Context, id runner.ID, text string) error {
	if time.Now().Before(r.running) {
		return runner.ErrNotRunning
	}
	r.lines <- id.String() + ": " + text
	return nil
}

// Each task is warned once, as soon as it runs, however many samples show the cause.
func TestWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := fakeHost(t)
		task := func(n work.TaskID) work.Owner { return work.Owner{Task: n, Epoch: 1} }
		r := warned{lines: make(chan string, 1000), running: time.Now().Add(time.Minute)}
		s := New(sampled{d, []driver.Sample{
			{Owner: task(1), GPUID: "GPU-a", Strays: []driver.Stray{{Owner: task(2), PID: 10}, {Owner: task(2), PID: 11}}},
			{Owner: task(3), GPUID: "GPU-b", ShareMiB: 4096, MemMiB: 5000},
			{Owner: task(4), GPUID: "GPU-b", ShareMiB: 4096, MemMiB: 4096},
			{GPUID: "GPU-c", Strays: []driver.Stray{{Owner: task(5), PID: 12}}},
		}}, r, Options{})
		ctx, stop := context.WithTimeout(t.Context(), time.Hour)
		defer stop()
		s.Watch(ctx, recorder{})()
		close(r.lines)
		var got []string
		for line := range r.lines {
			got = append(got, line)
		}
		slices.Sort(got)
		want := []string{
			"1.1.0: task 2 runs a process on this task's GPU-a",
			"2.1.0: this task runs a process on GPU-a, which it does not hold",
			"3.1.0: this task uses more GPU memory than its share of 4GiB",
			"5.1.0: this task runs a process on GPU-c, which it does not hold",
		}
		if !slices.EqualFunc(got, want, strings.HasPrefix) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}
