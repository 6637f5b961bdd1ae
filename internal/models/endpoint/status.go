package endpoint

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// Statuses returns the state of each model, and how often engines were started or woken. It fills in only
// each model's runtime status: its state and reason, replicas, cache metrics and request counts.
//
// A model is awake (on a GPU), asleep (its engine has released GPU memory) or cold (it has no engine).
func (e *Endpoint) Statuses() (all map[string]apitype.Model, switches uint64) {
	return e.StatusesOf(func(string) bool { return true })
}

// StatusesOf is Statuses for the models whose names are wanted. Of the others it has only the requests.
func (e *Endpoint) StatusesOf(isWanted func(name string) bool) (all map[string]apitype.Model, switches uint64) {
	all = map[string]apitype.Model{}
	e.runInLoopAndWait(func() {
		switches = e.switches
		// Count the requests. Each has a ticket, and counts as running once it has been given an engine.
		for t := range e.allTickets {
			s := all[t.Model.Name]
			s.State = string(phase.Cold)
			if t.engineDelivered {
				s.Running++
			} else {
				s.Waiting++
			}
			all[t.Model.Name] = s
		}
		workers := e.indexWorkers()
		catalogue := e.Catalogue()
		for _, m := range catalogue.All {
			switch s := all[m.Name]; {
			case m.IsSelector() || !isWanted(m.Name):
			case m.IsRemote():
				s.State, s.Reason = string(phase.Awake), catalogue.Remote(m.Name).Failure()
				s.Failing = s.Reason != ""
				all[m.Name] = s
			default:
				all[m.Name] = e.withState(m, workers.of(m), s)
			}
		}
	})
	return all, switches
}

// workerIndex lists, by model, the workers that know of one of its engines. Without it, describing all models would hold up
// every request for a time in proportion to models times engines.
type workerIndex map[string][]*workerLink

func (e *Endpoint) indexWorkers() workerIndex {
	index := workerIndex{}
	for _, l := range e.workers { // map order is irrelevant: the lists are sets
		add := func(engineName string) {
			if model := event.ModelOf(engineName); !slices.Contains(index[model], l) {
				index[model] = append(index[model], l)
			}
		}
		for i := range l.report.Engines {
			add(l.report.Engines[i].ReplicaName)
		}
		for _, s := range l.slots { // map order is irrelevant: the lists are sets
			add(s.usage.Engine)
		}
		for _, x := range l.inherited {
			add(x.EngineName)
		}
	}
	return index
}

// of returns the workers of a model, in no order. An adapter has those of its base, and may have some from before it
// became an adapter.
func (index workerIndex) of(m *resolve.Model) []*workerLink {
	workers := slices.Clip(index[m.EngineName()])
	for _, l := range index[m.Name] {
		if !slices.Contains(workers, l) {
			workers = append(workers, l)
		}
	}
	return workers
}

// withState completes the status of a model whose requests have been counted.
//
// The API calls replicas Copies. A replica's Changes is the state that it is changing to, and Why is its failure.
func (e *Endpoint) withState(m *resolve.Model, workers []*workerLink, s apitype.Model) apitype.Model {
	const cold, asleep, awake = string(phase.Cold), string(phase.Asleep), string(phase.Awake)
	s.State = cold
	s.Copies = e.replicas(m, workers)
	s.Running += countInherited(m.Name, workers)
	s.Loading = e.loading[m.Name]
	s.Unloading = e.Scheduler.Retiring(m.Name)
	s.Cache = cacheOf(m.Name, workers)
	s.PauseCheck = worstPauseCheck(m, workers).Result
	if pending, failure := e.Scheduler.Rollout(m.Name); pending && e.Scheduler.OnlyEvacuates(m.Name) {
		s.Reason = strings.TrimSuffix("moving off a cordoned GPU: "+cmp.Or(failure, e.Scheduler.RolloutWaits(m.Name)), ": ")
	} else if pending && !e.Scheduler.OnlyResizes(m.Name) {
		s.Revision = &apitype.ModelRevision{State: "rolling_out", Failure: failure, Waits: e.Scheduler.RolloutWaits(m.Name)}
	}

	class := m.Scheduling.Class.Name
	starting := false
	for _, c := range s.Copies {
		// The model has the state of its most ready replica: awake, else asleep, else cold.
		if c.State == awake || c.State == asleep && s.State == cold {
			s.State = c.State
		}
		s.Reason = cmp.Or(c.Why, s.Reason)
		starting = starting || c.Changes == awake
	}
	s.Reason = cmp.Or(s.Reason, whyStartHangs(m, workers), e.whyUnreachable(m, s.State != awake && !starting && (s.Waiting > 0 || s.Copies == nil)))
	if s.State == awake {
		s.Reason = cmp.Or(s.Reason, whyOnCPU(m, workers))
		return s
	}

	// Report a failure if there is one: of a replica, of the workers of the model's class, of the model, or of its base
	// model. Otherwise explain why requests are waiting, if any are.
	failure := cmp.Or(e.control.Shortage(class).Fault, e.failureByModel[m.Name], e.failureByModel[m.Base])
	s.Failing = failure != "" || slices.ContainsFunc(s.Copies, func(c apitype.ModelCopy) bool { return c.Why != "" })
	s.Reason = cmp.Or(s.Reason, failure)
	s.Reason = cmp.Or(e.whyShutOut(m, ""), s.Reason)
	if jobs := e.Scheduler.JobsInTheWay(m.EngineName()); jobs.Blocked {
		s.JobsInTheWay = "it has no GPU, because " + jobs.String()
		s.Reason = strings.TrimSuffix(s.JobsInTheWay+"; "+s.Reason, "; ")
	}
	if s.Reason == "" {
		s.Stage = e.stageOf(m, workers, s.Waiting > 0)
	}
	switch {
	case s.Reason != "" || s.Waiting == 0: // There is a failure to report, or no wait to explain.
	case e.Scheduler.BusyPinReason(m.EngineName()) != "":
		s.Reason = e.Scheduler.BusyPinReason(m.EngineName())
	case starting:
		s.Reason = whyNotAwakeYet(m, workers)
	case e.hasWorker(class):
		s.Reason = e.withOtherPrograms("waiting for GPU memory", class)
	default:
		s.Reason = e.control.Shortage(class).Reason.Msg
	}
	return s
}

