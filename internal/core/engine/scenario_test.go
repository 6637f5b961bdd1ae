package engine

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// TestScenarios runs the scripts in testdata/scenarios. Use -rewrite to update their expected output, and review
// the diff.
//
// Each directive is one event. Its output is the reply ("= task 1" or "! code: message"), the facts ("+") and the
// commands (">"). All invariants are checked after each event, and replay and restore at the end of a file. The
// methods of scenario implement the directives.
func TestScenarios(t *testing.T) {
	files, err := filepath.Glob("../../../testdata/scenarios/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scenarios: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			s := newStory(Config{Models: testModels})
			datadriven.RunTest(t, file, s.directive)
			if err := s.ledger.CheckRecovery(s.e); err != nil {
				t.Error(err)
			}
		})
	}
}

// scenario is the engine of one script, and its unanswered commands.
type scenario struct {
	e      *Engine
	ledger *HistoryChecker
	cfg    Config
	now    work.Time
	hosts  []gpu.HostInfo
	away   map[string]bool
	mute   map[string]bool // hosts that do not answer
	broken map[string]string
	wants  map[string]Verdict
	faults []Fault
	due    []work.Command
}

func newStory(cfg Config) *scenario {
	return &scenario{e: New(cfg), ledger: NewHistoryChecker(cfg), cfg: cfg, now: work.TimeOf(time.Date(2026, 12, 1, 8, 0, 0, 0, time.UTC)),
		away: map[string]bool{}, mute: map[string]bool{}, broken: map[string]string{}, wants: map[string]Verdict{}}
}

func (s *scenario) directive(t *testing.T, d *datadriven.TestData) string {
	switch d.Cmd {
	case "config": // alloc-timeout= alloc-retries= keep-ended= grace=; starts over
		cfg := s.cfg
		duration(t, d, "alloc-timeout", &cfg.AllocTimeout)
		d.MaybeScanArgs(t, "alloc-retries", &cfg.AllocRetries)
		d.MaybeScanArgs(t, "keep-ended", &cfg.KeepEnded)
		duration(t, d, "grace", &cfg.Grace)
		*s = *newStory(cfg)
		return ""
	case "explain", "starts", "health", "enforced", "tasks", "gpus", "lease", "tenants", "line", "kept":
		return s.view(t, d)
	case "restore": // goes on with an engine made from a snapshot
		b, err := s.e.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		if s.e, err = Restore(s.cfg, b); err != nil {
			t.Fatal(err)
		}
		return "ok\n"
	case "rerun": // TASK [array]
		ev, err := s.e.PlanRerun(s.e.Task(work.TaskID(number(t, d, 0))), d.HasArg("array"))
		if err != nil {
			return "! " + err.Error() + "\n"
		}
		return s.step(t, ev)
	case "borrowed": // TASK
		return cmp.Or(s.e.DescribeBorrowing(s.e.Task(work.TaskID(number(t, d, 0)))), "no") + "\n"
	case "repeat": // N; lines: directives, all of them N times over; shows the last round
		return s.repeat(t, d)
	case "obey": // answers every command well until none is left: carved, freed, started, stopped
		return s.obey(t)
	case "tick": // DURATION: time passes, nothing else happens
		var err error
		pass, err := time.ParseDuration(d.CmdArgs[0].Key)
		if err != nil {
			t.Fatal(err)
		}
		s.now = s.now.Add(pass)
		return s.step(t, Tick{})
	}
	ev := s.event(t, d)
	if ev == nil {
		t.Fatalf("directive %q is not known", d.Cmd)
	}
	return s.step(t, ev)
}

