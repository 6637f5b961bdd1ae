// Package worker is the process that holds GPUs for the model endpoint (gpupool __worker). It starts, sleeps,
// wakes and stops engines as it is told, and measures their memory. It makes no scheduling decisions, and
// its cost grows with its own engines only.
//
// It runs as an ordinary task of the tenant "models". If the server runs as root and the worker has whole GPUs, the
// worker is root too, and accesses each model's paths and commands as that model's Unix user. Otherwise the worker and
// all its engines run as one user.
//
// The loop touches no path of a model, because any of those may hang (launch.go).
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
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// Options describe where a worker runs.
type Options struct {
	// FakeGPUs says that the GPUs are emulated, so any engine is paused by SIGSTOP.
	FakeGPUs bool

	// CheckpointCommand is the command that moves a process's GPU memory to the host (see package freeze). It is set only
	// for whole GPUs.
	CheckpointCommand []string

	Devices  func(ctx context.Context) ([]Device, error) // measures GPU memory; nil if nothing can
	LimitMiB int64                                       // the default of DesiredState.LimitMiB

	HostMiB       int64                 // host memory for the engines, until HostMemory has measured it
	MemoryLimitID string                // identifies the cgroup whose limit HostMiB is; "" for the host itself
	HostMemory    func() hostmem.Budget // may be nil

	HealthInterval time.Duration // interval and timeout of health checks; default 20 s
	pingTimeout    time.Duration // for the sign of life before a sleep; default probeTimeout
	Grace          time.Duration // between preemption and SIGKILL
	Log            io.Writer     // for the engines' output and the worker's own; several goroutines write to it
}

func (o *Options) logf(format string, args ...any) { fmt.Fprintf(o.Log, format+"\n", args...) }

// Signals are the events that reach a worker beside its input.
type Signals struct {
	Preempted <-chan os.Signal // the task is being preempted
	Continued <-chan os.Signal // all processes of the task got SIGCONT, including engines that were stopped for a sleep
}

const (
	defaultHealthInterval = 20 * time.Second
	maxMissedChecks       = 3
	stopMargin            = 7 * time.Second // the part of the grace period that is kept for stopping engines
)

// worker brings its engines to their desired state. One goroutine, the loop in Run, owns all of it. Whatever takes
// time runs in other goroutines, which hand their results to the loop through runInLoop.
type worker struct {
	findings
	o            Options
	key          hpke.PrivateKey // decrypts the secrets in a desired state
	want         protocol.DesiredState
	replicas     map[string]*replica
	exitDeadline time.Time // set when the task is preempted
	lastFullScan time.Time // see rescanEvery
	lastReport   protocol.Report
	term         term

	readAhead   map[string]context.CancelFunc // models whose files have been read since they were listed as cold
	unsupported map[string][]string           // by commandKey: options that the installed engine rejects
	versions    map[string]string             // by commandKey: see engine.Setup
	keyOwners   map[string]string             // by API key: the model that it belongs to

	gpuLocks map[string]*sync.RWMutex // by device; see locksOf

	launching map[string]bool // by launchKey; includes launches that were abandoned
	prober    fsutil.Prober

	lastSample             sample
	capacityMiB            int64
	deviceCapacityMiB      []int64 // capacityMiB is the least of these
	measuring              bool
	lastUnmeasuredSwitchAt time.Time // end of the last sleep or wake after which memory was not measured
	stateChangeCount       int       // counts starts and ends of state changes, to detect overlap with a measurement

	results chan func()
	exited  chan struct{}
}

// Run reads desired states from in and writes reports to out. It returns, with all engines stopped, when it is told to
// exit, when in ends, or shortly before the grace period is over.
func Run(o Options, s Signals, in io.Reader, out io.Writer) {
	o.HealthInterval = cmp.Or(o.HealthInterval, defaultHealthInterval)
	w := newWorker(o)
	defer close(w.exited)
	w.record(o.measure(context.Background()))
	w.updateCapacity(w.lastSample)
	go w.read(in)

	healthTicker, measureTicker := time.Tick(o.HealthInterval), time.Tick(min(measureEvery, o.HealthInterval))
	ticks := time.Tick(min(pollEvery, o.HealthInterval))
	var deadline <-chan time.Time
	for {
		w.step()
		if w.want.Exit && len(w.replicas) == 0 {
			return
		}
		w.report(out)

		var poll <-chan time.Time // It stays nil unless an engine's load is changing, so that an idle worker polls less.
		if slices.ContainsFunc(w.sortedReplicas(), (*replica).isLoadChanging) || w.hasInherited() {
			poll = ticks
		}
		select {
		case apply := <-w.results:
			apply()
		case <-s.Preempted:
			s.Preempted = nil // A repeated signal must not extend the deadline.
			w.exitDeadline = time.Now().Add(o.Grace)
			deadline = time.After(max(o.Grace-stopMargin, o.Grace/2))
		case <-deadline:
			w.want.Exit = true
		case <-s.Continued:
			w.refreeze()
		case <-healthTicker:
			w.checkHealth()
		case <-poll:
			w.pruneInherited()
			for _, r := range w.replicas { // map order is irrelevant: each is polled alone
				if r.isLoadChanging() {
					w.pollUsage(r, out)
				}
			}
		case <-measureTicker:
			for _, r := range w.replicas { // map order is irrelevant: each is polled alone
				w.pollUsage(r, out)
				w.probePaths(r)
			}
			w.measureInBackground()
		}
	}
}

func newWorker(o Options) *worker {
	return &worker{
		o:           o,
		key:         protocol.NewKey(),
		replicas:    map[string]*replica{},
		unsupported: map[string][]string{},
		keyOwners:   map[string]string{},
		versions:    map[string]string{},
		gpuLocks:    map[string]*sync.RWMutex{},
		launching:   map[string]bool{},
		results:     make(chan func()),
		exited:      make(chan struct{}),
	}
}

