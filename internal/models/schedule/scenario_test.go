package schedule

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// TestScenarios plays the scripts in testdata. Lines with ">" are the scheduler's commands. Run with
// -rewrite to accept new output, and then read the difference.
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		w := newWorld(Config{Autoscaled: true})
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			w.log = nil
			if err := errors.Join(w.directive(d), w.err); err != nil {
				d.Fatalf(t, "%s\n%s", err, strings.Join(w.log, "\n"))
			}
			return strings.Join(append(w.log, ""), "\n")
		})
	})
}

// options are the KEY=VALUE words and the flags of a line.
type options map[string]string

func parseOptions(words []string) options {
	o := options{}
	for _, word := range words {
		key, value, _ := strings.Cut(word, "=")
		o[key] = value
	}
	return o
}

func (o options) has(key string) bool { _, ok := o[key]; return ok }

func (o options) number(key string, fallback int64) int64 {
	if n, err := strconv.ParseInt(o[key], 10, 64); err == nil {
		return n
	}
	return fallback
}

func (o options) duration(key string, fallback time.Duration) time.Duration {
	if d, err := time.ParseDuration(o[key]); err == nil {
		return d
	}
	return fallback
}

func (w *world) directive(d *datadriven.TestData) error {
	var args []string
	for _, a := range d.CmdArgs {
		args = append(args, a.String())
	}
	o := parseOptions(args)
	id := func(i int) uint64 { n, _ := strconv.ParseUint(args[i], 10, 64); return n }
	switch d.Cmd {
	case "models": // one a line; see parseModel
		var all []truth
		for line := range strings.Lines(d.Input) {
			all = append(all, parseModel(strings.Fields(line)))
		}
		w.setModels(all)
	case "worker": // ID [class=] [host=] [ram=GiB] [pod=] [gpus=] [gpu=GiB] [fake] [asleep=MODEL] [awake=MODEL]
		x := event.WorkerUpdated{ID: event.WorkerID(id(0)), Class: o["class"], Host: o["host"], HostMiB: o.number("ram", 1000) << 10, DeviceMiB: 80 << 10,
			UsableGPUMiB: o.number("gpu", 78) << 10, Devices: int(o.number("gpus", 1)), MemoryLimitKey: o["pod"], MachineMiB: o.number("machine", 0) << 10, Fake: o.has("fake")}
		if m, ok := w.models[o["awake"]]; ok {
			x.Engines = append(x.Engines, event.EngineObserved{EngineName: m.Name, Launch: o["program"], DeviceCount: max(m.Class.Milli/1000, 1), State: phase.Awake, GPUMiB: m.gpuMiB, Abilities: m.Abilities})
		}
		if m, ok := w.models[o["asleep"]]; ok {
			x.Engines = append(x.Engines, event.EngineObserved{EngineName: m.Name, Launch: o["program"], DeviceCount: max(m.Class.Milli/1000, 1), State: phase.Asleep, GPUMiB: m.residueMiB, Abilities: m.Abilities})
		}
		w.addWorker(x)
	case "cordon", "uncordon": // ID
		x := w.s.worker(event.WorkerID(id(0))).WorkerUpdated
		x.Cordoned = d.Cmd == "cordon"
		w.step(x)
	case "leave": // ID in=
		w.step(event.WorkerPreempted{Worker: event.WorkerID(id(0)), Deadline: w.now.Add(o.duration("in", 0))})
	case "gone": // ID
		w.removeWorker(event.WorkerID(id(0)))
	case "blocked", "granted": // [class=]
		w.step(event.ClassBlocked{Class: o["class"], Blocked: d.Cmd == "blocked"})
	case "drain": // ID
		w.step(event.DrainWorker{Worker: event.WorkerID(id(0)), Reason: event.Because(event.Reclaimed, "test")})
	case "reclaim": // ID [in=]
		x := event.ReclaimedWorker{Worker: event.WorkerID(id(0)), Reason: event.Because(event.Reclaimed, "test"), By: w.now.Add(o.duration("in", time.Hour))}
		w.step(event.WorkersReclaimed{Wanted: []event.ReclaimedWorker{x}})
	case "keep": // ID
		w.step(event.WorkersReclaimed{Kept: []event.WorkerID{event.WorkerID(id(0))}})
	case "unload": // MODEL
		w.step(event.UnloadModel{Model: args[0]})
	case "idle":
		w.logf("idle workers: %v", w.s.IdleWorkers(w.now, 10*time.Second))
	case "ask", "load": // MODEL ID... [prompt=] [conversation=] [worker=] [whole] [backlog] [unpausable] [movable] [then=DURATION]
		for i := 1; i < len(args) && id(i) != 0; i++ {
			w.clients[event.RequestID(id(i))] = &client{model: args[0], queued: w.now, patient: d.Cmd == "load" || o.has("whole") || o.has("backlog")}
			w.step(event.RequestArrived{Request: event.RequestID(id(i)), Model: args[0], PromptTokens: int(o.number("prompt", 0)), IsLoadCommand: d.Cmd == "load", NeedsCurrent: d.Cmd == "load",
				Unstreamed: o.has("whole") || o.has("backlog"), Backlog: o.has("backlog"), CannotPause: o.has("unpausable"), Movable: o.has("movable"),
				AffinityKey: uint64(o.number("conversation", 0)), Worker: event.WorkerID(o.number("worker", 0))})
		}
	case "tokens": // ID COUNT [reserve=DURATION]
		r := w.clients[event.RequestID(id(0))]
		r.tokens, r.paced = r.tokens+int(id(1)), o.has("reserve")
		w.step(event.TokensGenerated{Request: event.RequestID(id(0)), Tokens: int(id(1)), Buffered: o.duration("reserve", 0)})
	case "usage": // WORKER MODEL kv=PERCENT [waiting=]
		w.step(event.EngineUsage{Worker: event.WorkerID(id(0)), EngineName: args[1], KVCacheUsage: float64(o.number("kv", 0)) / 100, QueuedInEngine: int(o.number("waiting", 0))})
	case "stalled": // WORKER MODEL
		w.step(event.StartStalled{Worker: event.WorkerID(id(0)), EngineName: strings.ReplaceAll(args[1], "/", "\t"), Stalled: true})
	case "keep-warm":
		w.s.cfg.Autoscaled = false
		for _, p := range w.s.pools {
			p.rentsGPUs = false
		}
	case "no-prewarming":
		w.s.cfg.NoPrewarm = true
	case "over": // ID...
		for i := 0; i < len(args) && id(i) != 0; i++ {
			w.over(event.RequestID(id(i)))
		}
	case "fail": // WORKER MODEL [oom] [kv=GiB] [permanent]
		w.report(event.EngineObserved{Worker: event.WorkerID(id(0)), EngineName: strings.ReplaceAll(args[1], "/", "\t"), State: phase.Cold, Failure: "exit code 1", Permanent: o.has("permanent"), OutOfMemory: o.has("oom"), NeedKVMiB: o.number("kv", 0) << 10})
	case "refuse": // WORKER MODEL, which is being paused
		e := w.workers[event.WorkerID(id(0))].engines[args[1]]
		w.cancel(event.WorkerID(id(0)), args[1])
		e.want, e.CanSleepMidRequest = phase.Awake, false
		w.report(event.EngineObserved{Worker: event.WorkerID(id(0)), EngineName: args[1], State: phase.Awake, SleepRefused: true})
	case "hang": // No change that is under way is ever reported.
		w.pending = nil
	case "reasons": // From here on, transitions are logged.
		w.logsReasons = true
	case "ledger":
		w.logLedgers()
	case "wait":
	default:
		return errors.New("unknown directive " + d.Cmd)
	}
	w.wait(o.duration("then", o.duration("for", 0)))
	return nil
}