func (s *scenario) step(t *testing.T, ev Event) string {
	t.Helper()
	out := s.e.Step(s.now, ev)
	var b strings.Builder
	if _, books := ev.(Book); out.Task != 0 && books {
		fmt.Fprintf(&b, "= booking %d\n", out.Task)
	} else if out.Task != 0 {
		fmt.Fprintf(&b, "= task %d\n", out.Task)
	}
	for _, r := range out.Refused {
		fmt.Fprintf(&b, "! lease %d: %s\n", r.Task, r.Err)
	}
	if out.Err != nil {
		if e := (*work.Error)(nil); errors.As(out.Err, &e) {
			fmt.Fprintf(&b, "! %s: ", e.Code)
		}
		fmt.Fprintln(&b, out.Err)
	}
	for _, f := range out.Facts {
		fmt.Fprintf(&b, "+ %s\n", s.fact(f))
	}
	for _, c := range out.Commands {
		fmt.Fprintf(&b, "> %s\n", commandLine(c))
	}
	s.due = append(s.due, out.Commands...)
	if err := s.ledger.Add(s.e, out.Facts); err != nil {
		t.Error(err)
	}
	if err := s.e.Check(); err != nil {
		t.Error(err)
	}
	return b.String()
}

// event reads the directives that are events.
func (s *scenario) event(t *testing.T, d *datadriven.TestData) Event {
	switch d.Cmd {
	case "pools": // lines: NAME [hosts=PATTERN,…] [mode=static] [ttl=1h], and what poolRule knows
		return SetPools{s.pools(t, d)}
	case "tenant": // NAME [limit=GPUS] [guarantee=GPUS] [max-waiting=] [max-running=] [weight=] [remove]
		if d.HasArg("remove") {
			return RemoveTenant{d.CmdArgs[0].Key}
		}
		return SetTenant{readTenant(t, d)}
	case "configure-tenants": // lines: as for tenant; "any" is the defaults
		var ev ConfigureTenants
		for line := range strings.Lines(d.Input) {
			_, args, err := datadriven.ParseLine("tenant " + line)
			if err != nil {
				t.Fatal(err)
			}
			x := readTenant(t, &datadriven.TestData{CmdArgs: args})
			if x.Name == "any" {
				x.Name = work.TenantDefaultsName
			}
			ev.Tenants = append(ev.Tenants, x)
		}
		return ev
	case "cordon", "drain", "uncordon": // GPU [WORD…]
		do := map[string]gpu.Verdict{"cordon": gpu.VerdictCordon, "drain": gpu.VerdictDrain}[d.Cmd]
		return SetGPUVerdict{GPU: number(t, d, 0), Action: do, Reason: strings.Join(words(d)[1:], " "), By: "ann"}
	case "remove-host": // NAME
		return RemoveHost{Host: d.CmdArgs[0].Key, By: "ann"}
	case "hosts", "refit", "host-lost", "host-away", "part-of-it", "host-back", "gpu-broken", "gpu-repaired", "verdict", "fault", "sharing", "observe":
		return s.inventory(t, d)
	case "submit":
		return Submit{s.spec(t, d)}
	case "hold", "release-hold": // TASK
		return Hold{Task: work.TaskID(number(t, d, 0)), On: d.Cmd == "hold", By: "ann"}
	case "webhook-done": // TASK [WORD…] of an error
		return WebhookDone{Task: work.TaskID(number(t, d, 0)), Err: strings.Join(words(d)[1:], " ")}
	case "checkpoint": // TASK
		return Checkpoint{Task: work.TaskID(number(t, d, 0))}
	case "finish": // TASK
		return DeclareFinished{Task: work.TaskID(number(t, d, 0))}
	case "preempt": // TASK
		return Requeue{Task: work.TaskID(number(t, d, 0)), By: "ann"}
	case "cancel": // TASK
		return Cancel{Task: work.TaskID(number(t, d, 0)), By: "ann"}
	case "renew", "renew-all", "release": // TASK [epoch=] [load=]
		id := work.TaskID(number(t, d, 0))
		epoch := s.epoch(t, d, id)
		var load *float64
		if d.HasArg("load") {
			load = new(float64)
			decimal(t, d, "load", load)
		}
		switch d.Cmd {
		case "renew":
			return Renew{Task: id, Epoch: epoch, Load: load}
		case "renew-all":
			return RenewAll{[]Renew{{Task: id, Epoch: epoch}}}
		}
		return Release{Task: id, Epoch: epoch}
	case "wake", "park": // TASK
		if d.Cmd == "park" {
			return Park{Task: work.TaskID(number(t, d, 0)), By: "ann"}
		}
		return Wake{Task: work.TaskID(number(t, d, 0)), By: "ann"}
	case "resize": // TASK THOUSANDTHS
		return Resize{Task: work.TaskID(number(t, d, 0)), Milli: number(t, d, 1), By: "ann"}
	case "attend": // TASK [off]
		return SetTerminalAttached{Task: work.TaskID(number(t, d, 0)), Attached: !d.HasArg("off")}
	case "change": // TASK [priority=] [max-runtime=] [ttl=] [hosts=] [begin=FROM-NOW] [operator]
		ev := ChangeSpec{Task: work.TaskID(number(t, d, 0)), By: "ann", Operator: d.HasArg("operator")}
		if a, is := d.Arg("hosts"); is { // of one GPU
			ev.Request = &work.Request{GPUs: 1, Hosts: a.Vals}
		}
		if d.HasArg("priority") {
			ev.Priority = new(work.Priority)
			var x string
			d.ScanArgs(t, "priority", &x)
			*ev.Priority, _ = work.ParsePriority(x)
		}
		if d.HasArg("max-runtime") {
			ev.MaxRuntime = new(time.Duration)
			duration(t, d, "max-runtime", ev.MaxRuntime)
		}
		if d.HasArg("begin") {
			var in time.Duration
			duration(t, d, "begin", &in)
			ev.Begin = new(s.now.Add(in))
		}
		if d.HasArg("ttl") {
			ev.TTL = new(time.Duration)
			duration(t, d, "ttl", ev.TTL)
		}
		return ev
	case "book": // TENANT GPUS [in=] for=
		var in, lasts time.Duration
		duration(t, d, "in", &in)
		duration(t, d, "for", &lasts)
		return Book{Tenant: d.CmdArgs[0].Key, Pool: s.e.pools.All[0].Name, GPUs: number(t, d, 1), From: s.now.Add(in), Duration: lasts, By: "ann", Operator: false, Kind: ""}
	case "unbook": // NUMBER
		return Unbook{ID: uint64(number(t, d, 0)), By: "ann"}
	case "mode": // POOL MODE
		return SetMode{Pool: d.CmdArgs[0].Key, Mode: work.PoolMode(d.CmdArgs[1].Key), By: "ann"}
	case "used": // TASK COMPUTE… of each GPU [for=5s] [mem=MiB]
		return s.used(t, d)
	case "resume":
		return ResendAfterRecovery{}
	case "seen": // lines: OWNER of a process
		var owners []work.Owner
		for line := range strings.Lines(d.Input) {
			var o work.Owner
			if _, err := fmt.Sscanf(line, "%d.%d.%d", &o.Task, &o.Epoch, &o.Member); err != nil {
				t.Fatal(err)
			}
			owners = append(owners, o)
		}
		return ProcessesSeen{Owners: owners}
	}
	if ev := s.bindingEvent(t, d); ev != nil {
		return ev
	}
	return s.answer(t, d)
}