// read passes desired states to the loop. It skips invalid lines, which a disconnected client may have left
// half-written.
func (w *worker) read(in io.Reader) {
	for lines := bufio.NewReader(in); ; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			w.runInLoop(func() { w.want.Exit = true })
			return
		}
		var want protocol.DesiredState
		if line = bytes.TrimSpace(line); len(line) > 0 && json.Unmarshal(line, &want) != nil {
			w.o.logf("ignoring a line of input that is not a desired state: %.100q", line)
			continue
		}
		w.runInLoop(func() {
			if want.Revision == 0 { // Revision 0 requests a report. Forgetting what was sent makes the loop send it again.
				w.beginTerm(want.Term)
				w.lastReport = protocol.Report{}
				for _, r := range w.replicas { // map order is irrelevant: each is reset alone
					r.load = usageWatch{}
				}
			} else if want.Revision >= w.want.Revision && !w.want.Exit {
				w.want = want
			}
		})
	}
}

// runInLoop runs f in the loop, unless that has ended.
func (w *worker) runInLoop(f func()) {
	select {
	case w.results <- f:
	case <-w.exited:
	}
}

// step begins every change that is due.
func (w *worker) step() {
	wanted, cold := map[string]protocol.Engine{}, map[string]context.CancelFunc{}
	for _, e := range w.want.Engines {
		switch {
		case w.want.Exit: // No engine is wanted, so reconcile stops them all.
		case e.State == phase.Cold: // It starts next, so read its files into the page cache.
			if cold[e.ReplicaName] = w.readAhead[e.ReplicaName]; cold[e.ReplicaName] == nil {
				ctx, cancel := context.WithCancel(context.Background())
				cold[e.ReplicaName] = cancel
				go readAhead(ctx, e, cmp.Or(w.lastSample.host.freeMiB(), w.o.HostMiB))
			}
		default:
			wanted[e.ReplicaName] = e
			if w.replicas[e.ReplicaName] == nil {
				w.replicas[e.ReplicaName] = &replica{Status: protocol.Status{ReplicaName: e.ReplicaName, State: phase.Cold}}
			}
			w.replicas[e.ReplicaName].lastWanted = e
		}
	}
	for name, cancel := range w.readAhead { // map order is irrelevant: each is cancelled alone
		// A start spends its first seconds on imports, but a reload needs the disk at once.
		if r := w.replicas[name]; cold[name] == nil && r != nil && r.ready {
			cancel()
		}
	}
	w.readAhead = cold
	replicas := w.sortedReplicas()
	for _, r := range replicas {
		if wanted[r.ReplicaName].OutputEpoch != r.want.OutputEpoch { // A loaded engine may be too busy for health checks.
			r.missedChecks = 0
		}
		r.want = wanted[r.ReplicaName]
		r.adapters.forgetFailures(r.want.Adapters)
	}
	for _, r := range replicas {
		w.reconcile(r)
	}
	// Forget the replicas that have stopped and are no longer wanted.
	maps.DeleteFunc(w.replicas, func(_ string, r *replica) bool { return r.process == nil && r.launch == nil && r.want.State == "" })
}

func (w *worker) sortedReplicas() []*replica {
	return slices.SortedFunc(maps.Values(w.replicas), func(a, b *replica) int { return cmp.Compare(a.ReplicaName, b.ReplicaName) })
}

func (w *worker) processes() (all []*process) {
	for _, r := range w.replicas { // map order is irrelevant: measured together
		if r.process != nil {
			all = append(all, r.process)
		}
	}
	return all
}

func (w *worker) noEngineChanging() bool {
	return !slices.ContainsFunc(w.sortedReplicas(), func(r *replica) bool { return r.ChangingTo != "" })
}

// checkHealth probes the engines that are awake, and stops those that keep failing.
func (w *worker) checkHealth() {
	for _, r := range w.replicas { // map order is irrelevant: each is probed alone
		if r.State != phase.Awake || r.ChangingTo != "" {
			continue
		}
		if w.canRestOnDisk(r) {
			go r.files.check() //nolint:errcheck // If they have changed, the next report withdraws the ability.
		}
		p, generation := r.process, r.generation
		go func() {
			err := p.checkHealth(context.Background(), w.o.HealthInterval)
			w.runInLoop(func() {
				switch {
				case r.generation != generation || r.process != p: // The engine changed during the check.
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
	host := w.lastSample.host
	report := protocol.Report{
		Revision:        w.want.Revision,
		ProtocolVersion: protocol.Version,
		ExitDeadline:    w.exitDeadline,
		Term:            w.term.id,
		FakeGPUs:        w.o.FakeGPUs,
		HostMiB:         cmp.Or(host.capacityMiB, w.o.HostMiB),
		HostFreeMiB:     host.freeMiB(),
		LimitMiB:        host.limitMiB,
		LimitFreeMiB:    host.limitFreeMiB,
		MachineFreeMiB:  host.machineFreeMiB,
		GPUMiB:          w.usableMiB(),
		DeviceMiB:       w.deviceCapacityMiB,
		MemoryLimitID:   w.o.MemoryLimitID,
		PublicKey:       w.key.PublicKey().Bytes(),
	}
	for _, r := range w.sortedReplicas() {
		report.Engines = append(report.Engines, w.status(r))
	}
	if reflect.DeepEqual(report, w.lastReport) {
		return
	}
	if err := json.NewEncoder(out).Encode(report); err != nil {
		w.o.logf("cannot write a report: %s", err)
	}
	w.lastReport = report
}