// whyStartHangs names the path that a start of the model waits for, or returns "".
func whyStartHangs(m *resolve.Model, workers []*workerLink) (why string) {
	for _, worker := range workers {
		for _, replica := range worker.report.Engines {
			if replica.WaitsFor != "" && event.ModelOf(replica.ReplicaName) == m.EngineName() {
				why = max(why, engine.DescribeWait(replica.WaitsFor))
			}
		}
	}
	return why
}

// stageOf returns the Stage of a model that is not awake and has no failure. An adapter has that of its base model's engines.
func (e *Endpoint) stageOf(m *resolve.Model, workers []*workerLink, isAwaited bool) string {
	switch stage := engineStage(m, workers); {
	case stage != "" || !isAwaited:
		return stage
	case e.hasWorker(m.Scheduling.Class.Name):
		return apitype.StageMakingRoom
	}
	return apitype.StageNeedsGPUs
}

// engineStage says how a model's engine is on its way to being awake, or returns "". Of several, it names the quickest.
func engineStage(m *resolve.Model, workers []*workerLink) (stage string) {
	for _, worker := range workers {
		for _, replica := range worker.report.Engines {
			switch p := replica.Phase(); {
			case event.ModelOf(replica.ReplicaName) != m.EngineName():
			case p == phase.Waking && !replica.OnDisk:
				return apitype.StageWaking
			case p == phase.Waking:
				stage = apitype.StageReloading
			case p == phase.Starting || replica.StartSuspended:
				stage = cmp.Or(stage, apitype.StageStarting)
			}
		}
	}
	return stage
}

// whyNotAwakeYet says what a model waits for while an engine is on its way to being awake.
func whyNotAwakeYet(m *resolve.Model, workers []*workerLink) string {
	switch engineStage(m, workers) {
	case apitype.StageWaking:
		return "waiting for its engine to wake"
	case apitype.StageReloading:
		return "waiting for its engine to reload its weights from disk"
	}
	return "waiting for its engine to listen on $PORT and pass its health check"
}

// replicas lists a model's engines by task. For an adapter, they are the engines that have it loaded.
func (e *Endpoint) replicas(m *resolve.Model, workers []*workerLink) (all []apitype.ModelCopy) {
	for _, worker := range workers {
		for _, replica := range worker.report.Engines {
			if event.ModelOf(replica.ReplicaName) != m.EngineName() {
				continue
			}
			if replica.StartSuspended { // It was paused partway through its start, so show it as still starting.
				replica.State, replica.ChangingTo = phase.Cold, phase.Awake
			}
			liveOrFailed := replica.Phase() != phase.Stopped || replica.Failure != ""
			if liveOrFailed && (m.Base == "" || hasAdapter(replica, m.AsAdapter())) {
				spent, expected := e.Scheduler.StartProgress(e.now(), worker.workerID(), replica.ReplicaName)
				all = append(all, apitype.ModelCopy{
					Task:      worker.ID.Task,
					Host:      worker.Host,
					State:     string(replica.State),
					Changes:   string(replica.ChangingTo),
					Why:       replica.Failure,
					Version:   replica.Version,
					Resident:  e.Scheduler.IsResident(worker.workerID(), replica.ReplicaName),
					StartingS: spent.Seconds(),
					StartS:    expected.Seconds(),
				})
			}
		}
	}
	slices.SortStableFunc(all, func(a, b apitype.ModelCopy) int { return cmp.Compare(a.Task, b.Task) })
	return all
}

