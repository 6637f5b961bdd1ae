package query

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/rollout"
)

var (
	admin = Scope{All: true, Role: work.RoleAdmin}
	ann   = Scope{Tenant: "ann", Role: work.RoleTenant}
	bob   = Scope{Tenant: "bob", Role: work.RoleTenant}
	// localBob is bob as a Unix user of the server's machine.
	localBob = Scope{Tenant: "bob", LocalUser: true}
)

var h100 = sync.OnceValue(func() *gpu.Geometry {
	models := gpu.Builtin()
	return gpu.NewGeometry(models[slices.IndexFunc(models, func(m gpu.Model) bool { return m.Key == "H100-80GB" })])
})

// fixture is an engine with pool p and the tenants ann and bob. Its site completes every command immediately.
type fixture struct {
	Reader
	t   testing.TB
	now work.Time
}

func newFixture(t testing.TB, hosts ...gpu.HostInfo) *fixture {
	e := engine.New(engine.Config{Models: []*gpu.Geometry{h100()}})
	f := &fixture{t: t, now: work.TimeOf(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))}
	f.Reader = NewReader(&State{Engine: e, Ledger: accounting.NewLedger(e), Rollouts: &rollout.Controller{}})
	f.setPools(work.Pool{Name: "p", Mode: work.Dynamic})
	f.apply(engine.SetTenant{Tenant: work.Tenant{Name: "ann"}})
	f.apply(engine.SetTenant{Tenant: work.Tenant{Name: "bob"}})
	f.apply(engine.Inventory{Site: "fake", Hosts: hosts})
	return f
}

// newHost returns a host whose GPUs have the IDs NAME0, NAME1 and so on.
func newHost(name string, gpus int) gpu.HostInfo {
	h := gpu.HostInfo{Name: name, Driver: "fake", CPUMilli: 16_000, MemMiB: 1 << 20}
	for i := range gpus {
		h.GPUs = append(h.GPUs, gpu.GPUInfo{ID: fmt.Sprint(name, i), Model: "H100-80GB"})
	}
	return h
}

func (f *fixture) setPools(pools ...work.Pool) {
	f.t.Helper()
	f.apply(engine.SetPools{Pools: pools})
}

func (f *fixture) apply(ev engine.Event) work.TaskID {
	f.t.Helper()
	out := f.state.Step(f.now, ev)
	if out.Err != nil {
		f.t.Fatalf("%+v: %v", ev, out.Err)
	}
	for _, command := range slices.Clone(out.Commands) {
		if done := engine.SuccessEvent(command, slices.Repeat([]string{"device"}, len(command.Slices))); done != nil {
			f.apply(done)
		}
	}
	return out.Task
}

// submit completes a spec with defaults, including the tenant ann, and submits it.
func (f *fixture) submit(gpus string, spec work.Spec) work.TaskID {
	f.t.Helper()
	members := spec.Request.Members
	spec.Request = must(work.ParseGPUs(gpus))
	spec.Request.Members = members
	spec.Tenant = cmp.Or(spec.Tenant, "ann")
	spec.Pool = cmp.Or(spec.Pool, "p")
	spec.Priority = work.Normal
	if !spec.IsExternalLease() {
		spec.Command = []string{"x"}
	}
	return f.apply(engine.Submit{Spec: spec})
}

func (f *fixture) exit(id work.TaskID, exit work.Exit) {
	f.t.Helper()
	f.apply(engine.ProcessExited{Owner: work.Owner{Task: id, Epoch: f.Status(id).Epoch}, Exit: exit})
}

// expect compares values with their JSON encodings, separated by commas.
func (f *fixture) expect(want string, values ...any) {
	f.t.Helper()
	if got := string(must(json.Marshal(values))); got != "["+want+"]" {
		f.t.Errorf("got %s, want [%s]", got, want)
	}
}

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

// code returns the error code of a query's result, or "".
func code(_ any, err error) work.Code {
	if e, ok := errors.AsType[*work.Error](err); ok {
		return e.Code
	}
	return ""
}
