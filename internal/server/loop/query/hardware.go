package query

import (
	"maps"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Skip returns the items after the first n.
func Skip[T any](items []T, n uint64) []T {
	return items[min(n, uint64(len(items))):]
}

// Hosts returns a page of up to limit hosts, starting at host number first. If more exist, it appends one extra host to
// signal a next page. last is the number of the last host within the limit.
func (r Reader) Hosts(first uint64, limit int) (hosts []apitype.Host, last int) {
	st := r.lock()
	defer st.Unlock()
	states := st.GPUStates()
	for _, h := range Skip(st.Hosts(), first) {
		if h.Removed() {
			continue
		}
		hosts = append(hosts, st.hostToAPI(states, h.Number))
		if len(hosts) > limit {
			break
		}
		last = h.Number
	}
	return hosts, last
}

// GPUFilter selects GPUs. An empty field matches all. The tags define the API's query parameters.
type GPUFilter struct {
	Host   string `query:"host" maxLength:"256"`
	Pool   string `query:"pool" maxLength:"128"`
	Health string `query:"health" enum:"ok,suspect,cordoned,draining,drained,broken"`
}

// GPUs returns a page of up to limit matching GPUs, starting at GPU number first. If more exist, it appends one extra
// GPU to signal a next page.
func (r Reader) GPUs(scope Scope, f GPUFilter, first uint64, limit int) (gpus []apitype.GPU) {
	st := r.lock()
	defer st.Unlock()
	states := st.GPUStates()
	for _, g := range Skip(st.GPUs(), first) {
		h := st.Hosts()[g.Host]
		if !g.Removed() && matches(f.Host, h.Info.Name) && matches(f.Pool, h.Pool) && matches(f.Health, healthOf(g.Health, h.Up)) {
			gpus = append(gpus, st.gpuToAPI(states, g.Number, scope))
		}
		if len(gpus) > limit {
			break
		}
	}
	return gpus
}

func matches(filter, value string) bool { return filter == "" || filter == value }

// GPU returns a GPU by its number or UUID.
func (r Reader) GPU(scope Scope, name string) (apitype.GPU, error) {
	st := r.lock()
	defer st.Unlock()
	if n, err := strconv.Atoi(name); err == nil && n >= 0 && n < len(st.GPUs()) && !st.GPUs()[n].Removed() {
		return st.gpuToAPI(st.GPUStates(), n, scope), nil
	}
	if g := st.Cluster().GPUByID(name); g != nil {
		return st.gpuToAPI(st.GPUStates(), g.Number, scope), nil
	}
	return apitype.GPU{}, work.NotFoundf("unknown GPU %q: give its number or UUID, as listed by gpupool gpus -o wide", name)
}

// GPUModels lists the distinct models of all GPUs.
func (r Reader) GPUModels() (models []string) {
	st := r.lock()
	defer st.Unlock()
	for _, g := range st.GPUs() {
		if !g.Removed() && !slices.Contains(models, g.Model) {
			models = append(models, g.Model)
		}
	}
	return models
}

func (st *State) hostToAPI(states engine.GPUStates, n int) apitype.Host {
	h := st.Hosts()[n]
	out := apitype.Host{
		Name:          h.Info.Name,
		Driver:        h.Info.Driver,
		Pool:          h.Pool,
		Up:            h.Up,
		CPUs:          fromMilli(h.Info.CPUMilli),
		FreeCPUs:      fromMilli(max(h.FreeCPUMilli, 0)),
		MemoryMiB:     h.Info.MemMiB,
		FreeMemoryMiB: max(h.FreeMemMiB, 0),
		GPUs:          append([]int{}, h.GPUs...),
	}
	for _, n := range h.GPUs {
		switch state, _ := states.Of(n); state {
		case engine.GPUFree:
			out.FreeGPUs++
		case engine.GPUKept:
			out.KeptGPUs++
		default:
		}
	}
	if len(h.Info.Labels) > 0 {
		out.Labels = maps.Clone(h.Info.Labels)
	}
	return out
}

// gpuToAPI converts a GPU. Slices of tenants outside the scope are shown as occupied, without their tasks. In the
// result, Holders lists the GPU's allocations, and Taken lists its occupied MIG memory slices.
func (st *State) gpuToAPI(states engine.GPUStates, n int, scope Scope) apitype.GPU {
	g := st.GPUs()[n]
	h := st.Hosts()[g.Host]
	model := st.Cluster().BaseGeometry(g.Number).Model
	out := apitype.GPU{
		GPU:       g.Number,
		ID:        g.ID,
		Model:     g.Model,
		Host:      h.Info.Name,
		Pool:      h.Pool,
		Health:    healthOf(g.Health, h.Up),
		Why:       g.HealthReason,
		Mode:      string(g.Mode),
		Units:     model.MemoryUnits,
		Taken:     []int{},
		Milli:     g.AllocatedMilli,
		MemoryMiB: model.MemoryMiB,
		Holders:   []apitype.Holding{},
	}

	// A unit is a MIG memory slice, and Mask has a bit for each occupied one. A whole-GPU allocation occupies them
	// all.
	for u := range model.MemoryUnits {
		if g.Mode == gpu.ModeWhole || g.Mask&(1<<u) != 0 {
			out.Taken = append(out.Taken, u)
		}
	}

	out.Capabilities = capabilities(st.Cluster(), n)
	out.Replica = h.Info.Sharing == gpu.SharingReplicas // a device plugin's time-sliced replica of a physical GPU
	out.State, out.Kept = st.stateToAPI(states, n, scope)
	out.Reclaimable = out.State == string(engine.GPUReclaimable)
	st.addHealth(&out, n, scope)
	for _, held := range g.Allocations {
		out.Holders = append(out.Holders, st.holdingToAPI(held.Owner, held.Slice, scope))
	}
	return out
}

// phaseTaken replaces the phase of another tenant's slice.
const phaseTaken = "taken"

// holdingToAPI describes an allocated slice, with its task if that is in scope.
func (st *State) holdingToAPI(o work.Owner, s work.Slice, scope Scope) apitype.Holding {
	t := st.Task(o.Task)
	if t == nil || !scope.includesTask(t) {
		out := apitype.Holding{Phase: phaseTaken, Slice: st.sliceToAPI(o, s, "")}
		if !scope.LocalUser { // nvidia-smi shows it to local users anyway.
			out.Slice.Use = nil
		}
		if scope.seesOwner(t) || scope.WholeQueue && t != nil && t.IsModelWorker() {
			out.Tenant = t.Tenant()
		}
		if t != nil && scope.WholeQueue {
			return st.withTimes(out, t)
		}
		return out
	}
	// A slice is being freed unless it belongs to the task's current allocation (lease), which the epoch identifies.
	phase, dev := string(engine.PhaseFreeing), ""
	if l := t.Lease(); l != nil && l.Epoch == o.Epoch {
		p := l.Parts[o.Member]
		phase = string(p.Phase)
		dev = deviceName(p, slices.IndexFunc(p.Slices, func(x work.Slice) bool { return x.GPU == s.GPU && x.Start == s.Start }))
	}
	out := apitype.Holding{Task: uint64(t.ID), Tenant: t.Tenant(), Name: t.Spec.Name, Phase: phase, Slice: st.sliceToAPI(o, s, dev)}
	return st.withTimes(out, t)
}

func (st *State) withTimes(h apitype.Holding, t *engine.Task) apitype.Holding {
	if t.IsRunning() {
		h.Started, h.RunsUntil = OptionalTime(t.StartedAt), knownTime(t.RunDeadline())
		h.Interruption = st.interruptionOf(t)
		if t.Utilisation.Kind == elastic.Idle {
			h.IdleSince = OptionalTime(utilisationSince(t))
		}
	}
	return h
}

func (st *State) interruptionOf(t *engine.Task) *apitype.Interruption {
	if b := st.InterruptingBooking(t); b != nil {
		return &apitype.Interruption{At: b.From.Std(), Maintenance: b.All}
	}
	return nil
}

// healthOf is a GPU's health for users. Nothing is known of one whose host is lost, unless it was out of service before.
func healthOf(health gpu.Health, hostIsUp bool) string {
	if health == gpu.HealthOK && !hostIsUp {
		return apitype.HealthUnreachable
	}
	return string(health)
}

// addHealth adds a GPU's reported faults, and the verdicts (cordon, drain or broken) that an operator or the driver has
// set.
func (st *State) addHealth(out *apitype.GPU, n int, scope Scope) {
	h := st.HealthOf(n)
	if out.Health == apitype.HealthUnreachable {
		out.Why = "its host does not report"
	}
	out.HealthBy = h.By
	out.Mend = h.Remedy // the command that fixes the GPU
	if !scope.All && h.OperatorVerdict != nil && h.By == h.OperatorVerdict.By {
		out.HealthBy = redactedOperator
	}
	if h.Health != gpu.HealthOK {
		out.HealthSince = OptionalTime(h.Since)
	}
	out.Operator = verdictToAPI(h.OperatorVerdict)
	out.Driver = verdictToAPI(h.DriverVerdict)
	if h.DriverVerdict.IsPrecaution() {
		out.Driver.Precaution = true
	}
	if v := h.Overruled; v != nil {
		out.Warning = "a precaution is overruled until the next such fault (" + v.Reason + "): tasks may fail or hang until the machine is rebooted"
	}
	if out.Operator != nil && !scope.All {
		out.Operator.By = redactedOperator
	}
	if f := st.FaultsOf(n); f.Count > 0 {
		out.Faults = f.Count
		out.LastFault = st.faultToAPI(&f.Last, scope)
	}
}

// redactedOperator replaces an operator's name in responses to tenants.
const redactedOperator = "an operator"

func verdictToAPI(s *engine.VerdictRecord) *apitype.Verdict {
	if s == nil {
		return nil
	}
	return &apitype.Verdict{Do: string(s.Action), Why: s.Reason, By: s.By, At: s.At.Std()}
}

// faultToAPI converts a GPU fault. It names the affected task only if that is in scope.
func (st *State) faultToAPI(f *engine.FaultRecord, scope Scope) *apitype.GPUFault {
	if f == nil {
		return nil
	}
	out := &apitype.GPUFault{At: f.At.Std(), GPU: f.GPU, Code: f.Code, What: f.Description}
	if t := st.Task(f.Task); t != nil && scope.includesTask(t) {
		out.Task = uint64(f.Task)
	}
	return out
}

// NodeTypes groups the hosts by pool, GPU model and GPU count. A host with several models is in several groups.
func (r Reader) NodeTypes() (types []apitype.NodeType) {
	onKubernetes := r.OnKubernetes()
	st := r.lock()
	defer st.Unlock()
	defaultKinds := map[string]string{}
	for _, p := range st.Pools() {
		defaultKinds[p.Name] = p.DefaultKind
	}
	for _, h := range st.Hosts() {
		if h.Removed() {
			continue
		}
		counts := map[string]int{}
		boards := map[string]gpu.Model{}
		for _, n := range h.GPUs {
			board := st.Cluster().BaseGeometry(n).Model
			counts[board.Key]++
			boards[board.Key] = board
		}
		if len(counts) == 0 {
			counts[""] = 0 // A host without GPUs gets a group with no model.
		}
		for _, model := range slices.Sorted(maps.Keys(counts)) {
			// Divide the host's CPUs among its GPU models, in proportion to their GPUs.
			hostCPUs := int(h.Info.CPUMilli / 1000)
			cpus := hostCPUs * max(counts[model], 1) / max(len(h.GPUs), 1)
			if onKubernetes { // Leave a core for other pods; a job that requested every core would never start.
				cpus, hostCPUs = max(cpus-1, 1), max(hostCPUs-1, 1)
			}
			i := slices.IndexFunc(types, func(t apitype.NodeType) bool {
				return t.Pool == h.Pool && t.Model == model && t.GPUs == counts[model]
			})
			if i < 0 {
				i = len(types)
				types = append(types, apitype.NodeType{
					Pool:         h.Pool,
					Model:        model,
					Architecture: boards[model].Arch,
					GPUs:         counts[model],
					GPUMemoryMiB: boards[model].MemoryMiB,
					CPUs:         cpus,
					HostCPUs:     hostCPUs,
					MemoryMiB:    h.Info.MemMiB,
					Default:      model != "" && work.IsKind(defaultKinds[h.Pool], model),
				})
			}
			// A group reports the CPUs and memory that every one of its hosts has.
			t := &types[i]
			t.Hosts = append(t.Hosts, h.Info.Name)
			t.CPUs, t.HostCPUs = min(t.CPUs, cpus), min(t.HostCPUs, hostCPUs)
			t.MemoryMiB = min(t.MemoryMiB, h.Info.MemMiB)
		}
	}
	return types
}
