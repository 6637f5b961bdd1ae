package local

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Runner combines the runner interfaces that a local site needs.
type Runner interface {
	runner.Runner
	runner.Suspender
	site.Programs
	Status(id runner.ID) (runner.Status, error)
}

// Executor executes requests against a GPU driver and a runner. The caller must serialize the requests of each owner.
// It starts no goroutines, so the fault simulation (package storm) can drive it in virtual time.
type Executor struct {
	GPUs     driver.Driver
	Programs Runner

	mu        sync.Mutex
	revisions revisionTracker
	slicesOf  map[runner.ID]work.Owner // for each running program, the owner of the slices that it uses

	signalled map[runner.ID]bool // programs that may have been running when they were stopped
}

// Accept records a request before it is executed. It returns an error if the request is stale.
func (h *Executor) Accept(w work.Want) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.revisions.accept(w); err != nil {
		return err
	}
	if w.On != (work.Owner{}) && !h.revisions.latest[target{w.Owner, w.Program}].exited {
		h.bindSlices(IDOf(w), w.On)
	}
	return nil
}

// Do executes an accepted request. See site.Reports.Done for the meaning of devices.
func (h *Executor) Do(ctx context.Context, w work.Want) (devices []string, err error) {
	id := IDOf(w)
	switch w.Do {
	case work.Carve, work.Resize:
		p := driver.Part{Owner: w.Owner, Tenant: w.Tenant, Host: w.Host, User: w.User, TimeSliced: w.Turns, Slices: make([]driver.Slice, len(w.Slices))}
		for i, s := range w.Slices {
			p.Slices[i] = driver.Slice{GPUID: w.GPUIDs[i], Slice: s}
		}
		return h.GPUs.Carve(ctx, p)
	case work.Free:
		if err := h.stopAuxiliaries(ctx, w.Owner); err != nil {
			return nil, err
		}
		return nil, h.GPUs.Free(ctx, w.Host, w.Owner)
	case work.Start:
		if h.hasExited(w) {
			return nil, h.errUnlessStarted(ctx, id, fmt.Errorf("start %s is stale: the program has exited", id))
		}
		err = h.start(ctx, w)
		if err != nil && ctx.Err() == nil {
			h.MarkExited(id) // A failed start guarantees that the program never runs.
		}
	case work.Watch:
	case work.Suspend:
		return h.suspend(ctx, w)
	case work.Resume:
		err = h.resume(ctx, w)
		if errors.Is(err, freeze.ErrCannotMove) {
			h.unbindSlices(id) // The program remains suspended.
		}
	case work.Stop:
		h.noteSignal(id)
		err = h.Programs.Stop(ctx, id, w.Grace, w.Signal)
	}
	return nil, err
}

// noteSignal records that a program is about to get its stop signal, unless it has already exited.
func (h *Executor) noteSignal(id runner.ID) {
	if st, err := h.Programs.Status(id); err == nil && st.Exit != nil && st.Exit.Lost == "" {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.signalled == nil {
		h.signalled = map[runner.ID]bool{}
	}
	h.signalled[id] = true
}

// Reset forgets which slices are in use, because programs may have exited under another leader. The engine sends a
// new request for each program that is still running.
func (h *Executor) Reset() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.slicesOf = nil
}

// hasExited reports whether a request's program has exited. A duplicate request can stay queued until the runner
// has already forgotten the program.
func (h *Executor) hasExited(w work.Want) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.revisions.latest[target{w.Owner, w.Program}].exited
}

// MarkExited records that a program has exited. Later requests cannot mark its slices as in use again.
func (h *Executor) MarkExited(id runner.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	key := target{OwnerOf(id), id.Program}
	state := h.revisions.latest[key]
	state.exited = true
	h.revisions.set(key, state)
	delete(h.slicesOf, id)
}

// Forget discards the state of a program whose exit has been stored.
func (h *Executor) Forget(ctx context.Context, id runner.ID) error {
	h.mu.Lock()
	h.revisions.finalize(target{OwnerOf(id), id.Program})
	delete(h.signalled, id)
	h.mu.Unlock()
	return h.Programs.Forget(ctx, id)
}

// bindSlices records that a program uses an owner's slices. The caller must hold h.mu.
func (h *Executor) bindSlices(id runner.ID, o work.Owner) {
	if h.slicesOf == nil {
		h.slicesOf = map[runner.ID]work.Owner{}
	}
	h.slicesOf[id] = o
}

// unbindSlices records that a suspended program no longer uses any slices.
func (h *Executor) unbindSlices(id runner.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.slicesOf, id)
}

// adoptAuxiliary tracks an auxiliary program that an earlier server started, so that it is stopped when its
// owner's slices are freed.
func (h *Executor) adoptAuxiliary(id runner.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.bindSlices(id, OwnerOf(id))
}