// answer reads the directives TASK [member=] [epoch=] that drivers and runners give.
func (s *scenario) answer(t *testing.T, d *datadriven.TestData) Event {
	id := work.TaskID(number(t, d, 0))
	o := work.Owner{Task: id, Epoch: s.epoch(t, d, id)}
	d.MaybeScanArgs(t, "member", &o.Member)
	var ev Event
	switch d.Cmd {
	case "carved":
		ev = CreateSlicesDone{Owner: o, Devices: []string{fmt.Sprint("device-", o)}}
	case "carve-failed":
		ev = CreateSlicesFailed{Owner: o, Err: "the driver said no"}
	case "freed":
		ev = FreeDone{o}
	case "free-failed":
		ev = FreeFailed{Owner: o, Err: "device busy"}
	case "started":
		ev = StartDone{o}
	case "progress":
		return Progress{Owner: o, Message: "its image is fetched"}
	case "start-failed":
		ev = StartFailed{Owner: o, Err: "no such program"}
	case "exited": // [code=] [signal=] [rebooted] [shutdown] [unsignalled] [ago=]
		x := work.Exit{KilledExternally: d.HasArg("rebooted") || d.HasArg("shutdown"), BeforeStopSignal: d.HasArg("unsignalled")}
		if d.HasArg("rebooted") {
			x.LostReason = "its machine was started anew"
		}
		d.MaybeScanArgs(t, "code", &x.Code)
		d.MaybeScanArgs(t, "signal", &x.Signal)
		duration(t, d, "ago", &x.ReportDelay)
		ev = ProcessExited{Owner: o, Exit: x}
	case "unclear":
		ev = ProcessControlFailed{Owner: o, Err: "no space left on device"}
	case "resized":
		ev = ResizeDone{Owner: o}
	case "resize-failed":
		ev = ResizeFailed{Owner: o, Err: "the driver said no"}
	case "suspended":
		ev = SuspendDone{Owner: o, Pinned: d.HasArg("pinned")}
	case "suspend-failed":
		ev = SuspendFailed{Owner: o, Err: "the checkpoint failed"}
	case "resumed":
		ev = ResumeDone{o}
	case "resume-failed":
		ev = ResumeFailed{Owner: o, Err: "the restore failed"}
	case "resume-refused":
		ev = ResumeRefused{Owner: o, Err: "the driver said no"}
	default:
		return nil
	}
	s.due = slices.DeleteFunc(s.due, func(c work.Command) bool { return c.Owner == o && answers(ev, c) })
	return ev
}

