package endpoint

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/control"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/sizing"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// controlledPool is the pool as package control sees it. Whatever takes time runs outside the loop.
type controlledPool struct{ *Endpoint }

// Workers implements control.Pool.
func (p controlledPool) Workers() (all []control.Worker) {
	tasks, _ := p.Pool.Tasks()
	for _, t := range tasks {
		l := p.workers[t.ID.TaskID()]
		if l != nil {
			t.Class = l.Class // See classify.
			// A new worker that has never reported has no engines. It counts as starting, so that it does not keep its node
			// once it is unwanted.
			t.Running = t.Running && (l.registered || !p.fresh[l.workerID()] || !p.Autoscaled)
		}
		all = append(all, control.Worker{
			StartFailure: t.StartFailure, Missing: t.LostGPU || l != nil && l.isMissing(),
			ID: t.ID.TaskID(), Class: t.Class, Starting: t.Starting, Running: t.Running, Failed: t.FailedAt != 0, Reason: t.Reason,
		})
	}
	return all
}

// Submit implements control.Pool. The worker gets enough host memory for the largest model that it may run.
func (p controlledPool) Submit(class string) {
	m := p.classes[class]
	if m == nil { // The scheduler is about to learn that its models are gone.
		go p.runInLoop(func() { p.control.Submitted(p.now(), class, nil) })
		return
	}
	next := Submission{Class: m.Scheduling.Workers}
	next.PreferHosts, next.NewHostGPUMiB = m.Scheduling.FilesOn, p.newHostGPUMiB(class)
	next.AvoidHosts = append(p.hostsOfMissingWorkers(), p.soleHost(class)...)
	if h := p.control.Handover(); h.Class == class && h.To == 0 && p.workers[h.From] != nil && p.workers[h.From].Class == class {
		next.Replaces = h.From
	}
	for _, t := range p.tickets { // map order is irrelevant: any will do
		if t.worker == nil && t.Model.Scheduling.Class.Name == class {
			next.PreferHosts = t.Model.Scheduling.FilesOn
		}
	}
	for _, candidate := range p.models { // map order is irrelevant: a maximum
		if least := max(candidate.Scheduling.Memory.LeastMiB, candidate.Scheduling.Memory.DeclaredLimitMiB, sizing.MinFreeMiB); candidate.Scheduling.Class.Name == class {
			next.BesideMiB = min(cmp.Or(next.BesideMiB, least), least)
		}
		if candidate.Scheduling.CanRunOnWorkersOf(&m.Scheduling) {
			next.HostMiB = max(next.HostMiB, candidate.Scheduling.Memory.HostMiBPerGPU())
			next.MinGPUMiB = max(next.MinGPUMiB, minGPUMiB(candidate.Scheduling.Memory))
		}
	}
	go func() {
		err := p.Pool.Submit(p.ctx, next)
		p.runInLoop(func() {
			p.control.Submitted(p.now(), class, err)
			if err != nil && p.lastRefusal[class] != err.Error() {
				p.Log.Warn("the pool refused a model worker", "gpus", next.Request.String(), "err", err)
			}
			p.lastRefusal[class] = fmt.Sprint(err)
		})
	}()
}

// newHostGPUMiB is the GPU memory that a class's largest model in use needs. One that is merely defined must not make
// the next node dearer. No estimate overrules a size that the user has given.
func (e *Endpoint) newHostGPUMiB(class string) (mib int64) {
	if r := e.classes[class].Scheduling.Class.Request; !e.Autoscaled || r.GPUMemMiB > 0 {
		return 0
	}
	asked := map[string]bool{}
	for _, t := range e.tickets { // map order is irrelevant: a set
		asked[t.Model.EngineName()] = true
	}
	for name, m := range e.models { // map order is irrelevant: a maximum
		// An engine that splits layers runs what does not fit on the CPU.
		if m.Scheduling.Class.Name == class && !m.Scheduling.Memory.SplitsLayers && (asked[name] || m.StaysAwake() || e.hasEngine(name)) {
			mib = max(mib, m.Scheduling.Memory.LeastDeviceMiB())
		}
	}
	return mib
}

