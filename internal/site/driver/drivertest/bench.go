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

// bench is a driver under test. Its methods end the check at the first broken rule, as t.Fatal would.
type bench struct {
	ctx    context.Context //nolint:containedctx // of the one check that it serves
	d      driver.Driver
	hosts  []gpu.HostInfo
	model  gpu.Model
	next   work.TaskID
	during string // the case that is being checked, for the error
}

// violation is the panic with which a bench ends its check.
type violation struct{ error }

// onBench turns a check into a function that returns its violation.
func onBench(check func(*bench)) func(context.Context, driver.Driver) error {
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
		b := &bench{ctx: ctx, d: d}
		inv := b.observe()
		b.require(len(inv.Hosts) >= 2 && len(inv.Hosts[0].GPUs) >= 2 && len(inv.Hosts[1].GPUs) >= 2 && len(inv.Parts) == 0,
			"expected two empty hosts with two GPUs each, got %+v", inv)
		i := slices.IndexFunc(inv.Models, func(m gpu.Model) bool { return m.Key == inv.Hosts[0].GPUs[0].Model })
		b.require(i >= 0 && inv.Models[i].HasMIG(), "expected a GPU with MIG, got the models %+v", inv.Models)
		b.hosts, b.model = inv.Hosts, inv.Models[i]
		check(b)
		return nil
	}
}

func (b *bench) require(ok bool, format string, args ...any) {
	if !ok {
		panic(violation{fmt.Errorf("%s: %s", cmp.Or(b.during, "check"), fmt.Sprintf(format, args...))})
	}
}

func (b *bench) owner() work.Owner {
	b.next++
	return work.Owner{Task: b.next, Epoch: 1}
}

func whole() work.Slice { return work.Slice{Mode: gpu.ModeWhole, Milli: 1000} }

func mig(profile string, start int) work.Slice {
	return work.Slice{Mode: gpu.ModeMIG, Profile: profile, Start: start}
}

func share(milli int, mem int64) work.Slice {
	return work.Slice{Mode: gpu.ModeShared, Share: &work.Share{Milli: milli, MemMiB: mem}, Milli: milli}
}

// small is an instance of the smallest profile, at one of its placements.
func (b *bench) small(placement int) work.Slice {
	return mig(b.model.Profiles[0].Name, b.model.Profiles[0].Starts[placement])
}

// part asks for slices, one on each of the host's GPUs in turn.
func (b *bench) part(o work.Owner, host int, slices ...work.Slice) driver.Part {
	p := driver.Part{Owner: o, Tenant: "a", Host: b.hosts[host].Name}
	for i, s := range slices {
		p.Slices = append(p.Slices, driver.Slice{GPUID: b.hosts[host].GPUs[i].ID, Slice: s})
	}
	return p
}

// on asks for slices of one GPU, for a new owner.
func (b *bench) on(host, index int, slices ...work.Slice) driver.Part {
	p := b.part(b.owner(), host)
	for _, s := range slices {
		p.Slices = append(p.Slices, driver.Slice{GPUID: b.hosts[host].GPUs[index].ID, Slice: s})
	}
	return p
}

// carve returns one device for each slice.
func (b *bench) carve(p driver.Part) []string {
	devices, err := b.d.Carve(b.ctx, p)
	b.require(err == nil && len(devices) == len(p.Slices), "carving %+v gave %v, %v", p, devices, err)
	return slices.Clone(devices)
}

func (b *bench) free(parts ...driver.Part) {
	for _, p := range parts {
		err := b.d.Free(b.ctx, p.Host, p.Owner)
		b.require(err == nil, "freeing %s: %v", p.Owner, err)
	}
}

func (b *bench) observe() driver.Inventory {
	inv, err := b.d.Observe(b.ctx)
	b.require(err == nil, "observing: %v", err)
	return inv
}

func (b *bench) expectDevices(p driver.Part, want []string) {
	got := b.carve(p)
	b.require(slices.Equal(got, want), "%+v has the devices %v, want %v", p, got, want)
}

func (b *bench) expectRefusal(p driver.Part, want ...driver.Code) {
	_, err := b.d.Carve(b.ctx, p)
	e, is := errors.AsType[*driver.Error](err)
	b.require(is && slices.Contains(want, e.Code), "carving %+v: got %v, want an error of %v", p, err, want)
}

// expectStanding requires that the driver shows exactly these parts, each on its host.
func (b *bench) expectStanding(parts ...driver.Part) {
	got := b.observe().Parts
	b.require(len(got) == len(parts), "%v stand, want %+v", got, parts)
	for _, p := range parts {
		b.require(slices.Contains(got, driver.Seen{Host: p.Host, Owner: p.Owner}), "%v stand, want %s on %s too", got, p.Owner, p.Host)
	}
}

func (b *bench) expectSamples(n int) []driver.Sample {
	got, err := b.d.Usage(b.ctx)
	b.require(err == nil && len(got) == n, "%d slices stand, sampled are %+v, %v", n, got, err)
	return got
}