// DescribeSleep returns a sentence for each kind of sleep that a model's running engines use, for the check of its
// pause, and for each fallback: of its loader, its attention backend or its parser.
func (e *Endpoint) DescribeSleep(model string) (sentences []string) {
	e.runInLoopAndWait(func() {
		if m := e.models[model]; m != nil {
			if m.ParserNote != "" {
				sentences = append(sentences, m.ParserNote)
			}
			if sentence := describePause(worstPauseCheck(m, e.indexWorkers().of(m))); sentence != "" {
				sentences = append(sentences, sentence)
			}
		}
		for _, l := range e.workers { // map order is irrelevant: sorted below
			for _, s := range l.report.Engines {
				if event.ModelOf(s.ReplicaName) != model {
					continue
				}
				kernels := engine.Kernels{Backend: s.Backend, SamplerOnly: s.SamplerOnly}
				if m := e.models[model]; m != nil && kernels.AreReplaced() {
					kind, _ := engine.Find(m.Engine) // It has started.
					sentences = append(sentences, "It uses "+kernels.Setting()+", because its engine lacks a usable nvcc or precompiled kernels. "+
						"For the faster kernels, "+kind.KernelAdvice()+". Then restart the model. "+
						"If its log reports a failed download, a restart may be enough.")
				}
				if s.LoaderFailure != "" {
					sentences = append(sentences, "It uses the default loader, because its --load-format failed: "+s.LoaderFailure+".")
				}
				switch {
				case s.CopiesOnce:
					sentences = append(sentences, "It uses the copy-once sleep: after the first, a sleep copies only what has changed.")
				case s.StockSleep != "":
					sentences = append(sentences, "It uses the stock sleep, which copies all its weights, because "+s.StockSleep+".")
				}
			}
		}
	})
	slices.Sort(sentences)
	return slices.Compact(sentences)
}

// cacheOf aggregates the KV cache metrics that a model's engines last reported, or returns nil if there are none.
func cacheOf(model string, workers []*workerLink) (c *apitype.ModelCache) {
	var kv, hits, queries float64
	for _, l := range workers {
		for _, s := range l.slots { // map order is irrelevant: sums
			if event.ModelOf(s.usage.Engine) == model {
				kv = max(kv, s.usage.KV)
				hits += float64(s.usage.Hits)
				queries += float64(s.usage.Queries)
				c = &apitype.ModelCache{KVUse: kv, PrefixHits: min(hits/max(queries, 1), 1)}
			}
		}
	}
	return c
}

// addTimes adds the times of the ways in which an engine can sleep.
func addTimes(x *apitype.ModelEngine, m *resolve.Model, can event.Abilities, times cost.Times) {
	if assumed := m.Scheduling.Memory.ExpectedTimes(); can.CanSleep {
		x.AssumedSwitchS = (assumed.Sleep + assumed.Wake).Seconds()
	}
	if can.CanRestOnDisk {
		x.ReloadS, x.WeightsMiB = times.Reload.Seconds(), m.Scheduling.Memory.WeightsMiB
	}
}

func hasAdapter(s protocol.Status, a engine.Adapter) bool {
	return slices.ContainsFunc(s.Adapters, func(x engine.LoadedAdapter) bool { return x.Adapter == a && x.Failure == "" })
}

// Ledgers returns each worker's memory capacity, and how much of it the scheduler has reserved for engines. The API
// calls that memory booked.
func (e *Endpoint) Ledgers() (all []apitype.ModelGPU) {
	e.runInLoopAndWait(func() {
		for _, l := range e.Scheduler.Ledgers() {
			w := e.workers[l.Worker]
			g := apitype.ModelGPU{
				Task:            w.ID.Task,
				Host:            w.Host,
				Devices:         append([]string{}, w.Devices...),
				CapacityMiB:     l.CapacityMiB,
				BookedMiB:       l.ReservedMiB,
				HostCapacityMiB: l.HostCapacityMiB,
				HostBookedMiB:   l.HostReservedMiB,
				DeviceBookedMiB: l.DeviceReservedMiB,
				Engines:         []apitype.ModelEngine{},
			}
			for _, entry := range l.Engines {
				x := apitype.ModelEngine{
					Model:      entry.Model,
					State:      string(entry.State),
					GPUMiB:     entry.GPUMiB,
					HostMiB:    entry.HostMiB,
					SwitchS:    entry.Switch.Seconds(),
					Displaces:  entry.Displaces,
					AwakeMiB:   entry.AwakeMiB,
					AsleepMiB:  entry.AsleepMiB,
					KVTokens:   entry.KVTokens,
					SleepS:     entry.Times.Sleep.Seconds(),
					WakeS:      entry.Times.Wake.Seconds(),
					Pauses:     entry.CanSleepMidRequest,
					Device:     entry.FirstDevice,
					Devices:    entry.DeviceCount,
					OffloadMiB: entry.OffloadMiB,
					StartS:     entry.Times.Start.Seconds(),
					OnDisk:     entry.OnDisk,
				}
				if m := e.models[entry.Model]; m != nil {
					addTimes(&x, m, entry.Abilities, entry.Times)
				}
				// An engine that should be cold and is still listed is stopping.
				if entry.Desired != entry.State || entry.Desired == phase.Cold {
					x.Changes = string(entry.Desired)
				}
				g.Engines = append(g.Engines, x)
			}
			w.addDeviceSizes(&g)
			all = append(all, g)
		}
	})
	return all
}
