package storm

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/local"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// perform runs one step of a history, the random sequence of requests and faults that a seed generates.
//
// The server sends commands over two links: to the driver, which manages GPU slices, and to the runner, which manages
// processes (members). w.recordFault injects nothing: it only counts and logs a fault under the name that the report
// shows.
func (w *world) perform(a action) {
	// Random choices come from the step's seed: w.chance(n) is true n % of the time, and pick chooses one of its
	// arguments, so repeating an argument makes it more likely.
	if w.performExternal(a) {
		return
	}
	if w.srv == nil {
		if !w.chance(40) { // The server is down, and stays down 40 % of the time.
			w.restart()
		}
		return
	}
	switch a {
	case actSubmit:
		w.submit(w.newRequest())
	case actRetry:
		w.retry()
	case actCancel:
		w.cancel()
	case actLeaseCall:
		w.renewOrRelease()
	case actControlTask:
		w.controlTask()
	case actReconfigure:
		w.reconfigure()
	case actExecute:
		for range 1 + w.rng.IntN(5) {
			w.advanceRandomQueue()
		}
	case actDeliver:
		w.deliver()
	case actObserve:
		if !w.partitioned[driverLink] {
			w.enqueueEvent("observe", w.observe())
		}
	case actSampleUsage:
		w.applyEventNow(w.randomUsage())
	case actTick:
		if at, ok := w.engine().NextDeadline(); ok && w.chance(50) { // Jump ahead as if the server's timer fired.
			w.now = w.now.Add(max(min(at.Sub(w.clock()), 10*time.Minute), 0))
		}
		w.applyEventNow(engine.Tick{})
	case actDelay:
		if len(w.srv.inbox)+len(w.srv.queues) > 0 {
			w.recordFault("delay")
		}
		w.now = w.now.Add(pick(w, 20*time.Second, 40*time.Second, 3*time.Minute))
		w.applyEventNow(engine.Tick{})
	case actFlush:
		w.flush()
	case actCrash:
		w.recordFault("crash")
		w.crash()
	case actDiskFault:
		w.disk.nextFault = diskFault(1 + w.rng.IntN(diskFaultCount-1)) // any but diskOK
	}
}

// performExternal runs an action that needs no server. It returns false for any other action.
func (w *world) performExternal(a action) bool {
	switch a {
	case actExit:
		active := w.runner.filter(func(m *member) bool { return m.running() && !m.suspended && !w.unavailableHosts[m.host] })
		if len(active) > 0 {
			w.exit(pick(w, active...), pick(w, runner.Exit{}, runner.Exit{}, runner.Exit{}, runner.Exit{Code: 3},
				runner.Exit{Code: 137, Signal: "SIGKILL"}))
		}
	case actExitOnSignal:
		signalled := w.runner.filter(func(m *member) bool { return m.running() && m.stopping && !w.unavailableHosts[m.host] })
		if len(signalled) > 0 {
			w.exit(pick(w, signalled...), pick(w, runner.Exit{Code: 143, Signal: "SIGTERM"}, runner.Exit{}))
		}
	case actPartition:
		link := w.rng.IntN(2)      // driverLink or runnerLink
		if w.partitioned[1-link] { // Heal the other link instead of cutting both.
			link = 1 - link
		}
		w.togglePartition(link)
	case actHostFault:
		name := pick(w, w.hosts...).Name
		for _, h := range w.hosts {
			if w.unavailableHosts[h.Name] && w.chance(70) { // Prefer restoring a host to losing another.
				name = h.Name
			}
		}
		w.toggleHost(name)
	case actReboot:
		w.reboot(pick(w, w.hosts...).Name)
	case actGPUFault:
		w.gpuFault()
	case actClockJump:
		w.jumpClock()
	default:
		return false
	}
	return true
}

func (w *world) exit(m *member, x runner.Exit) {
	if x.Code != 0 && !m.stopping {
		w.recordFault("process_failed")
	}
	w.runner.end(m, x)
	w.reportExits()
}