// stopAuxiliaries kills the auxiliary programs on an owner's slices, and waits for them. It fails unless the main
// program has exited or is suspended.
func (h *Executor) stopAuxiliaries(ctx context.Context, o work.Owner) error {
	h.mu.Lock()
	var running []runner.ID
	for id, on := range h.slicesOf {
		if on == o {
			running = append(running, id)
		}
	}
	h.mu.Unlock()
	for _, id := range running {
		if id.Program == 0 {
			return &driver.Error{Code: driver.ErrInUse, Msg: fmt.Sprintf("program %s may still run on the slices of %s: end it first", id, o)}
		}
		if err := h.Programs.Stop(ctx, id, 0, ""); err != nil {
			return err
		}
	}
	for _, id := range running {
		if _, err := h.Programs.Wait(ctx, id); err != nil {
			return err
		}
		h.MarkExited(id)
	}
	return nil
}

// start starts a program with the device nodes, mounts and variables that its slices require.
func (h *Executor) start(ctx context.Context, w work.Want) error {
	s := specOf(w)
	if len(w.Slices) > 0 {
		a, err := h.GPUs.Access(ctx, w.Host, w.On)
		if err != nil {
			return h.errUnlessStarted(ctx, s.ID, fmt.Errorf("cannot determine the task's devices: %w", err))
		}
		if !w.Spec.Request.CapsCompute() {
			a.Env = program.Unsetenv(a.Env, "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE")
		}
		s.Env = append(slices.Clip(s.Env), a.Env...)
		s.Nodes = a.Nodes
		s.Shared = a.Mounts
		s.GPUs = a.GPUs
		s.MPS = a.MPS
	}
	return h.Programs.Start(ctx, s)
}

// errUnlessStarted returns cause, or nil if the program was already started. The engine repeats a start whose
// result was not stored, and reporting a failure then would run the task twice.
func (h *Executor) errUnlessStarted(ctx context.Context, id runner.ID, cause error) error {
	known, err := h.Programs.List(ctx)
	if slices.ContainsFunc(known, func(x runner.Status) bool { return x.ID == id && x.State != runner.Starting }) {
		return nil
	}
	return errors.Join(cause, err)
}

func specOf(w work.Want) runner.Spec {
	s := runner.Spec{
		ID:          IDOf(w),
		Tenant:      w.Spec.Tenant,
		Name:        w.Spec.Name,
		Pool:        w.Spec.Pool,
		Host:        w.Host,
		Command:     w.Spec.Command,
		Dir:         w.Spec.Dir,
		Env:         append(slices.Clip(w.Spec.Env), w.Env...),
		Secrets:     w.Spec.Secrets,
		User:        w.Spec.User,
		Adopted:     w.Spec.Adopted,
		Shell:       w.Spec.Shell,
		Devices:     w.Devices,
		Members:     w.Spec.Request.Count(),
		CPUMilli:    w.Spec.Request.CPUMilli,
		MemoryMiB:   w.Spec.Request.MemMiB,
		Leader:      w.Spec.Leader,
		Scripts:     w.Spec.Scripts,
		Container:   w.Spec.Container,
		Streams:     w.Spec.Streams,
		MemoryShare: w.MemoryShare,
		Grace:       w.Spec.Grace,
		Signal:      w.Spec.Signal,
	}
	s.Gang.Hosts = w.Hosts
	if w.Array != 0 {
		s.Env = append(slices.Clip(s.Env), fmt.Sprintf("GPUPOOL_ARRAY_ID=%d", w.Array), fmt.Sprintf("GPUPOOL_ARRAY_INDEX=%d", w.Index))
	}
	var names []string
	for _, x := range w.Slices {
		names = append(names, x.String())
		s.Fractional = s.Fractional || x.Mode != gpu.ModeWhole
	}
	s.Slices = strings.Join(names, ",")
	return s
}

// IDOf returns the runner's ID for the program of a request.
func IDOf(w work.Want) runner.ID {
	return runner.ID{Task: uint64(w.Owner.Task), Epoch: w.Owner.Epoch, Member: w.Owner.Member, Program: w.Program}
}

// OwnerOf returns the owner of a program.
func OwnerOf(id runner.ID) work.Owner {
	return work.Owner{Task: work.TaskID(id.Task), Epoch: id.Epoch, Member: id.Member}
}

// ExitOf converts a runner's status into the engine's exit record.
func (h *Executor) ExitOf(id runner.ID, st runner.Status) work.Exit {
	h.mu.Lock()
	defer h.mu.Unlock()
	if x := st.Exit; x != nil {
		return work.Exit{Code: x.Code, Signal: x.Signal, OOM: x.OOM, Lost: x.Lost, Down: x.Down, Used: x.Used, Unsignalled: !h.signalled[id]}
	}
	return work.Exit{Lost: "the runner does not know it"}
}
