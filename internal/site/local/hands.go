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
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Runner is all that a site needs of a runner.
type Runner interface {
	runner.Runner
	runner.Suspender
	site.Programs
	Status(id runner.ID) (runner.Status, error) // where a member stands
}

// Hands do what is wanted, one thing after another for each owner. They have no clock, so that
// package storm can have the very same ones in virtual time.
type Hands struct {
	GPUs     driver.Driver
	Programs Runner

	mu   sync.Mutex
	told told
	on   map[runner.ID]work.Owner // programs that run, and whose slices they use

	signalled map[runner.ID]bool // programs that may have been running when they were told to stop
}

// Accept takes in what is wanted, or says why it may not be any more.
func (h *Hands) Accept(w work.Want) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := h.told.take(w); err != nil {
		return err
	}
	if w.On != (work.Owner{}) && !h.told.newest[target{w.Owner, w.Program}].gone {
		h.uses(IDOf(w), w.On)
	}
	return nil
}

// Do does it. The devices are those of site.Reports.Done.
func (h *Hands) Do(ctx context.Context, w work.Want) (devices []string, err error) {
	id := IDOf(w)
	switch w.Do {
	case work.Carve, work.Resize:
		p := driver.Part{Owner: w.Owner, Tenant: w.Tenant, Host: w.Host, User: w.User, Turns: w.Turns, Slices: make([]driver.Slice, len(w.Slices))}
		for i, s := range w.Slices {
			p.Slices[i] = driver.Slice{GPUID: w.GPUIDs[i], Slice: s}
		}
		return h.GPUs.Carve(ctx, p)
	case work.Free:
		if err := h.vacate(ctx, w.Owner); err != nil {
			return nil, err
		}
		return nil, h.GPUs.Free(ctx, w.Host, w.Owner)
	case work.Start:
		if h.gone(w) {
			return nil, h.unlessBegun(ctx, id, fmt.Errorf("start %s is late: it has ended", id))
		}
		if err = h.start(ctx, w); err != nil && ctx.Err() == nil {
			h.Ended(id) // it does not run, and never will
		}
	case work.Watch:
	case work.Suspend:
		return h.suspend(ctx, w)
	case work.Resume:
		if err = h.resume(ctx, w); errors.Is(err, freeze.ErrElsewhere) {
			h.leaves(id) // it is suspended still
		}
	case work.Stop:
		h.noteSignal(id)
		err = h.Programs.Stop(ctx, id, w.Grace, w.Signal)
	}
	return nil, err
}

// noteSignal records that a program is about to get its stop signal, unless it has already exited.
func (h *Hands) noteSignal(id runner.ID) {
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

// Anew forgets whose slices programs use: whoever led meanwhile may have seen them end. Those that run
// are told of again.
func (h *Hands) Anew() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.on = nil
}

// gone tells that a program has ended. What is wanted twice may wait until then, and its runner has
// forgotten it.
func (h *Hands) gone(w work.Want) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.told.newest[target{w.Owner, w.Program}].gone
}

// Ended notes that a program has ended, and uses no slices any more, whatever is heard of it later.
func (h *Hands) Ended(id runner.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	at := target{OwnerOf(id), id.Program}
	was := h.told.newest[at]
	was.gone = true
	h.told.note(at, was)
	delete(h.on, id)
}

// Forget lets go of a program whose end is kept elsewhere.
func (h *Hands) Forget(ctx context.Context, id runner.ID) error {
	h.mu.Lock()
	h.told.end(target{OwnerOf(id), id.Program})
	delete(h.signalled, id)
	h.mu.Unlock()
	return h.Programs.Forget(ctx, id)
}

// uses notes whose slices a program uses. The caller holds the lock.
func (h *Hands) uses(id runner.ID, o work.Owner) {
	if h.on == nil {
		h.on = map[runner.ID]work.Owner{}
	}
	h.on[id] = o
}

// leaves notes that a program is suspended, and uses no slices.
func (h *Hands) leaves(id runner.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.on, id)
}

// found notes a program beside a task's own that was started before this server was: it ends with
// the slices of its owner.
func (h *Hands) found(id runner.ID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.uses(id, OwnerOf(id))
}