// togglePartition cuts a link, or heals it and posts the results and exits that it held up.
func (w *world) togglePartition(link int) {
	w.partitioned[link] = !w.partitioned[link]
	if w.partitioned[link] {
		w.recordFault([]Fault{"driver_partition", "runner_partition"}[link])
		return
	}
	if w.srv != nil {
		for _, queue := range slices.Clone(w.srv.queues) {
			w.postResult(queue)
		}
	}
	w.reportExits()
}

func (w *world) toggleHost(name string) {
	w.unavailableHosts[name] = !w.unavailableHosts[name]
	switch {
	case w.unavailableHosts[name] && w.chance(50):
		w.recordFault("host_away") // The host is up but unresponsive.
		w.driver.SetUnreachable(name, true)
		return
	case w.unavailableHosts[name]:
		w.recordFault("host_lost")
		w.driver.LoseHost(name, true)
		return
	}
	w.driver.SetUnreachable(name, false)
	w.driver.LoseHost(name, false)
	w.recordFault("host_back")
	w.reportExits()
}

// reboot destroys a host's MIG instances and processes.
func (w *world) reboot(name string) {
	w.recordFault("host_rebooted")
	w.driver.Reboot(name)
	for _, m := range w.runner.filter(func(m *member) bool { return m.running() && m.host == name }) {
		w.runner.end(m, runner.Exit{LostReason: "its host was restarted", KilledExternally: true})
	}
	w.reportExits()
}

// toggleGPU breaks or repairs a GPU. A repair destroys its slices and kills the processes on them.
func (w *world) toggleGPU(name, id string) {
	if w.unavailableHosts[name] {
		return
	}
	w.brokenGPUs[id] = !w.brokenGPUs[id]
	if w.brokenGPUs[id] {
		w.recordFault("gpu_broken")
		w.driver.LoseGPU(id, "XID 79")
		return
	}
	w.recordFault("gpu_repaired")
	before := w.observe().Parts
	w.driver.LoseGPU(id, "") // An empty reason restores the GPU.
	after := w.observe().Parts
	for _, p := range before {
		if slices.Contains(after, p) {
			continue
		}
		for _, m := range w.runner.filter(func(m *member) bool { return m.running() && !m.suspended && slices.Contains(m.sliceOwners, p.Owner) }) {
			w.runner.end(m, runner.Exit{Code: 1})
		}
	}
	w.reportExits()
}

// gpuFault breaks or repairs a GPU, changes its health verdict, or raises an application XID error.
func (w *world) gpuFault() {
	h := pick(w, w.hosts...)
	id := pick(w, h.GPUs...).ID
	for _, x := range w.hosts {
		for _, g := range x.GPUs {
			if w.brokenGPUs[g.ID] && w.chance(60) { // Prefer a broken GPU, so that it gets repaired.
				h, id = x, g.ID
			}
		}
	}
	switch {
	case w.chance(50):
		w.toggleGPU(h.Name, id)
	case w.chance(70):
		w.recordFault("gpu_verdict")
		w.driver.SetVerdict(driver.Verdict{
			GPUID:  id,
			Action: pick(w, gpu.VerdictNone, gpu.VerdictNone, gpu.VerdictCordon, gpu.VerdictDrain),
			Reason: "XID 48",
		})
	default:
		w.recordFault("program_fault")
		f := driver.Fault{GPUID: id, At: w.clock().Std(), Code: "XID 31", Description: "memory page fault"}
		if ms := w.runner.filter(func(m *member) bool { return m.running() && m.host == h.Name }); len(ms) > 0 && w.chance(70) {
			f.Owner = pick(w, ms...).owner()
		}
		w.driver.Fault(f)
	}
}

func (w *world) jumpClock() {
	switch w.rng.IntN(3) {
	case 0:
		w.recordFault("clock_forward")
		w.skew += time.Duration(1+w.rng.IntN(7200)) * time.Second
	case 1:
		w.recordFault("clock_back")
		w.skew -= time.Duration(1+w.rng.IntN(600)) * time.Second
	default:
		w.recordFault("clock_set")
		w.skew = 0
	}
}