// answers reports whether an answer is of the kind that a command waits for.
func answers(ev Event, c work.Command) bool {
	if _, ended := ev.(ProcessExited); ended {
		return c.Action == work.Stop || c.Action == work.Watch
	}
	if _, refused := ev.(ResumeRefused); refused {
		return c.Action == work.Resume
	}
	said := fmt.Sprintf("%T", ev)
	return said == fmt.Sprintf("%T", SuccessEvent(c, nil)) || said == fmt.Sprintf("%T", FailureEvent(c, ""))
}

func (s *scenario) used(t *testing.T, d *datadriven.TestData) Event {
	id := work.TaskID(number(t, d, 0))
	took, mem := 5*time.Second, int64(0)
	duration(t, d, "for", &took)
	d.MaybeScanArgs(t, "mem", &mem)
	var u Usage
	for _, a := range d.CmdArgs[1:] {
		if len(a.Vals) > 0 {
			continue
		}
		compute, err := strconv.ParseFloat(a.Key, 64)
		if err != nil {
			t.Fatal(err)
		}
		u.Samples = append(u.Samples, UsageSample{Owner: work.Owner{Task: id, Epoch: s.e.Task(id).Epoch}, Period: took, Compute: compute, MemMiB: mem})
	}
	return u
}

func (s *scenario) obey(t *testing.T) string {
	var b strings.Builder
	for len(s.due) > 0 {
		c := s.due[0]
		s.due = s.due[1:]
		ev := SuccessEvent(c, c.GPUIDs)
		if c.Action == work.Stop {
			ev = ProcessExited{Owner: c.Owner, Exit: work.Exit{Code: 143, Signal: "SIGTERM"}}
		}
		if ev == nil {
			continue
		}
		b.WriteString(s.step(t, ev))
	}
	return b.String()
}

