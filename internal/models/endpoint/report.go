package endpoint

import (
	"cmp"
	"crypto/rand"
	"maps"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// applyReport turns a worker's report into events for the scheduler.
//
// A worker is a task that holds GPUs and runs inference engines on them. An engine is awake (weights on the GPU),
// asleep (weights in host memory) or cold (no process).
//
// A report is the worker's whole observed state, and l.slots holds the desired state of each engine. The first report
// also registers the worker, with any engines that it kept running while no server was connected.
func (l *workerLink) applyReport(r protocol.Report) {
	if !l.isCurrent() { // The worker has been removed or restarted since.
		return
	}
	if r.ProtocolVersion < protocol.OldestVersion {
		l.stopUnsupported(r.ProtocolVersion)
		return
	}
	before := l.report
	first := !l.registered
	l.report = r
	l.registered = true
	l.noteLoads(before)
	if l.e.OnReport != nil {
		l.e.OnReport(l.Task, r.Engines)
	}

	var existing []event.EngineObserved
	if first {
		existing = l.adoptWorker()
	}

	l.noteNewInstances(r) // This comes before any event, which may dispatch requests.
	if c := l.measureCapacity(); first || c != l.capacity || !slices.Equal(r.DeviceMiB, before.DeviceMiB) {
		l.capacity = c
		l.e.step(l.describe(existing))
	}
	if first {
		l.sendDesiredState() // The models may have changed while no server was connected.
	}

	// This comes first, since it is the reason for any engine that the same report shows as stopped.
	if !r.ExitDeadline.IsZero() && !r.ExitDeadline.Equal(before.ExitDeadline) {
		l.e.step(event.WorkerPreempted{Worker: l.workerID(), Deadline: l.e.now().Add(time.Until(r.ExitDeadline))})
	}
	for _, name := range slices.Sorted(maps.Keys(l.slots)) {
		if s := l.slots[name]; s != nil { // An earlier event may have handed it to another model.
			l.forwardEngineState(s)
		}
	}
	l.finishInherited(r)
	for _, s := range r.Engines {
		l.forwardChecks(s, statusOf(before, s.ReplicaName))
	}

	// A ticket is a client's request. Those dispatched to this worker can proceed if their engine is now ready.
	for _, t := range l.e.tickets { // map order is irrelevant: the iterations are independent
		if t.worker == l {
			t.deliver()
		}
	}
}

// adoptWorker takes over the requests and engines that a worker has at its first report, and returns those engines.
func (l *workerLink) adoptWorker() []event.EngineObserved {
	l.markFound()
	l.inheritRequests()
	existing := l.adoptEngines()
	if existing != nil {
		delete(l.e.cachedMachineMiB, l.Host) // The cached capacity omits these engines' memory.
	}
	if l.isLeftover() && l.hasGuest() { // The scheduler must know that before it sees the engines.
		l.e.step(l.e.describeModels())
	}
	return existing
}

// noteNewInstances gives a new identity and transport to each engine that is reported for the first time, or on a new port.
func (l *workerLink) noteNewInstances(r protocol.Report) {
	for _, status := range r.Engines {
		if s := l.slots[status.ReplicaName]; s != nil && (s.port != status.Port || s.transport == nil) {
			s.port = status.Port
			s.instance = rand.Text()
			s.transport = &stallTransport{next: l.conn.HTTP}
		}
	}
}

// forwardChecks passes on what has changed in an engine's probe, its pause check and the progress of its start.
func (l *workerLink) forwardChecks(s, before protocol.Status) {
	l.forwardProbe(s, before.Probed)
	if s.PauseCheck != before.PauseCheck { // The scheduler may have heard of no change.
		l.publishLearnedMemory(event.EngineObserved{EngineName: s.ReplicaName})
	}
	if s.Stalled != before.Stalled {
		l.e.step(event.StartStalled{Worker: l.workerID(), EngineName: s.ReplicaName, Stalled: s.Stalled})
	}
}

// applyUsage forwards an engine's load to the scheduler, unless the engine is being put to sleep or stopped.
func (l *workerLink) applyUsage(u protocol.Usage) {
	if s := l.slots[u.Engine]; s != nil && s.State == phase.Awake && l.isCurrent() {
		s.usage = u
		l.e.step(event.EngineUsage{Worker: l.workerID(), EngineName: u.Engine, KVCacheUsage: u.KV, QueuedInEngine: u.Waiting})
	}
}

// describe returns the worker's classes and capacity.
func (l *workerLink) describe(existing []event.EngineObserved) event.WorkerUpdated {
	also := l.classify()
	c := l.capacity
	w := event.WorkerUpdated{
		ID:             l.workerID(),
		Class:          l.Class,
		AlsoClasses:    also,
		Cordoned:       l.Cordoned || l.NodeLost,
		Obsolete:       l.NodeLost && !l.Cordoned,
		Outdated:       l.isOutdated(),
		Host:           l.Host,
		MemoryLimitKey: l.memoryLimitKey(),
		HostMiB:        c.hostMiB,
		MachineMiB:     cmp.Or(l.e.HostMiBOverride, l.e.cachedMachineMiB[l.Host], c.machineMiB), // A neighbour may have measured since.
		Devices:        len(l.Devices),
		DeviceMiB:      c.deviceMiB,
		UsableGPUMiB:   c.gpuMiB,
		UsableByDevice: l.usableByDevice(),
		Indexes:        l.indexes(),
		BesideOthers:   otherPrograms(l.GPUs) != "",
		BesideJobs:     l.IsShare && !l.report.FakeGPUs,
		Fake:           l.report.FakeGPUs,
		Engines:        existing,
	}
	if existing != nil {
		w.Inherited = l.inherited
	}
	return w
}

// adoptEngines takes what a worker already runs as its desired state.
func (l *workerLink) adoptEngines() (all []event.EngineObserved) {
	for _, status := range l.report.Engines {
		if status.Phase() == phase.Stopped {
			continue
		}
		s := l.newSlot(status.ReplicaName)
		l.keepRevision(s, status.Launch)
		s.State = cmp.Or(status.ChangingTo, status.State)
		s.KVMiB = status.KVMiB
		s.ToDisk = status.OnDisk
		s.observed = l.engineEvent(status)
		s.Placement = status.Placement
		s.OffloadMiB = status.OffloadMiB
		// A process that has reloaded other weights still requires the API key of the model that it started with.
		if origin := l.e.models[status.StartedAs]; origin != nil {
			s.APIKey = origin.Launching.APIKey
		}
		all = append(all, s.observed)
		all[len(all)-1].Launch = s.Launch
	}
	return all
}

// forwardEngineState tells the scheduler an engine's state, once the worker has acted on the last command for it.
//
// It compares three states: s.State is desired, status and ev are what the worker reports now, and s.observed is what
// the scheduler was last told. s.StateRevision is the revision in which s.State was sent, or 0 if it is unsent.
func (l *workerLink) forwardEngineState(s *engineSlot) {
	status := statusOf(l.report, s.ReplicaName)
	if status.Port != 0 && status.StateRevision >= s.StateRevision && s.StateRevision != 0 {
		// ReloadFrom asks the worker to load this model's weights into another engine's process. The engine now has its
		// process, and a later restart must not ask for that again.
		s.ReloadFrom = ""
	}
	acknowledged := s.StateRevision != 0 && l.report.Revision >= s.StateRevision
	// A failure is stale if it predates the current request to wake the engine.
	staleFailure := status.Failure != "" && status.StateRevision < s.StateRevision && s.State == phase.Awake
	ev := l.engineEvent(status)
	alreadyReported := ev == s.observed && ev.State != phase.Cold
	if !acknowledged || staleFailure || status.ChangingTo != "" || alreadyReported {
		return
	}
	stillCold := ev.State == phase.Cold && cmp.Or(s.observed.State, phase.Cold) == phase.Cold
	if stillCold && ev.Failure == "" && s.State == phase.Awake {
		return // Its start has not begun.
	}

	s.observed = ev
	model := event.ModelOf(s.ReplicaName)
	switch {
	case ev.Failure != "" && s.State != phase.Cold:
		l.e.failureByModel[model] = ev.Failure
	case ev.SwitchFailure != "" && ev.State == phase.Cold:
		l.e.failureByModel[model] = ev.SwitchFailure
	case ev.State == phase.Awake:
		delete(l.e.failureByModel, model)
		// If the size of the weights was unknown, the engine has downloaded them by now.
		if m := l.e.models[model]; m != nil && m.Scheduling.Memory.CanSetKVSize && m.Scheduling.Memory.WeightsMiB == 0 && l.e.OnDownloaded != nil {
			l.e.OnDownloaded(m.Name)
		}
	}

	// Drop the slot of an engine that has failed, or that has stopped and is not meant to be awake.
	if ev.State == phase.Cold && (ev.Failure != "" || s.State != phase.Awake) {
		delete(l.slots, s.ReplicaName)
		l.e.dirty[l] = true
	}
	l.e.step(ev)
	l.publishLearnedMemory(ev)
	if ev.State == phase.Cold {
		l.e.requeue(l, s.ReplicaName)
	}
}

// engineEvent converts a reported status to a scheduler event.
func (l *workerLink) engineEvent(s protocol.Status) event.EngineObserved {
	ev := event.EngineObserved{
		Worker:      l.workerID(),
		EngineName:  s.ReplicaName,
		State:       s.State,
		ChangingTo:  s.ChangingTo,
		Took:        s.Took,
		Suspended:   s.StartSuspended,
		Unproven:    !s.Probed.Answered,
		FirstDevice: s.FirstDevice,
		DeviceCount: s.DeviceCount,
		OffloadMiB:  s.OffloadMiB,
		SizedItself: s.SizedItself,
		OnDisk:      s.OnDisk,
		Abilities: event.Abilities{
			CanSleep:             s.CanSleep,
			CanSleepMidRequest:   s.CanSleepMidRequest,
			CanReloadWeights:     s.CanReloadWeights,
			CanRestOnDisk:        s.CanRestOnDisk,
			Preempts:             s.Preempts,
			RoundsUpPinnedMemory: s.RoundsUpPinnedMemory,
		},
		GPUMiB:      s.GPUMiB,
		HostMiB:     s.HostMiB,
		KVMiB:       s.KVMiB,
		Failure:     s.Failure,
		Permanent:   s.FailureIsPermanent,
		OutOfMemory: s.OutOfMemory,
		NeedKVMiB:   s.NeedKVMiB,
		FitTokens:   s.FitTokens,

		SwitchFailure: s.SwitchFailure,
		SleepRefused:  s.SleepRefused,

		SuspectHostCache: s.PauseCheck.Failed() && s.OffloadMiB > 0,
	}
	if others := otherPrograms(l.gpusOf(s)); s.OutOfMemory && others != "" {
		ev.Failure += "; " + others
	}
	l.addSplit(&ev, s)
	return ev
}

// statusOf returns the status of an engine. One that is not reported is cold.
func statusOf(r protocol.Report, replicaName string) protocol.Status {
	for _, s := range r.Engines {
		if s.ReplicaName == replicaName {
			return s
		}
	}
	return protocol.Status{ReplicaName: replicaName, State: phase.Cold}
}

// capacity is the memory that the scheduler may allocate to a worker's engines.
type capacity struct {
	deviceMiB  int64 // total memory of each GPU
	gpuMiB     int64 // the part of it that engines may use; 0 means unknown
	hostMiB    int64 // host memory within the worker's limit
	machineMiB int64 // host memory for all workers of the machine
}

func (l *workerLink) measureCapacity() capacity {
	r := l.report
	c := capacity{deviceMiB: cmp.Or(l.DeviceMiB, r.GPUMiB)}
	c.hostMiB, c.machineMiB = l.measureHostMemory()
	switch {
	case r.FakeGPUs && l.DeviceMiB == 0: // It has no GPU, so any number of its engines can be awake.
		c.gpuMiB = 1000 * cost.NoGPUMiB
	case r.FakeGPUs:
		c.gpuMiB = cost.Usable(l.SliceMiB)
	case r.GPUMiB > 0 && l.IsShare:
		c.gpuMiB = cost.UsableOfShare(l.SliceMiB, r.GPUMiB)
	case r.GPUMiB > 0: // Cap it at the worker's slice: on a shared GPU, the report includes other tasks' free memory.
		c.gpuMiB = cost.Usable(min(r.GPUMiB, cmp.Or(l.SliceMiB, r.GPUMiB)))
	}
	return c
}
