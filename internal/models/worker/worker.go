// Package worker is the process that holds GPUs for the model endpoint (gpupool __worker). It starts, sleeps,
// wakes and stops engines as it is told, and measures their memory. It makes no scheduling decisions, and
// its cost grows with its own engines only.
//
// It is an ordinary task of the tenant "models". On whole GPUs of a server that is root, it is root too, and
// uses each model's paths and commands with only the rights of that model's Unix user. Elsewhere it runs as the
// one user of all its engines.
//
// Its messages are in package protocol, and engine output goes to standard error. The server reaches it
// through package client, and never imports this one.
package worker

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/hpke"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// Options describe where a worker runs.
type Options struct {
	// Freezes says that the GPUs are fake, so any engine is paused by SIGSTOP.
	Freezes bool

	// Checkpoint is the command that moves a process's GPU memory to the host (see package freeze). It is set only
	// for whole GPUs.
	Checkpoint []string

	Devices  func(ctx context.Context) ([]Device, error) // measures GPU memory; nil if nothing can
	LimitMiB int64                                       // the default of Want.LimitMiB

	HostMiB     int64        // see Report
	MemoryLimit string       // see Report
	HostFree    func() int64 // measures Report.HostFreeMiB; may be nil

	Examine time.Duration // interval and timeout of health checks; default 20 s
	Grace   time.Duration // between preemption and SIGKILL
	Log     io.Writer     // for the engines' output and the worker's own; several goroutines write to it
}

func (o *Options) logf(format string, args ...any) { fmt.Fprintf(o.Log, format+"\n", args...) }

// Signals are the events that reach a worker beside its input.
type Signals struct {
	Leave <-chan os.Signal // the task is being preempted
	Woken <-chan os.Signal // all processes of the task got SIGCONT, including frozen engines
}

const (
	defaultExamine  = 20 * time.Second
	maxMissedChecks = 3
	stopMargin      = 7 * time.Second // the part of the grace period that is kept for stopping engines
)

// worker brings its engines to their desired state. One goroutine, the loop in Run, owns all of it. Whatever takes
// time runs in other goroutines, which hand their results to the loop through post.
type worker struct {
	o        Options
	key      hpke.PrivateKey
	want     protocol.Want
	replicas map[string]*replica
	leave    time.Time
	scanned  time.Time // see rescanEvery
	reported protocol.Report

	readAhead   map[string]bool     // models whose files have been read since they were listed as cold
	unsupported map[string][]string // by commandKey: options that the installed engine rejects
	versions    map[string]string   // by commandKey: see engine.Setup
	keyOwners   map[string]string   // by API key: the model that it belongs to

	sampled     sample
	capacityMiB int64
	surveying   bool
	switchedAt  time.Time // when the last change ended that was not measured
	changes     int       // counts the beginnings and ends of changes, to tell whether one overlapped a survey

	results chan func()
	exited  chan struct{}
}

// Run reads Wants from in and writes Reports to out. It returns, with all engines stopped, when it is told to end,
// when in ends, or shortly before the grace period is over.
func Run(o Options, s Signals, in io.Reader, out io.Writer) {
	o.Examine = cmp.Or(o.Examine, defaultExamine)
	w := &worker{
		o: o, key: protocol.NewKey(), replicas: map[string]*replica{}, unsupported: map[string][]string{}, keyOwners: map[string]string{},
		versions: map[string]string{}, results: make(chan func()), exited: make(chan struct{}),
	}
	defer close(w.exited)
	w.record(o.measure(context.Background()))
	w.updateCapacity(w.sampled)
	go w.read(in)
	examine, measure := time.NewTicker(o.Examine), time.NewTicker(min(measureEvery, o.Examine))
	defer examine.Stop()
	defer measure.Stop()
	ticks := time.Tick(min(pollEvery, o.Examine))
	var deadline <-chan time.Time
	for {
		w.step()
		if w.want.End && len(w.replicas) == 0 {
			return
		}
		w.report(out)
		var poll <-chan time.Time // A ticker without a receiver does not wake the process.
		if slices.ContainsFunc(w.sortedReplicas(), (*replica).isLoadChanging) {
			poll = ticks
		}
		select {
		case apply := <-w.results:
			apply()
		case <-s.Leave:
			s.Leave, w.leave = nil, time.Now().Add(o.Grace)
			deadline = time.After(max(o.Grace-stopMargin, o.Grace/2))
		case <-deadline:
			w.want.End = true
		case <-s.Woken:
			w.refreeze()
		case <-examine.C:
			w.checkHealth()
		case <-poll:
			for _, r := range w.replicas { // order: each is polled alone
				if r.isLoadChanging() {
					w.pollUsage(r, out)
				}
			}
		case <-measure.C:
			for _, r := range w.replicas { // order: each is polled alone
				w.pollUsage(r, out)
			}
			w.survey()
		}
	}
}