func (s *scenario) pools(t *testing.T, d *datadriven.TestData) (pools []work.Pool) {
	for line := range strings.Lines(d.Input) {
		name, args, err := datadriven.ParseLine(line)
		if err != nil {
			t.Fatal(err)
		}
		p := work.Pool{Name: name, Mode: work.Dynamic}
		for _, a := range args {
			switch a.Key {
			case "hosts":
				p.Hosts = strings.Split(a.Vals[0], ",")
			case "mode":
				p.Mode = work.PoolMode(a.Vals[0])
			case "ttl":
				p.TTL, err = time.ParseDuration(a.Vals[0])
			default:
				err = poolRule(&p, a)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		pools = append(pools, p)
	}
	return pools
}

// poolRule reads [weight=] [capacity=] [back-pressure=] [ask-at=] [borrow-from=POOL,…]
// [scale-out-every=] [reserve=GPUS] [min-runtime=] [preempt-per-hour=].
func poolRule(p *work.Pool, a datadriven.CmdArg) (err error) {
	if len(a.Vals) == 0 {
		return nil // for a name that is no word
	}
	switch a.Key {
	case "weight":
		p.PriorityWeight = new(float64)
		*p.PriorityWeight, err = strconv.ParseFloat(a.Vals[0], 64)
	case "capacity":
		p.MaxQueueLength, err = strconv.Atoi(a.Vals[0])
	case "back-pressure":
		p.BackPressureFraction, err = strconv.ParseFloat(a.Vals[0], 64)
	case "ask-at":
		p.BacklogThreshold, err = strconv.Atoi(a.Vals[0])
	case "borrow-from":
		p.BorrowFrom = strings.Split(a.Vals[0], ",")
	case "scale-out-every":
		p.ScaleOutEvery, err = time.ParseDuration(a.Vals[0])
	case "lend":
		p.LendGPUs, err = strconv.ParseFloat(a.Vals[0], 64)
	case "bound": // for:TENANT, class:CLASS, run:DURATION, idle:DURATION
		var b work.TimeLimit
		for _, v := range a.Vals {
			key, x, _ := strings.Cut(v, ":")
			switch key {
			case "for":
				b.Tenants = append(b.Tenants, x)
			case "class":
				b.Class = work.Class(x)
			case "run":
				b.MaxRun, err = time.ParseDuration(x)
			case "idle":
				b.MaxIdle, err = time.ParseDuration(x)
			}
		}
		p.TimeLimits = append(p.TimeLimits, b)
	case "booking": // longest, ahead, wait as durations
		p.Booking.MaxPerTenant = 2
		for i, to := range []*time.Duration{&p.Booking.MaxDuration, &p.Booking.MaxAdvance, &p.Booking.UnusedTimeout} {
			if *to, err = time.ParseDuration(a.Vals[i]); err != nil {
				return err
			}
		}
	case "high-priority": // the only tenants that may use it
		p.HighPriority = work.HighPriorityRule{Restricted: true, Tenants: a.Vals}
	case "preempt-lower":
		p.PreemptLower, err = strconv.ParseBool(a.Vals[0])
	case "host-share":
		p.HostShare, err = strconv.ParseFloat(a.Vals[0], 64)
	case "as-cut":
		p.OnKubernetes, err = strconv.ParseBool(a.Vals[0])
	case "trust":
		p.CrossTenantTimeSlicing, err = strconv.ParseBool(a.Vals[0])
	case "reserve":
		p.LatencyReserveGPUs, err = strconv.ParseFloat(a.Vals[0], 64)
	case "min-runtime":
		p.MinRuntime, err = time.ParseDuration(a.Vals[0])
	case "preempt-per-hour":
		p.PreemptPerHour, err = strconv.Atoi(a.Vals[0])
	case "on-idle": // CLASS:ACTION,…
		p.Elastic.OnIdle = map[work.Class]work.IdleAction{}
		for _, v := range a.Vals {
			class, action, _ := strings.Cut(v, ":")
			p.Elastic.OnIdle[work.Class(class)] = work.IdleAction(action)
		}
	case "after": // CLASS:DURATION,…
		p.Elastic.IdleTimeout = map[work.Class]time.Duration{}
		for _, v := range a.Vals {
			class, after, _ := strings.Cut(v, ":")
			if p.Elastic.IdleTimeout[work.Class(class)], err = time.ParseDuration(after); err != nil {
				return err
			}
		}
	case "cooldown":
		p.Elastic.Cooldown, err = time.ParseDuration(a.Vals[0])
	case "warn":
		p.Elastic.RestartNotice, err = time.ParseDuration(a.Vals[0])
	case "per-hour":
		p.Elastic.MaxPoolRestartsPerHour, err = strconv.Atoi(a.Vals[0])
	case "per-task":
		p.Elastic.MaxTaskRestartsPerHour, err = strconv.Atoi(a.Vals[0])
	case "exempt":
		p.Elastic.Exempt = a.Vals
	default:
		err = fmt.Errorf("argument %q is not known", a.Key)
	}
	return err
}

// inventory changes what the driver sees and reports all of it.
//
//	hosts         lines: NAME gpus=NxMODEL[,…] cpu=CORES mem=SIZE; a MODEL-MIG-NxPROFILE is cut for good
//	refit         NAME [cpu=CORES] [mem=SIZE] [gpus=ID,…] [model=]: what it has from now on
//	host-lost     NAME
//	host-away     NAME: it does not answer
//	host-back     NAME
//	gpu-broken    ID
//	gpu-repaired  ID
//	verdict       ID cordon|drain|none [WORD…], or of all GPUs of a host: NAME-*
//	fault         ID [task=] [ago=] [again]: what is reported once is reported for good
//	sharing       mps|slices
//	observe
//	part-of-it: the site sees nothing of what there is, and knows that it does not see it all
func (s *scenario) inventory(t *testing.T, d *datadriven.TestData) Event {
	switch d.Cmd {
	case "hosts":
		for line := range strings.Lines(d.Input) {
			s.hosts = append(s.hosts, hostInfo(t, line))
		}
	case "refit":
		s.refit(t, d)
	case "host-lost", "host-away", "host-back":
		name := d.CmdArgs[0].Key
		s.away[name], s.mute[name] = d.Cmd == "host-lost", d.Cmd == "host-away"
	case "gpu-broken":
		s.broken[d.CmdArgs[0].Key] = "XID 79"
	case "gpu-repaired":
		delete(s.broken, d.CmdArgs[0].Key)
	case "verdict":
		s.verdict(words(d))
	case "fault":
		s.faults = append(s.faults, s.fault(t, d))
	case "sharing":
		for i := range s.hosts {
			s.hosts[i].Sharing = map[string]string{"mps": gpu.SharingMPS}[d.CmdArgs[0].Key]
		}
	}
	inv := Inventory{Site: "fake", Partial: d.Cmd == "part-of-it", Faults: s.faults}
	for _, h := range s.hosts {
		if s.mute[h.Name] {
			inv.Unreachable = append(inv.Unreachable, h.Name)
		}
		if s.away[h.Name] || s.mute[h.Name] || inv.Partial {
			continue
		}
		inv.Hosts = append(inv.Hosts, h)
		for _, g := range h.GPUs {
			if m, cut := cutAs(s.e, g.Model); cut {
				inv.Models = append(inv.Models, m)
			}
			if v, ails := s.wants[g.ID]; ails {
				inv.Verdicts = append(inv.Verdicts, v)
			} else if why := s.broken[g.ID]; why != "" {
				inv.Verdicts = append(inv.Verdicts, Verdict{GPUID: g.ID, Action: gpu.VerdictBroken, Reason: why})
			}
		}
	}
	return inv
}

func hostInfo(t *testing.T, line string) gpu.HostInfo {
	name, args, err := datadriven.ParseLine(line)
	if err != nil {
		t.Fatal(err)
	}
	h := gpu.HostInfo{Name: name, CPUMilli: 64000, MemMiB: 512 << 10}
	for _, a := range args {
		switch a.Key {
		case "cpu":
			h.CPUMilli = cores(t, a.Vals[0])
		case "mem":
			if h.MemMiB, err = work.ParseMiB(a.Vals[0]); err != nil {
				t.Fatal(err)
			}
		case "no-checkpoint": // after gpus=
			for i := range h.GPUs {
				h.GPUs[i].Capabilities.NoCheckpointReason = "driver 550 has no checkpoint API"
			}
		case "gpus":
			for x := range strings.SplitSeq(a.Vals[0], ",") {
				count, model, _ := strings.Cut(x, "x")
				n, err := strconv.Atoi(count)
				if err != nil {
					t.Fatal(err)
				}
				for range n {
					h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: fmt.Sprintf("%s-%d", name, len(h.GPUs)), Model: model})
				}
			}
		}
	}
	return h
}