func (w *world) logLedgers() {
	for _, l := range w.s.Ledgers() {
		w.logf("worker %d: GPU %d of %d MiB, host %d of %d MiB", l.Worker, l.ReservedMiB, l.CapacityMiB, l.HostReservedMiB, l.HostCapacityMiB)
		for _, e := range l.Engines {
			line := fmt.Sprintf("  %s is %s with %d MiB", e.Model, e.State, e.GPUMiB)
			if e.OffloadMiB > 0 {
				line += fmt.Sprintf("; host cache %d MiB", e.OffloadMiB)
			}
			if e.Switch > 0 {
				line += fmt.Sprintf("; switch %s, displaces %v", e.Switch, slices.Sorted(slices.Values(e.Displaces)))
			}
			w.logf("%s", line)
		}
	}
}

// parseModel reads: NAME [gpu=GiB] [ram=GiB] [loaded=GiB] [start=] [class=] [milli=] [guest=CLASS+...] [family=] [program=]
// [parallel=] [copies=] [min=] [disk[=RELOAD]] [pinned] [sleeps] [pauses] [unknown] [unread] [sized] [offloads] [overflows] [busy=TOKENS] [ttl=] [patience=] [external] [named] [trial] [demand=] [transfer=] [hosts=HOST+...].
// Its size is declared unless it is unknown.
// One that is sized has a KV cache on top of gpu.
func parseModel(words []string) truth {
	o := parseOptions(words[1:])
	m := truth{gpuMiB: o.number("gpu", 30) << 10, residueMiB: 1536, sleeperMiB: o.number("ram", 16) << 10, loadedMiB: o.number("loaded", 0) << 10,
		start: o.duration("start", 10*time.Second), transfer: o.duration("transfer", time.Second),
		Abilities: event.Abilities{CanSleep: o.has("sleeps") || o.has("pauses"), CanSleepMidRequest: o.has("pauses"), CanRestOnDisk: o.has("disk"), CanReloadWeights: o.has("family"), Preempts: o.has("preempts")}}
	m.Model = event.Model{Name: words[0], Class: event.Class{Name: o["class"], Milli: int(o.number("milli", 1000))}, FallbackClasses: strings.Fields(strings.ReplaceAll(o["guest"], "+", " ")), Family: o["family"], Launch: o["program"],
		Parallel: int(o.number("parallel", 0)), MaxReplicas: int(o.number("copies", 0)), MinReplicas: int(o.number("min", 0)), Pinned: o.has("pinned"),
		TTL: o.duration("ttl", 0), QueueTimeout: o.duration("patience", 0), RunByDaemon: o.has("external"), OnePerHost: o.has("named"), OnTrial: o.has("trial"), PastRequests: o.number("demand", 0),
		Memory: cost.Model{CanSleep: m.CanSleep, DeclaredLimitMiB: m.gpuMiB, WeightsMiB: m.sleeperMiB - processMiB},
		Times:  cost.Times{Start: cost.ColdStart, Sleep: m.transfer, Wake: m.transfer, Reload: 5 * time.Second}}
	m.Class.Request.GPUs = max(m.Class.Milli/1000, 1)
	if o.has("hosts") {
		m.Hosts = strings.Split(o["hosts"], "+")
	}
	if o.has("files") {
		m.FilesOn = []string{o["files"]}
	}
	switch {
	case o.has("unknown"):
		m.Memory.DeclaredLimitMiB = 0
	case o.has("fraction"):
		m.Memory.CanSetKVSize, m.Memory.UserGPUMemoryFraction = true, float64(m.gpuMiB)/(80<<10)
	case o.has("unread"):
		m.Memory = cost.Model{CanSleep: m.CanSleep, CanSetKVSize: true}
	case o.has("sized"):
		m.Memory = cost.Model{CanSleep: m.CanSleep, CanSetKVSize: true, WeightsMiB: m.gpuMiB - cost.AsleepOverheadMiB - cost.WorkspaceMiB, KVBytesPerToken: 256 << 10, ContextTokens: 8192,
			CanOffloadKV: o.has("offloads"), FailsWhenKVFull: o.has("overflows"), KVDemandTokens: int(o.number("busy", 0))}
	}
	m.Memory.Python, m.Memory.CanRestOnDisk, m.reload = m.CanSleep, m.CanRestOnDisk, o.duration("disk", 5*time.Second)
	return m
}

// playing returns a world without prewarming that has played a script. Semicolons separate models, and directives.
func playing(t *testing.T, models, script string) *world {
	t.Helper()
	w := newWorld(Config{NoPrewarm: true, Autoscaled: true})
	w.play(t, "models "+strings.ReplaceAll(models, ";", "\n")+";"+script)
	return w
}

// play runs directives that are separated by semicolons, and returns what they logged.
func (w *world) play(t *testing.T, script string) string {
	t.Helper()
	w.log = nil
	for line := range strings.SplitSeq(script, ";") {
		var d datadriven.TestData
		d.Cmd, d.Input, _ = strings.Cut(strings.TrimSpace(line), " ")
		for word := range strings.FieldsSeq(d.Input) {
			d.CmdArgs = append(d.CmdArgs, datadriven.CmdArg{Key: word})
		}
		if err := errors.Join(w.directive(&d), w.err); err != nil {
			t.Fatalf("%s: %v\n%s", line, err, strings.Join(w.log, "\n"))
		}
	}
	return strings.Join(w.log, "\n")
}