// read passes Wants to the loop. A line that is not JSON is what a client left half-written.
func (w *worker) read(in io.Reader) {
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			w.post(func() { w.want.End = true })
			return
		}
		var want protocol.Want
		if line = bytes.TrimSpace(line); len(line) > 0 && json.Unmarshal(line, &want) != nil {
			w.o.logf("ignoring a line of input that is not a desired state: %.100q", line)
			continue
		}
		w.post(func() {
			if want.Revision == 0 { // a request for a report
				w.reported = protocol.Report{}
				for _, r := range w.replicas { // order: each is reset alone
					r.load = usageWatch{}
				}
			} else if want.Revision >= w.want.Revision && !w.want.End {
				w.want = want
			}
		})
	}
}

// post runs f in the loop, unless that has ended.
func (w *worker) post(f func()) {
	select {
	case w.results <- f:
	case <-w.exited:
	}
}

// step begins every change that is due.
func (w *worker) step() {
	wanted, cold := map[string]protocol.Engine{}, map[string]bool{}
	for _, e := range w.want.Engines {
		switch {
		case w.want.End:
		case e.State == schedule.Cold:
			cold[e.Model] = true
			if !w.readAhead[e.Model] {
				go readAhead(e, cmp.Or(w.sampled.hostFreeMiB, w.o.HostMiB))
			}
		default:
			wanted[e.Model] = e
			if w.replicas[e.Model] == nil {
				w.replicas[e.Model] = &replica{Status: protocol.Status{Model: e.Model, State: schedule.Cold}}
			}
		}
	}
	w.readAhead = cold
	replicas := w.sortedReplicas()
	for _, r := range replicas {
		r.want = wanted[r.Model]
		r.adapters.forgetFailures(r.want.Adapters)
	}
	for _, r := range replicas {
		w.reconcile(r)
	}
	maps.DeleteFunc(w.replicas, func(_ string, r *replica) bool { return r.process == nil && r.want.State == "" })
}

func (w *worker) sortedReplicas() []*replica {
	return slices.SortedFunc(maps.Values(w.replicas), func(a, b *replica) int { return cmp.Compare(a.Model, b.Model) })
}

func (w *worker) processes() (all []*process) {
	for _, r := range w.replicas { // order: measured together
		if r.process != nil {
			all = append(all, r.process)
		}
	}
	return all
}

func (w *worker) isSettled() bool {
	return !slices.ContainsFunc(w.sortedReplicas(), func(r *replica) bool { return r.Changes != "" })
}

// checkHealth probes the engines that are awake, and stops those that keep failing.
func (w *worker) checkHealth() {
	for _, r := range w.replicas { // order: each is probed alone
		if r.State != schedule.Awake || r.Changes != "" {
			continue
		}
		p, change := r.process, r.change
		go func() {
			err := p.checkHealth(context.Background(), w.o.Examine)
			w.post(func() {
				switch {
				case r.change != change || r.process != p:
				case err == nil:
					r.missedChecks = 0
					p.output.noteHealthy()
				case r.missedChecks+1 < maxMissedChecks:
					r.missedChecks++
				default:
					w.stop(r, fmt.Errorf("the engine hangs: %d health checks in a row failed: %w", maxMissedChecks, err))
				}
			})
		}()
	}
}

// report writes the observed state, if it is new.
func (w *worker) report(out io.Writer) {
	report := protocol.Report{
		Revision: w.want.Revision, Protocol: protocol.Version, Leave: w.leave, Freezes: w.o.Freezes,
		HostMiB: w.o.HostMiB, HostFreeMiB: w.sampled.hostFreeMiB, GPUMiB: w.usableMiB(),
		MemoryLimit: w.o.MemoryLimit, PublicKey: w.key.PublicKey().Bytes(),
	}
	for _, r := range w.sortedReplicas() {
		report.Engines = append(report.Engines, w.status(r))
	}
	if reflect.DeepEqual(report, w.reported) {
		return
	}
	if err := json.NewEncoder(out).Encode(report); err != nil {
		w.o.logf("cannot write a report: %s", err)
	}
	w.reported = report
}