// deliver passes a few pending messages to the server. It reorders messages of different senders and sometimes
// duplicates one.
func (w *world) deliver() {
	s := w.srv
	var calls []call
	// The oracle uses inventoryInFlight to check that no lease is closed merely because its host is unreachable. A
	// reboot is a valid reason to close one, so a batch that reports a reboot turns the check off.
	w.inventoryInFlight = nil
	rebooted := false
	for range 1 + w.rng.IntN(4) {
		if len(s.inbox) == 0 {
			break
		}
		sender := s.inbox[w.rng.IntN(len(s.inbox))].from
		i := slices.IndexFunc(s.inbox, func(m message) bool { return m.from == sender }) // its oldest, to keep them in order
		x := s.inbox[i]
		if i > 0 {
			w.recordFault("reorder")
		}
		if w.now.Sub(x.sent) > 20*time.Second {
			w.recordFault("late_answer")
		}

		s.inbox = slices.Delete(s.inbox, i, i+1)
		ev := x.ev
		switch event := ev.(type) {
		case engine.Inventory:
			w.inventoryInFlight = &event
		case engine.ProcessExited:
			rebooted = rebooted || event.Exit.KilledExternally
		}

		if w.hooks.rewriteEvent != nil {
			ev = w.hooks.rewriteEvent(ev)
			if ev == nil {
				continue
			}
		}
		calls = append(calls, call{ev: ev, onReply: s.forgetAfterCommit(x.ev)})
		if w.faultsEnabled() && w.chance(6) {
			w.recordFault("duplicate")
			calls = append(calls, call{ev: ev})
		}
	}

	if rebooted {
		w.inventoryInFlight = nil
	}
	if len(calls) > 0 {
		w.apply(calls...)
	}
}

// forgetAfterCommit returns a callback that makes the runner forget a member once its exit is in the journal.
func (s *server) forgetAfterCommit(ev engine.Event) func(loop.Reply) {
	x, ok := ev.(engine.ProcessExited)
	if !ok {
		return nil
	}
	return func(r loop.Reply) {
		if r.Err == nil {
			s.executor.Forget(context.Background(), local.IDOf(work.Command{Owner: x.Owner})) //nolint:errcheck // a running member is stopped and forgotten later
		}
	}
}

// advanceRandomQueue advances one command queue, and sometimes redelivers a stale command.
func (w *world) advanceRandomQueue() {
	s := w.srv
	if len(s.sent) > 0 && w.faultsEnabled() && w.chance(4) {
		w.recordFault("late_word") // An old command arrives again.
		w.enqueue(s.sent[w.rng.IntN(len(s.sent))])
	}
	if len(s.queues) == 0 {
		return
	}
	w.advanceQueue(s.queues[w.rng.IntN(len(s.queues))])
}

// advanceQueue executes the first command of a queue, subject to partitions and injected faults.
func (w *world) advanceQueue(queue *commandQueue) {
	s, c := w.srv, queue.pending[0]
	switch {
	case queue.done: // Only the result is outstanding.
	case w.reachable(c):
		w.maybeFailNext(c)
		queue.result = w.execute(s, c)
		queue.done = true
		// Disarm any fault that the command did not trigger.
		w.driver.FailCreateSlices(0, "")
		w.driver.FailCreateSlicesHalfway(0)
		w.driver.FailFreesHalfway(0)
		w.runner.failNext = false
		if !w.partitioned[driverLink] && !w.partitioned[runnerLink] && w.faultsEnabled() && w.chance(3) {
			w.recordFault("command_twice")
			queue.pending = slices.Insert(queue.pending, 1, c)
		}
	case w.chance(30) && w.partitioned[w.linkOf(c)] && !w.hostUnavailable(c): // The command arrives, but its result is held up.
		w.recordFault("answer_cut_off")
		queue.result = w.execute(s, c)
		queue.done = true
		return
	}
	w.postResult(queue)
}