// cutAs returns the model with the static MIG layout that its name describes.
func cutAs(e *Engine, name string) (gpu.Model, bool) {
	key, layout, cut := strings.Cut(name, "-MIG-")
	_, of := e.env.Cluster.Model(key)
	if !cut || of == nil {
		return gpu.Model{}, false
	}
	instances := map[string]int{}
	for text := range strings.SplitSeq(layout, "-") {
		count, profile, _ := strings.Cut(text, "x")
		instances[profile], _ = strconv.Atoi(count) // On an error, the scenario reports an unknown model.
	}
	ms, ok := of.Model.StaticLayouts(instances, 1)
	return ms[0], ok
}

func cores(t *testing.T, s string) int64 {
	f, err := strconv.ParseFloat(s, 64)
	if err != nil {
		t.Fatal(err)
	}
	return int64(f * 1000)
}

// spec reads TENANT [gpus=] [isolation=] [members=] [cpu=] [mem=] [pool=]
// [priority=] [ttl=] [lease=] [key=] [name=], and the options of taskOption.
func (s *scenario) spec(t *testing.T, d *datadriven.TestData) work.Spec {
	return readSpec(t, d, s.now)
}

// taskOption reads [class=] [max-runtime=] [retries=] [estimate=] [checkpoint=] [deadline=FROM-NOW]
// [grace=] [after=TASK,…] [after-any=TASK,…] [hold] [array=FIRST-LAST] [on-idle=] [on-resize=]
// [signal=] [min=] [max=] [no-share] [no-preempt] [requeue] [label=KEY:VALUE] [terminal=COLSxROWS], and after
// gpus= [hosts=NAME,…].
func taskOption(s *work.Spec, key, v string, now work.Time) (err error) {
	switch key {
	case "class":
		s.Class = work.Class(v)
	case "max-runtime":
		s.MaxRuntime, err = time.ParseDuration(v)
	case "retries":
		s.Retries, err = strconv.Atoi(v)
	case "estimate":
		s.Estimate, err = time.ParseDuration(v)
	case "checkpoint":
		s.CheckpointInterval, err = time.ParseDuration(v)
	case "grace":
		s.Grace, err = time.ParseDuration(v)
	case "deadline":
		var in time.Duration
		in, err = time.ParseDuration(v)
		s.Deadline = now.Add(in)
	case "after":
		s.After, err = taskIDs(v)
	case "after-any":
		s.AfterAny, err = taskIDs(v)
	case "hold":
		s.Hold = true
	case "terminal":
		s.Terminal, err = work.ParseTerminal(v)
	case "on-idle":
		s.OnIdle = work.IdleAction(v)
	case "on-resize":
		s.OnResize = work.ResizeAction(v)
	case "signal":
		s.Signal = v
	case "hosts":
		s.Request.Hosts = strings.Split(v, ",")
	case "avoid":
		s.AvoidHosts = strings.Split(v, ",")
	case "node-set":
		s.Request.NodeSet = v
	case "quota":
		s.Request.GPUs = 0
		s.Request.QuotaOnlyMilli, err = strconv.Atoi(v)
	case "min":
		s.MinMilli, err = strconv.Atoi(v)
	case "max":
		s.MaxMilli, err = strconv.Atoi(v)
	case "no-share":
		s.NoShare = true
	case "gives-back":
		s.Revocable = true
	case "requeue":
		s.Requeue = new(true)
	case "no-preempt":
		s.NoPreempt = true
	case "label":
		k, x, _ := strings.Cut(v, ":")
		s.Labels = map[string]string{k: x}
	case "array":
		var a work.Array
		a, err = work.ParseArray(v)
		s.Array = &a
	default:
		err = batchOption(s, key, v, now)
	}
	return err
}