// soleHost returns the host that has all workers of a class, if its loss would take all minimum replicas of a model.
func (e *Endpoint) soleHost(class string) (hosts []string) {
	redundant := false
	for _, m := range e.models { // map order is irrelevant: any will do
		redundant = redundant || m.MinCopies > 1 && m.Scheduling.Class.Name == class
	}
	tasks, _ := e.Pool.Tasks()
	for _, t := range tasks {
		l := e.workers[t.ID.TaskID()]
		stays := (t.Starting || t.Running) && !t.Cordoned && (l == nil || !l.isMissing())
		if stays && t.Class == class && !slices.Contains(hosts, t.Host) {
			hosts = append(hosts, t.Host)
		}
	}
	if !redundant || len(hosts) != 1 {
		return nil
	}
	return hosts
}

// minGPUMiB is the smallest slice for a model. No slice is that large if its size is unknown or its user's choice.
func minGPUMiB(m cost.Model) int64 {
	return int64(sort.Search(1<<20, func(mib int) bool { return m.BaseMiB() > 0 && m.DeclaredShare == 0 && m.Fits(int64(mib)) }))
}

// Cancel implements control.Pool.
func (p controlledPool) Cancel(id work.TaskID) { go p.cancel(id) }

// Diagnose implements control.Pool. The cause is at the end of the worker's output.
func (p controlledPool) Diagnose(w control.Worker) {
	go func() {
		fault := "its worker failed: " + w.Reason.Msg
		tasks, _ := p.Pool.Tasks()
		for _, t := range tasks {
			if t.ID.Task == uint64(w.ID) {
				fault = strings.TrimPrefix(p.lastOutput(t.ID)+"; "+fault, "; ")
			}
		}
		p.runInLoop(func() { p.control.Diagnosed(w, fault) })
	}()
}

// lastOutput returns the end of a worker's log as one line, or "" if it cannot be read.
func (e *Endpoint) lastOutput(id runner.ID) string {
	const lines, maxBytes = 3, 1000
	ctx, cancel := context.WithTimeout(e.ctx, control.SubmitBackoff/2)
	defer cancel()
	log, err := e.Programs.Logs(ctx, id, runner.LogOptions{Tail: lines})
	if err != nil {
		return ""
	}
	defer log.Close()
	b, _ := io.ReadAll(io.LimitReader(log, maxBytes)) // On an error, use the partial output.
	return strings.ReplaceAll(strings.TrimSpace(strings.ToValidUTF8(string(b), "?")), "\n", "; ")
}

// forecast caches when the pool expects a class's next worker to start. start is 0 if that is unknown.
type forecast struct{ madeAt, start work.Time }

// retryAfter is the time until the pool expects to grant a class another worker, or else the guess. The
// forecast is cached, because many requests may be refused at once.
func (e *Endpoint) retryAfter(class string, guess time.Duration) time.Duration {
	f, now := e.forecasts[class], work.TimeOf(time.Now()) // The pool's times follow the wall clock.
	if f.madeAt == 0 || now.Sub(f.madeAt) > control.SubmitBackoff {
		f = forecast{madeAt: now}
		for _, w := range e.control.Shortage(class).Pending {
			if at := e.Pool.ExpectedStart(w.ID); at != 0 && (f.start == 0 || at < f.start) {
				f.start = at
			}
		}
		e.forecasts[class] = f
	}
	if f.start == 0 {
		return guess
	}
	return max(f.start.Sub(now), control.SubmitBackoff)
}

func (e *Endpoint) cancel(id work.TaskID) { e.cancelWithReason(id, "which no longer needs it") }

func (e *Endpoint) cancelWithReason(id work.TaskID, why string) {
	ctx, cancel := context.WithTimeout(e.ctx, releaseTimeout)
	defer cancel()
	if err := e.Pool.Cancel(ctx, id, why); err != nil && ctx.Err() == nil {
		e.Log.Debug("cannot cancel a model worker; it may have exited", "task", id, "err", err)
	}
}

// Submission asks for one worker of a class. Its other fields are not part of the class's identity.
type Submission struct {
	resolve.Class
	MinGPUMiB     int64    // the smallest part of a GPU on which each of its models can run
	BesideMiB     int64    // see work.Request
	NewHostGPUMiB int64    // see work.Spec
	PreferHosts   []string // these have the files of a model that waits for it
	AvoidHosts    []string // see work.Spec
	HostMiB       int64    // the host memory per GPU that its models can use

	// Replaces is the worker whose request it must repeat, so that it fits where that one was; 0 if there is none.
	Replaces work.TaskID
}