// postResult posts the result of a queue's first command, if it has finished and its link is up.
func (w *world) postResult(queue *commandQueue) {
	s := w.srv
	if !queue.done || !w.reachable(queue.pending[0]) {
		return
	}
	if queue.result != nil {
		// Each queue ("lane") is a sender of its own, so its results stay in order.
		w.enqueueEvent("lane "+queue.owner.String(), queue.result)
	}
	queue.pending = queue.pending[1:]
	queue.result = nil
	queue.done = false
	if len(queue.pending) == 0 {
		s.queues = slices.DeleteFunc(s.queues, func(x *commandQueue) bool { return x == queue })
	}
}

// execute runs a command as package local does, and returns the resulting event.
func (w *world) execute(s *server, c work.Command) engine.Event {
	if c.Action == work.Watch || c.Action == work.Resume || c.Action == work.Stop {
		w.watch(c.Owner)
	}
	devices, err := s.executor.Do(context.Background(), c)
	switch {
	case errors.Is(err, freeze.ErrCannotMove):
		w.recordFault("resume_refused")
		return engine.ResumeRefused{Owner: c.Owner, Err: err.Error()}
	case err != nil:
		return engine.FailureEvent(c, err.Error())
	}
	switch c.Action {
	case work.Start:
		w.watch(c.Owner)
	case work.Resume: // The process is now on other slices.
		w.runner.attach(w.runner.lookup(local.IDOf(c)), c.SlicesOwner)
	}
	return engine.SuccessEvent(c, devices)
}

// linkOf returns the link that a command travels over.
func (w *world) linkOf(c work.Command) int {
	if c.Action.AppliesToSlices() {
		return driverLink
	}
	return runnerLink
}

// reachable reports whether a call returns. For a lost host, driver calls return an error and runner calls hang.
func (w *world) reachable(c work.Command) bool {
	return !w.partitioned[w.linkOf(c)] && (w.linkOf(c) == driverLink || !w.hostUnavailable(c))
}

func (w *world) hostUnavailable(c work.Command) bool {
	m := w.runner.lookup(local.IDOf(c))
	return w.unavailableHosts[c.Host] || m != nil && w.unavailableHosts[m.host]
}

// maybeFailNext sometimes arranges for the command to fail.
func (w *world) maybeFailNext(c work.Command) {
	if !w.faultsEnabled() || !w.chance(12) {
		return
	}
	switch c.Action {
	case work.CreateSlices: // Fault names call the creation of a GPU slice a "carve".
		if w.chance(50) {
			w.recordFault("carve_half")
			w.driver.FailCreateSlicesHalfway(1)
			return
		}
		w.recordFault("carve_failed")
		w.driver.FailCreateSlices(1, driver.ErrHardware)
	case work.Free:
		w.recordFault("free_half")
		w.driver.FailFreesHalfway(1)
	case work.Resize: // No failure is injected.
	default:
		w.recordFault(Fault(c.Action) + "_failed")
		w.runner.failNext = true
	}
}

// randomUsage returns busy, idle or unknown samples for a random subset of the leases.
func (w *world) randomUsage() engine.Event {
	var u engine.Usage
	interval := 20 * time.Second
	if w.plan.profile.resizableTasks {
		w.now = w.now.Add(pick(w, time.Minute, 10*time.Minute))
		interval = 10 * time.Minute
	}
	for _, l := range w.engine().Leases() {
		if !w.chance(70) {
			continue
		}
		for i := range l.Parts {
			x := engine.UsageSample{
				Owner:   work.Owner{Task: l.Task, Epoch: l.Epoch, Member: i},
				Period:  interval,
				Compute: pick(w, 0, 0, 0, 0.5, 1, -1), // -1 means unknown, here and below.
				MemMiB:  pick[int64](w, -1, 0, 20_000),
			}
			if w.plan.profile.resizableTasks && w.chance(80) {
				// Keep a lease's utilisation steady, to give the engine a reason to resize it.
				x.Compute = []float64{0, 0.2, 0.4, 1}[(int(l.Task)+int(l.Epoch))%4]
				x.MemMiB = 1000
			}
			u.Samples = append(u.Samples, x)
		}
	}
	return u
}
