package nvidia

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// sim is an in-memory nvmlClient that enforces the hardware's constraints.
type sim struct {
	mu      sync.Mutex
	gpus    []*simGPU
	events  []protocol.Event
	calls   []string                                          // successful mutating operations
	inject  func(r protocol.Request) (before bool, err error) // injects an error, before or after the call takes effect
	initErr *protocol.Error
}

type simGPU struct {
	protocol.GPUInfo
	model                gpu.Model
	alwaysListPlacements bool       // list placements even while MIG is off
	protocol.GPUState    `json:"-"` // It shares a JSON name with GPUInfo.
	nextGI               int
	lost                 bool
	setMIGError          int // error code of OpSetMIG
	ignoreSetMIG         bool
}

func newSim(model string, n int) *sim {
	s := &sim{}
	for _, m := range gpu.Builtin() {
		if m.Key != model {
			continue
		}
		for i := range n {
			id := fmt.Sprintf("GPU-%08d-0000-4000-8000-%012d", i, i)
			s.gpus = append(s.gpus, &simGPU{GPUInfo: protocol.GPUInfo{Index: i, UUID: id, Minor: i, Name: "NVIDIA " + strings.ReplaceAll(m.Key, "-", " "), Arch: m.Arch, MemoryMiB: m.MemoryMiB, HasMIG: m.HasMIG()},
				model: m, alwaysListPlacements: true, GPUState: protocol.GPUState{Minor: i, UncorrectedECCErrors: 0, RecoveryAction: 0}})
		}
	}
	return s
}

func (s *sim) close() {}

func (s *sim) find(id string) *simGPU {
	for _, g := range s.gpus {
		if g.UUID == id {
			return g
		}
	}
	return nil
}

func nvmlError(call string, code int) *protocol.Error {
	return &protocol.Error{Call: call, Code: code, Text: "simulated"}
}