// batchOption reads [begin=FROM-NOW] [after-failure=TASK,…] [after-each=TASK,…] [timeout-requeues=]
// [limit-per-attempt] [on-end=COMMAND] [webhook] [adopted=NAME] [loose=] [command=] [rank=] [preempts=].
func batchOption(s *work.Spec, key, v string, now work.Time) (err error) {
	switch key {
	case "begin":
		var in time.Duration
		in, err = time.ParseDuration(v)
		s.Begin = now.Add(in)
	case "after-failure":
		s.AfterFailure, err = taskIDs(v)
	case "after-each":
		s.AfterEach, err = taskIDs(v)
	case "timeout-requeues":
		s.TimeoutRequeues, err = strconv.Atoi(v)
	case "limit-per-attempt":
		s.LimitPerAttempt = true
	case "on-end":
		s.OnEnd = []string{v}
	case "webhook":
		s.Webhook = "https://hooks.example.org/x"
	case "command":
		s.Command = []string{v}
	case "rank":
		_, err = fmt.Sscan(v, &s.SubPriority)
	case "preempts":
		s.Preempts = work.Preemption(v)
	case "adopted":
		s.AdoptedWorkload = v
	case "loose":
		s.InferredGang, err = strconv.ParseBool(v)
	default:
		err = fmt.Errorf("argument %q is not known", key)
	}
	return err
}

