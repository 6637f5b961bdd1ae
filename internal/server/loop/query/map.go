package query

import (
	"math"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// mapBuilder builds the web UI's GPU map for one caller. Each name is listed once, and referred to by its index.
type mapBuilder struct {
	*State
	scope                  Scope
	out                    apitype.Map
	tenants, models, pools map[string]int
}

// Map returns all GPUs and their slices in the compact form that the web UI draws.
func (r Reader) Map(scope Scope) apitype.Map {
	st := r.lock()
	defer st.Unlock()
	b := mapBuilder{State: st, scope: scope, tenants: map[string]int{}, models: map[string]int{}, pools: map[string]int{}}
	b.out = apitype.Map{
		Tenants: []string{},
		Pools:   []string{},
		Models:  []apitype.MapModel{},
		Hosts:   []apitype.MapHost{},
		GPUs:    []apitype.MapGPU{},
	}
	// Removed hosts and GPUs get placeholders, so that an index into either list is also the host or GPU number.
	for _, h := range b.Hosts() {
		if h.Removed() {
			b.out.Hosts = append(b.out.Hosts, apitype.MapHost{})
			continue
		}
		b.out.Hosts = append(b.out.Hosts, apitype.MapHost{Name: h.Info.Name, Pool: intern(b.pools, &b.out.Pools, h.Pool), Up: h.Up})
	}
	states := b.GPUStates()
	for _, g := range b.GPUs() {
		if g.Removed() {
			b.out.GPUs = append(b.out.GPUs, apitype.MapGPU{Host: -1, Slices: [][]int64{}})
			continue
		}
		x := apitype.MapGPU{Host: g.Host, Model: b.modelIndex(g.Number, g.Model), Slices: [][]int64{}}
		x.State, x.Kept = st.stateToAPI(states, g.Number, scope)
		x.Reclaimable = x.State == string(engine.GPUReclaimable)
		if health := healthOf(g.Health, b.Hosts()[g.Host].Up); health != string(gpu.HealthOK) {
			x.Health = health
		}
		for _, held := range g.Allocations {
			x.Slices = append(x.Slices, b.encodeSlice(g.ID, held.Owner, held.Slice))
		}
		b.out.GPUs = append(b.out.GPUs, x)
	}
	return b.out
}

// modelIndex returns the index of a GPU's model, adding the model if it is new.
func (b *mapBuilder) modelIndex(number int, name string) int {
	if i, known := b.models[name]; known {
		return i
	}
	m := b.Cluster().BaseGeometry(number).Model
	x := apitype.MapModel{Name: name, Units: m.MemoryUnits, MemoryMiB: m.MemoryMiB, Profiles: []apitype.MapProfile{}}
	for _, p := range m.Profiles {
		x.Profiles = append(x.Profiles, apitype.MapProfile{Name: p.Name, Units: p.MemoryUnits})
	}
	b.models[name] = len(b.out.Models)
	b.out.Models = append(b.out.Models, x)
	return b.models[name]
}

// encodeSlice encodes one slice. It omits other tenants' tasks and, except for local users, their utilisation.
func (b *mapBuilder) encodeSlice(gpuID string, o work.Owner, s work.Slice) []int64 {
	// Use is the utilisation in percent. It and Tenant stay -1 if they are unknown or hidden.
	row := apitype.MapSlice{Start: s.Start, Units: b.migUnits(s), Milli: s.Milli, Use: -1, Mode: string(s.Mode), Tenant: -1}
	t := b.Task(o.Task)
	if t != nil && b.scope.includesTask(t) {
		row.Task = uint64(o.Task)
		row.Epoch = o.Epoch
		row.Member = o.Member
		row.Tenant = intern(b.tenants, &b.out.Tenants, t.Tenant())
	} else if b.scope.seesOwner(t) {
		row.Tenant = intern(b.tenants, &b.out.Tenants, t.Tenant())
	}
	if u, known := (*b.samples.Load())[sliceKey{o, gpuID}]; known && u.Compute >= 0 && (row.Task != 0 || b.scope.LocalUser) {
		row.Use = int(math.Round(100 * u.Compute))
	}
	return row.Numbers()
}

func (b *mapBuilder) migUnits(s work.Slice) int {
	if s.Mode != gpu.ModeMIG {
		return 0
	}
	p, _ := b.Cluster().BaseGeometry(s.GPU).Model.Profile(s.Profile)
	return p.MemoryUnits
}

// intern returns the index of a name in a list, appending the name if it is new.
func intern(known map[string]int, list *[]string, name string) int {
	i, ok := known[name]
	if !ok {
		i = len(*list)
		known[name] = i
		*list = append(*list, name)
	}
	return i
}