func (s *sim) call(ctx context.Context, r protocol.Request) (protocol.Response, error) {
	if err := ctx.Err(); err != nil {
		return protocol.Response{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var after error
	if s.inject != nil {
		before, err := s.inject(r)
		if before {
			return protocol.Response{}, err
		}
		after = err
	}
	resp, err := s.do(r)
	if protocol.Mutates(r.Op) && err == nil {
		s.calls = append(s.calls, r.Op)
	}
	if after != nil {
		return protocol.Response{}, after
	}
	return resp, err
}

func (s *sim) do(r protocol.Request) (out protocol.Response, err error) {
	switch r.Op {
	case protocol.OpHello:
		if s.initErr != nil {
			return out, s.initErr
		}
		return protocol.Response{Versions: &protocol.Versions{Driver: "580.1"}}, nil
	case protocol.OpCount:
		return protocol.Response{Count: len(s.gpus)}, nil
	case protocol.OpDescribe:
		if g := s.gpus[r.Index]; !g.lost {
			return protocol.Response{GPU: &g.GPUInfo}, nil
		}
		return out, nvmlError(r.Op, protocol.GPULost)
	case protocol.OpEvents:
		out.Events, s.events = s.events, nil
		return out, nil
	}
	g := s.find(r.GPU)
	switch {
	case g == nil:
		return out, nvmlError(r.Op, protocol.NotFound)
	case g.lost:
		return out, nvmlError(r.Op, protocol.GPULost)
	}
	switch r.Op {
	case protocol.OpState:
		l := g.GPUState
		l.GIs = slices.Clone(l.GIs)
		for i := range l.GIs {
			l.GIs[i].CIs = slices.Clone(l.GIs[i].CIs)
		}
		l.Procs = slices.Clone(l.Procs)
		out.State = &l
		return out, nil
	case protocol.OpProfiles:
		for _, p := range g.model.Profiles {
			x := protocol.Profile{Name: "MIG " + p.Name, ID: p.ID, Compute: p.ComputeSlices, MaxInstances: p.MaxPerGPU, SMs: p.SMs, MemoryMiB: p.MemoryMiB, Attr: p.Variant}
			for _, st := range p.Starts {
				if g.alwaysListPlacements || g.MIG {
					x.Placements = append(x.Placements, protocol.Placement{Start: st, Size: p.MemoryUnits})
				}
			}
			out.Profiles = append(out.Profiles, x)
		}
		return out, nil
	case protocol.OpUtilization:
		for _, gi := range r.GIs {
			out.Utilization = append(out.Utilization, protocol.Utilization{GI: gi, Compute: 0.5})
		}
		if len(r.GIs) == 0 {
			out.Utilization = []protocol.Utilization{{GI: protocol.WholeGPU, Compute: 0.25}}
		}
		return out, nil
	}
	return g.change(r)
}

func (g *simGPU) change(r protocol.Request) (out protocol.Response, err error) {
	at := func() *protocol.GPUInstance {
		for i := range g.GIs {
			if g.GIs[i].ID == r.GI {
				return &g.GIs[i]
			}
		}
		return nil
	}
	switch r.Op {
	case protocol.OpSetMIG:
		if g.setMIGError != 0 {
			return out, nvmlError(r.Op, g.setMIGError)
		}
		if len(g.GIs) > 0 || len(g.Procs) > 0 {
			return out, nvmlError(r.Op, protocol.InUse)
		}
		g.MIG, g.MIGPending = r.MIG != g.ignoreSetMIG, r.MIG
	case protocol.OpCreateGI:
		i := slices.IndexFunc(g.model.Profiles, func(p gpu.Profile) bool { return p.ID == r.Profile })
		switch {
		case !g.MIG:
			return out, nvmlError(r.Op, protocol.NotSupported)
		case i < 0 || g.model.Profiles[i].MemoryUnits != r.Size || !slices.Contains(g.model.Profiles[i].Starts, r.Start):
			return out, nvmlError(r.Op, protocol.InvalidArgument)
		}
		var placed []gpu.MIGInstance
		for _, x := range append(slices.Clone(g.GIs), protocol.GPUInstance{Profile: r.Profile, Start: r.Start}) {
			j := slices.IndexFunc(g.model.Profiles, func(p gpu.Profile) bool { return p.ID == x.Profile })
			placed = append(placed, gpu.MIGInstance{Profile: g.model.Profiles[j].Name, Start: x.Start})
		}
		if gpu.NewGeometry(g.model).LayoutViolation(placed) != "" {
			return out, nvmlError(r.Op, protocol.InsufficientResources)
		}
		g.nextGI++
		g.GIs = append(g.GIs, protocol.GPUInstance{ID: g.nextGI, Profile: r.Profile, Start: r.Start, Size: r.Size})
		out.GI = g.nextGI
	case protocol.OpCreateCI:
		x := at()
		if x == nil {
			return out, nvmlError(r.Op, protocol.NotFound)
		}
		if len(x.CIs) > 0 {
			return out, nvmlError(r.Op, protocol.InsufficientResources)
		}
		out.UUID = fmt.Sprintf("MIG-%s-%d", g.UUID, r.GI)
		x.CIs = []protocol.ComputeInstance{{ID: 0, UUID: out.UUID}}
	case protocol.OpDestroyCI:
		x := at()
		switch {
		case x == nil || len(x.CIs) == 0:
			return out, nvmlError(r.Op, protocol.NotFound)
		case len(x.Procs) > 0:
			return out, nvmlError(r.Op, protocol.InUse)
		}
		x.CIs = nil
	case protocol.OpDestroyGI:
		x := at()
		switch {
		case x == nil:
			return out, nvmlError(r.Op, protocol.NotFound)
		case len(x.CIs) > 0 || len(x.Procs) > 0:
			return out, nvmlError(r.Op, protocol.InUse)
		}
		g.GIs = slices.DeleteFunc(g.GIs, func(y protocol.GPUInstance) bool { return y.ID == r.GI })
	default:
		return out, nvmlError(r.Op, protocol.FunctionNotFound)
	}
	return out, nil
}

var wholeSlice = work.Slice{Mode: gpu.ModeWhole, Milli: 1000}

// waitTimeout bounds waitFor.
const waitTimeout = 2 * time.Minute