func taskIDs(v string) (ids []work.TaskID, err error) {
	for x := range strings.SplitSeq(v, ",") {
		n, err := strconv.Atoi(x)
		if err != nil {
			return nil, err
		}
		ids = append(ids, work.TaskID(n))
	}
	return ids, nil
}

func readSpec(t *testing.T, d *datadriven.TestData, now work.Time) work.Spec {
	s := work.Spec{Tenant: d.CmdArgs[0].Key, Pool: "p", Priority: work.Normal, Command: []string{"train"}}
	var err error
	for _, a := range d.CmdArgs[1:] {
		v := strings.Join(a.Vals, ",")
		switch a.Key {
		case "gpus":
			r, parseErr := work.ParseGPUs(v)
			r.Isolation = s.Request.Isolation
			r.Members = s.Request.Members
			r.CPUMilli = s.Request.CPUMilli
			r.MemMiB = s.Request.MemMiB
			s.Request, err = r, parseErr
		case "isolation":
			s.Request.Isolation = work.Isolation(v)
		case "members":
			s.Request.Members, err = strconv.Atoi(v)
		case "cpu":
			s.Request.CPUMilli = cores(t, v)
		case "mem":
			s.Request.MemMiB, err = work.ParseMiB(v)
		case "pool":
			s.Pool = v
		case "priority":
			s.Priority, err = work.ParsePriority(v)
		case "ttl":
			s.TTL, err = time.ParseDuration(v)
		case "lease":
			s.Command = nil
			s.LeaseTTL, err = time.ParseDuration(v)
		case "key":
			s.IdempotencyKey = v
		case "name":
			s.Name = v
		case "uid":
			var uid int
			uid, err = strconv.Atoi(v)
			s.User = &work.User{UID: uint32(uid)}
		default:
			err = taskOption(&s, a.Key, v, now)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func number(t *testing.T, d *datadriven.TestData, i int) int {
	if i >= len(d.CmdArgs) {
		t.Fatalf("%s needs a task", d.Cmd)
	}
	n, err := strconv.Atoi(d.CmdArgs[i].Key)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// epoch is the one that is named, else the task's newest.
func (s *scenario) epoch(t *testing.T, d *datadriven.TestData, id work.TaskID) uint32 {
	epoch := uint64(0)
	if x := s.e.Task(id); x != nil {
		epoch = uint64(x.Epoch)
	}
	d.MaybeScanArgs(t, "epoch", &epoch)
	return uint32(epoch)
}

func duration(t *testing.T, d *datadriven.TestData, key string, to *time.Duration) {
	if arg, ok := d.Arg(key); ok {
		x, err := time.ParseDuration(arg.Vals[0])
		if err != nil {
			t.Fatal(err)
		}
		*to = x
	}
}

func decimal(t *testing.T, d *datadriven.TestData, key string, to *float64) {
	if arg, ok := d.Arg(key); ok {
		x, err := strconv.ParseFloat(arg.Vals[0], 64)
		if err != nil {
			t.Fatal(err)
		}
		*to = x
	}
}