// vacate ends the programs that came and went on an owner's slices while it had them. Its own has
// ended before, or is suspended: else the slices are in use.
func (h *Hands) vacate(ctx context.Context, o work.Owner) error {
	h.mu.Lock()
	var left []runner.ID
	for id, on := range h.on {
		if on == o {
			left = append(left, id)
		}
	}
	h.mu.Unlock()
	for _, id := range left {
		if id.Program == 0 {
			return &driver.Error{Code: driver.ErrInUse, Msg: fmt.Sprintf("program %s may still run on the slices of %s: end it first", id, o)}
		}
		if err := h.Programs.Stop(ctx, id, 0, ""); err != nil {
			return err
		}
	}
	for _, id := range left {
		if _, err := h.Programs.Wait(ctx, id); err != nil {
			return err
		}
		h.Ended(id)
	}
	return nil
}

// start starts a program with what the driver says that it must see.
func (h *Hands) start(ctx context.Context, w work.Want) error {
	s := specOf(w)
	if len(w.Slices) > 0 {
		a, err := h.GPUs.Access(ctx, w.Host, w.On)
		if err != nil {
			return h.unlessBegun(ctx, s.ID, fmt.Errorf("cannot determine the task's devices: %w", err))
		}
		if !w.Spec.Request.CapsCompute() {
			a.Env = slices.DeleteFunc(a.Env, func(kv string) bool { return strings.HasPrefix(kv, "CUDA_MPS_ACTIVE_THREAD_PERCENTAGE=") })
		}
		s.Env, s.Nodes, s.Shared, s.GPUs, s.MPS = append(slices.Clip(s.Env), a.Env...), a.Nodes, a.Mounts, a.GPUs, a.MPS
	}
	return h.Programs.Start(ctx, s)
}

// unlessBegun returns why a program cannot be started, or nil if it was started before. A start is
// wanted again when its answer was not kept. If that failed, the task would run a second time.
func (h *Hands) unlessBegun(ctx context.Context, id runner.ID, why error) error {
	known, err := h.Programs.List(ctx)
	if slices.ContainsFunc(known, func(x runner.Status) bool { return x.ID == id && x.State != runner.Starting }) {
		return nil
	}
	return errors.Join(why, err)
}

func specOf(w work.Want) runner.Spec {
	s := runner.Spec{
		ID: IDOf(w), Tenant: w.Spec.Tenant, Name: w.Spec.Name, Pool: w.Spec.Pool, Host: w.Host,
		Command: w.Spec.Command, Dir: w.Spec.Dir, Env: append(slices.Clip(w.Spec.Env), w.Env...), Secrets: w.Spec.Secrets, User: w.Spec.User, Adopted: w.Spec.Adopted, Shell: w.Spec.Shell, Devices: w.Devices, Members: w.Spec.Request.Count(),
		CPUMilli: w.Spec.Request.CPUMilli, MemoryMiB: w.Spec.Request.MemMiB, Leader: w.Spec.Leader, Scripts: w.Spec.Scripts, Container: w.Spec.Container, Streams: w.Spec.Streams,
		MemoryShare: w.MemoryShare, Grace: w.Spec.Grace, Signal: w.Spec.Signal,
	}
	s.Gang.Hosts = w.Hosts
	if w.Array != 0 {
		s.Env = append(slices.Clip(s.Env), fmt.Sprintf("GPUPOOL_ARRAY_ID=%d", w.Array), fmt.Sprintf("GPUPOOL_ARRAY_INDEX=%d", w.Index))
	}
	var names []string
	for _, x := range w.Slices {
		names = append(names, x.String())
		s.Parts = s.Parts || x.Mode != gpu.ModeWhole
	}
	s.Slices = strings.Join(names, ",")
	return s
}

// IDOf is how a runner knows the program that is meant.
func IDOf(w work.Want) runner.ID {
	return runner.ID{Task: uint64(w.Owner.Task), Epoch: w.Owner.Epoch, Member: w.Owner.Member, Program: w.Program}
}

// OwnerOf is the owner of a program.
func OwnerOf(id runner.ID) work.Owner {
	return work.Owner{Task: work.TaskID(id.Task), Epoch: id.Epoch, Member: id.Member}
}

// ExitOf is how a program ended, as its runner says.
func (h *Hands) ExitOf(id runner.ID, st runner.Status) work.Exit {
	h.mu.Lock()
	defer h.mu.Unlock()
	if x := st.Exit; x != nil {
		return work.Exit{Code: x.Code, Signal: x.Signal, OOM: x.OOM, Lost: x.Lost, Down: x.Down, Used: x.Used, Unsignalled: !h.signalled[id]}
	}
	return work.Exit{Lost: "the runner does not know it"}
}
