package local

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func TestStaleRequests(t *testing.T) {
	for name, c := range map[string]struct {
		first, second work.Command
		stale         bool
	}{
		"older revision":   {work.Command{Action: work.Resize, Revision: 2}, work.Command{Action: work.CreateSlices, Revision: 1}, true},
		"carve after free": {work.Command{Action: work.Free}, work.Command{Action: work.CreateSlices, Revision: 1}, true},
		"start after stop": {work.Command{Action: work.Stop}, work.Command{Action: work.Start, Revision: 1}, true},
		"watch after stop": {work.Command{Action: work.Stop}, work.Command{Action: work.Watch}, false},
		"free after stop":  {work.Command{Action: work.Stop, Revision: 2}, work.Command{Action: work.Free, Revision: 1}, false},
	} {
		var h Executor
		if err := errors.Join(h.Accept(c.first), h.Accept(c.second)); (err != nil) != c.stale {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestTombstonesAreBounded(t *testing.T) {
	var revisions revisionTracker
	for program := range maxTombstones + 10 {
		revisions.finalize(target{owner: work.Owner{Member: program}})
	}
	if got := len(revisions.latest); got != maxTombstones {
		t.Errorf("got %d entries, want %d", got, maxTombstones)
	}
}

func TestWantBeforeWatch(t *testing.T) {
	if err := New(nil, emptyRunner{}, Options{}).EnqueueCommand(work.Command{}); err == nil {
		t.Error("the request was accepted")
	}
}

func TestFailedStartReleasesSlices(t *testing.T) {
	d, host := fakeHost(t)
	h := Executor{GPUs: accessDriver{d, errInjected}, Programs: emptyRunner{}}
	o := work.Owner{Task: 1, Epoch: 1}
	start := work.Command{Action: work.Start, Owner: o, SlicesOwner: o, Spec: &work.Spec{}, Slices: []work.Slice{{Mode: gpu.ModeWhole}}}
	if err := h.Accept(start); err != nil {
		t.Fatal(err)
	}
	if _, err := h.Do(t.Context(), start); !errors.Is(err, errInjected) {
		t.Errorf("start: got %v", err)
	}
	if _, err := h.Do(t.Context(), work.Command{Action: work.Free, Owner: o, Host: host.Name}); err != nil {
		t.Errorf("free: got %v", err)
	}
}

// fixedRunner knows one program, whose status never changes.
type fixedRunner struct {
	hanging
	status runner.Status
}

func (r fixedRunner) Status(runner.ID) (runner.Status, error)                { return r.status, nil }
func (r fixedRunner) Wait(context.Context, runner.ID) (runner.Status, error) { return r.status, nil }
func (r fixedRunner) List(context.Context) ([]runner.Status, error) {
	return []runner.Status{r.status}, nil
}
func (fixedRunner) Forget(context.Context, runner.ID) error { return nil }

func TestStopAfterExitIsNotASignal(t *testing.T) {
	exited := runner.Status{Exit: &runner.Exit{}}
	for unsignalled, atStop := range map[bool]runner.Status{true: exited, false: {State: runner.Running}} {
		h := Executor{Programs: fixedRunner{status: atStop}}
		_, err := h.Do(t.Context(), work.Command{Action: work.Stop})
		if got := h.ExitOf(runner.ID{}, exited); err != nil || got.BeforeStopSignal != unsignalled {
			t.Errorf("stopped in state %+v: got %+v, %v", atStop, got, err)
		}
	}
}

// recoveryRecorder keeps the reports that a new server needs about an old program.
type recoveryRecorder struct {
	recorder
	owners []work.Owner
	exit   work.Exit
}

func (r *recoveryRecorder) ReportPrograms(owners []work.Owner) { r.owners = owners }

func (r *recoveryRecorder) Ended(_ work.Owner, exit work.Exit) error {
	r.exit = exit
	return nil
}

func TestExitWhileNoServerRan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := fakeHost(t)
		w := work.Command{Action: work.Watch, Owner: work.Owner{Task: 1, Epoch: 1}}
		s := New(d, fixedRunner{status: runner.Status{ID: IDOf(w), Exit: &runner.Exit{Ended: time.Now().Add(-time.Hour)}}}, Options{})
		got := &recoveryRecorder{recorder: recorder{make(chan string, 1)}}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		wait := s.Watch(ctx, got)
		err := s.EnqueueCommand(w)
		wait()
		if err != nil || got.exit.ReportDelay != time.Hour || !slices.Equal(got.owners, []work.Owner{w.Owner}) {
			t.Errorf("got %+v, %v; want its owner, and an exit an hour ago", got, err)
		}
	})
}

func TestWarningsFollowAWokenProgram(t *testing.T) {
	var h Executor
	resume := work.Command{Action: work.Resume, Owner: work.Owner{Task: 1, Epoch: 1}, SlicesOwner: work.Owner{Task: 1, Epoch: 2}}
	err := h.Accept(resume)
	if got, _ := h.programOn(resume.SlicesOwner); err != nil || got != IDOf(resume) {
		t.Errorf("got %s, %v; want %s", got, err, IDOf(resume))
	}
}
