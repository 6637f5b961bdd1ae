package drivertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// fixture wraps the driver under test. Its methods abort the check at the first violation, like t.Fatal.
//
// A slice is a whole GPU, a MIG instance or a share of a GPU. A part is the slices of one task member, which is its owner.
type fixture struct {
	ctx      context.Context
	d        driver.Driver
	hosts    []gpu.HostInfo
	model    gpu.Model
	lastTask work.TaskID
	caseName string // the case that is being checked, for the error
}

// violation is the panic value that aborts a check.
type violation struct{ error }

// withFixture turns a check into a function that returns its violation.
func withFixture(check func(*fixture)) func(context.Context, driver.Driver) error {
	return func(ctx context.Context, d driver.Driver) (err error) {
		defer func() {
			switch r := recover().(type) {
			case nil:
			case violation:
				err = r.error
			default:
				panic(r)
			}
		}()
		fx := &fixture{ctx: ctx, d: d}
		inv := fx.observe()
		fx.require(len(inv.Hosts) >= 2 && len(inv.Hosts[0].GPUs) >= 2 && len(inv.Hosts[1].GPUs) >= 2 && len(inv.Parts) == 0,
			"expected two empty hosts with two GPUs each, got %+v", inv)
		i := slices.IndexFunc(inv.Models, func(m gpu.Model) bool { return m.Key == inv.Hosts[0].GPUs[0].Model })
		fx.require(i >= 0 && inv.Models[i].HasMIG(), "expected a GPU with MIG, got the models %+v", inv.Models)
		fx.hosts, fx.model = inv.Hosts, inv.Models[i]
		check(fx)
		return nil
	}
}

func (fx *fixture) require(ok bool, format string, args ...any) {
	if !ok {
		panic(violation{fmt.Errorf("%s: %s", cmp.Or(fx.caseName, "check"), fmt.Sprintf(format, args...))})
	}
}

func (fx *fixture) newOwner() work.Owner {
	fx.lastTask++
	return work.Owner{Task: fx.lastTask, Epoch: 1}
}

func whole() work.Slice { return work.Slice{Mode: gpu.ModeWhole, Milli: 1000} }

func mig(profile string, start int) work.Slice {
	return work.Slice{Mode: gpu.ModeMIG, Profile: profile, Start: start}
}

func share(milli int, mem int64) work.Slice {
	return work.Slice{Mode: gpu.ModeShared, Share: &work.Share{Milli: milli, MemMiB: mem}, Milli: milli}
}

// smallMIG is an instance of the smallest profile, at one of its placements.
func (fx *fixture) smallMIG(placement int) work.Slice {
	return mig(fx.model.Profiles[0].Name, fx.model.Profiles[0].Starts[placement])
}

// part returns the argument of CreateSlices that puts slice i on GPU i of a host.
func (fx *fixture) part(o work.Owner, host int, slices ...work.Slice) driver.Part {
	p := driver.Part{Owner: o, Tenant: "a", Host: fx.hosts[host].Name}
	for i, s := range slices {
		p.Slices = append(p.Slices, driver.Slice{GPUID: fx.hosts[host].GPUs[i].ID, Slice: s})
	}
	return p
}

// partOnGPU returns a part with a new owner, whose slices are all on one GPU.
func (fx *fixture) partOnGPU(host, index int, slices ...work.Slice) driver.Part {
	p := fx.part(fx.newOwner(), host)
	for _, s := range slices {
		p.Slices = append(p.Slices, driver.Slice{GPUID: fx.hosts[host].GPUs[index].ID, Slice: s})
	}
	return p
}

// createSlices allocates p's slices, requires success, and returns one device for each slice.
func (fx *fixture) createSlices(p driver.Part) []string {
	devices, err := fx.d.CreateSlices(fx.ctx, p)
	fx.require(err == nil && len(devices) == len(p.Slices), "creating %+v gave %v, %v", p, devices, err)
	return slices.Clone(devices)
}

func (fx *fixture) free(parts ...driver.Part) {
	for _, p := range parts {
		err := fx.d.Free(fx.ctx, p.Host, p.Owner)
		fx.require(err == nil, "freeing %s: %v", p.Owner, err)
	}
}

func (fx *fixture) observe() driver.Inventory {
	inv, err := fx.d.Observe(fx.ctx)
	fx.require(err == nil, "observing: %v", err)
	return inv
}

func (fx *fixture) expectDevices(p driver.Part, want []string) {
	got := fx.createSlices(p)
	fx.require(slices.Equal(got, want), "%+v has the devices %v, want %v", p, got, want)
}

func (fx *fixture) expectRefusal(p driver.Part, want ...driver.Code) {
	_, err := fx.d.CreateSlices(fx.ctx, p)
	e, ok := errors.AsType[*driver.Error](err)
	fx.require(ok && slices.Contains(want, e.Code), "creating %+v: got %v, want an error of %v", p, err, want)
}

// expectObserved requires that Observe reports exactly these parts, each on its host.
func (fx *fixture) expectObserved(parts ...driver.Part) {
	got := fx.observe().Parts
	fx.require(len(got) == len(parts), "observed parts %v, want %+v", got, parts)
	for _, p := range parts {
		fx.require(slices.Contains(got, driver.ObservedPart{Host: p.Host, Owner: p.Owner}), "observed parts %v, want %s on %s too",
			got, p.Owner, p.Host)
	}
}

func (fx *fixture) expectSamples(n int) []driver.Sample {
	got, err := fx.d.Usage(fx.ctx)
	fx.require(err == nil && len(got) == n, "want %d samples, got %+v, %v", n, got, err)
	return got
}
