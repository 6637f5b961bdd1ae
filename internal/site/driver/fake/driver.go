package fake

import (
	"context"
	"encoding/hex"
	"fmt"
	"hash/fnv"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Options configures a Driver. Zero values select the defaults.
type Options struct {
	Times Times                  // default DefaultTimes; negative values mean no delay
	Load  func(driver.Part) Load // default LoadOf
}

// Load is the simulated utilization of a part: the GPU slices that one member of a task holds.
type Load struct {
	Compute float64 // mean share of the part's compute in use, 0 to 1
	Memory  float64 // share of the part's memory in use, 0 to 1
}

// LoadOf returns a steady pseudo-random load for each task. It is skewed towards idle, as in production traces
// (median utilization under 5 %, mean 16 %).
func LoadOf(p driver.Part) Load {
	x := noise(uint64(p.Owner.Task), 1)
	return Load{Compute: x * x * x, Memory: 0.1 + 0.8*noise(uint64(p.Owner.Task), 2)}
}

// Driver is a driver.Driver over simulated hardware, with latencies and fault injection.
//
// It allocates parts. A part is the set of slices of one task member (its work.Owner), and a slice is a whole GPU, a
// MIG instance, or a share (a fraction of a GPU without MIG).
type Driver struct {
	load func(driver.Part) Load

	mu     sync.Mutex
	hw     *Hardware
	closed bool
	faults faults
}

// faults holds the injected faults.
type faults struct {
	createErr             driver.Code
	createFailures        int             // how many more allocations fail with createErr
	partialCreateFailures int             // how many more allocations fail halfway
	partialFreeFailures   int             // how many more Free calls fail halfway
	removed               map[string]bool // by host
	unreachable           map[string]bool // by host
	delay                 time.Duration   // added to each call; if negative, calls hang until their context ends
	verdicts              map[string]driver.Verdict
	reported              map[string][]driver.Fault // by GPU, the oldest first
	sharing               string                    // the sharing mode of every host
}

// New returns a driver with no allocations.
func New(hosts []gpu.HostInfo, models []gpu.Model, o Options) (*Driver, error) {
	if o.Times == (Times{}) {
		o.Times = DefaultTimes()
	}
	if o.Load == nil {
		o.Load = LoadOf
	}
	hw, err := NewHardware(hosts, models, o.Times)
	if err != nil {
		return nil, err
	}
	return &Driver{
		hw:   hw,
		load: o.Load,
		faults: faults{
			removed:     map[string]bool{},
			unreachable: map[string]bool{},
			verdicts:    map[string]driver.Verdict{},
			reported:    map[string][]driver.Fault{},
		},
	}, nil
}

// sleep waits for t, or until ctx ends.
func sleep(ctx context.Context, t time.Duration) error {
	if t <= 0 {
		return ctx.Err()
	}
	select {
	case <-time.After(t):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// beginCall applies the injected delay, and fails if the driver is closed or the host unreachable.
func (d *Driver) beginCall(ctx context.Context, host string) error {
	d.mu.Lock()
	delay := d.faults.delay
	gone := d.faults.removed[host] || d.faults.unreachable[host]
	closed := d.closed
	d.mu.Unlock()
	if delay < 0 {
		<-ctx.Done()
	}
	if err := sleep(ctx, delay); err != nil {
		return err
	}
	switch {
	case closed:
		return driver.ErrForbidden.Errorf("the driver was closed")
	case gone:
		return driver.ErrNoDevice.Errorf("host %s does not answer", host)
	}
	return nil
}

// CreateSlices implements driver.Driver.
func (d *Driver) CreateSlices(ctx context.Context, p driver.Part) ([]string, error) {
	if err := d.beginCall(ctx, p.Host); err != nil {
		return nil, err
	}
	d.mu.Lock()
	devices, took, err := d.createSlices(p)
	d.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return devices, sleep(ctx, took)
}

// createSlices allocates or resizes a part, and returns its device names and the simulated latency. Injected failures
// affect only new parts. d.mu is held.
func (d *Driver) createSlices(p driver.Part) ([]string, time.Duration, error) {
	existing := d.hw.parts[p.Owner]
	if existing == nil && d.faults.createFailures > 0 {
		d.faults.createFailures--
		return nil, 0, d.faults.createErr.Errorf("injected failure")
	}
	// To fail halfway, create only the first half of the slices, and then return an error without removing them.
	failHalfway := existing == nil && d.faults.partialCreateFailures > 0 && len(p.Slices) > 0
	if failHalfway {
		d.faults.partialCreateFailures--
		p.Slices = p.Slices[:(len(p.Slices)+1)/2]
	}

	took, err := d.hw.CreateSlices(p)
	if err != nil {
		return nil, 0, err
	}
	stored := d.hw.parts[p.Owner]
	// Keep the request and its device names, for Observe, Usage, Access and repeated calls.
	if stored.created == nil {
		stored.created = &p
	}
	stored.created.Slices = slices.Clone(p.Slices) // A resize changes them.
	if failHalfway {
		stored.partiallyApplied = true
		return nil, 0, driver.ErrPartiallyApplied.Errorf("%d slices of %s were made, then the driver failed",
			len(p.Slices), p.Owner)
	}
	var devices []string
	for _, s := range p.Slices {
		devices = append(devices, device(p.Owner, s))
	}
	return devices, took, nil
}

// device names a slice as CUDA_VISIBLE_DEVICES does.
func device(o work.Owner, s driver.Slice) string {
	if s.Mode != gpu.ModeMIG {
		return s.GPUID
	}
	h := fnv.New128a()
	fmt.Fprint(h, s.GPUID, s.Profile, s.Start, o)
	x := hex.EncodeToString(h.Sum(nil))
	return "MIG-" + x[:8] + "-" + x[8:12] + "-5" + x[13:16] + "-8" + x[17:20] + "-" + x[20:]
}

// Free implements driver.Driver.
func (d *Driver) Free(ctx context.Context, host string, o work.Owner) error {
	if err := d.beginCall(ctx, host); err != nil {
		return err
	}
	d.mu.Lock()
	took, err := d.free(host, o)
	d.mu.Unlock()
	if err != nil {
		return err
	}
	return sleep(ctx, took)
}

// free releases a part and returns the simulated latency. An injected partial failure destroys the MIG compute
// instances (CIs) that have no processes, and leaves their GPU instances (GIs). d.mu is held.
func (d *Driver) free(host string, o work.Owner) (time.Duration, error) {
	p := d.hw.parts[o]
	if p != nil && d.faults.partialFreeFailures > 0 {
		d.faults.partialFreeFailures--
		p.partiallyApplied = true // A repeated CreateSlices must not report success.
		for _, b := range p.boards {
			for i, g := range b.held {
				if g.owner == o && g.procs == 0 {
					b.held[i].hasCI = false // The GPU instance remains.
				}
			}
		}
		return 0, driver.ErrPartiallyApplied.Errorf("the compute instances of %s were destroyed, then the driver failed", o)
	}
	return d.hw.Free(host, o)
}

// Access implements driver.Driver. Fake GPUs need no device nodes. An unknown owner is not an error, because another
// server process may have allocated its slices.
func (d *Driver) Access(_ context.Context, _ string, o work.Owner) (driver.Access, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var a driver.Access
	p, ok := d.hw.parts[o]
	if !ok {
		return a, nil
	}
	for _, h := range d.hw.hosts {
		if h.Name != p.created.Host {
			continue
		}
		for _, s := range p.created.Slices {
			index := slices.IndexFunc(h.GPUs, func(g gpu.GPUInfo) bool { return g.ID == s.GPUID })
			a.GPUs = append(a.GPUs, driver.Device{UUID: s.GPUID, Index: index, Minor: -1, MIG: s.Mode == gpu.ModeMIG})
		}
	}
	return a, nil
}

// Observe implements driver.Driver.
func (d *Driver) Observe(ctx context.Context) (driver.Inventory, error) {
	if err := d.beginCall(ctx, ""); err != nil {
		return driver.Inventory{}, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	inv := driver.Inventory{Models: slices.Clone(d.hw.models)}
	for _, h := range d.hw.hosts {
		if d.faults.unreachable[h.Name] {
			inv.Unreachable = append(inv.Unreachable, h.Name)
		}
		if !d.reachable(h.Name) {
			continue
		}
		h.Sharing = d.faults.sharing
		inv.Hosts = append(inv.Hosts, h)
		for _, g := range h.GPUs {
			d.appendHealth(&inv, g.ID)
		}
	}
	for _, o := range d.owners() {
		if p := d.hw.parts[o]; d.reachable(p.created.Host) {
			inv.Parts = append(inv.Parts, driver.ObservedPart{Host: p.created.Host, Owner: o})
		}
	}
	return inv, nil
}

func (d *Driver) reachable(host string) bool {
	return !d.faults.removed[host] && !d.faults.unreachable[host]
}

func (d *Driver) owners() []work.Owner {
	return slices.SortedFunc(maps.Keys(d.hw.parts), driver.CompareOwners)
}

// Usage implements driver.Driver. Utilization oscillates around the part's mean load.
func (d *Driver) Usage(ctx context.Context) ([]driver.Sample, error) {
	if err := d.beginCall(ctx, ""); err != nil {
		return nil, err
	}
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	var out []driver.Sample
	for _, o := range d.owners() {
		p := d.hw.parts[o]
		if !d.reachable(p.created.Host) {
			continue
		}
		load := d.load(*p.created)
		for _, s := range p.created.Slices {
			sample := driver.Sample{At: now, GPUID: s.GPUID, Owner: o, Compute: -1, MemMiB: -1, Procs: -1} // -1 = unknown
			if s.Share != nil {
				sample.ShareMiB = s.Share.MemMiB
			}
			if b := d.hw.boards[s.GPUID]; b.lostReason == "" { // The usage of a lost GPU stays unknown.
				wobble := 1 + 0.2*math.Sin(float64(now.Unix())/7+float64(o.Task))
				sample.Compute = min(max(load.Compute*wobble, 0), 1)
				limit := memoryOf(b, s)
				sample.MemMiB = int64(load.Memory * float64(limit))
				if s.Share != nil { // A share can overrun its memory, up to the GPU's.
					limit = b.geo.Model.MemoryMiB
				}
				sample.MemMiB = min(sample.MemMiB, limit)
				sample.Procs = 1
			}
			out = append(out, sample)
		}
	}
	return out, nil
}

func memoryOf(b *Board, s driver.Slice) int64 {
	switch s.Mode {
	case gpu.ModeMIG:
		if p, ok := b.geo.Model.Profile(s.Profile); ok {
			return p.MemoryMiB
		}
	case gpu.ModeShared:
		return s.Share.MemMiB
	case gpu.ModeWhole, gpu.ModeFree: // All of the GPU's memory counts.
	}
	return b.geo.Model.MemoryMiB
}

// noise hashes its arguments to a number in [0, 1).
func noise(a, b uint64) float64 {
	x := a*0x9e3779b97f4a7c15 + b*0xbf58476d1ce4e5b9
	x ^= x >> 31
	x *= 0x94d049bb133111eb
	x ^= x >> 29
	return float64(x>>11) / (1 << 53)
}

// Close implements driver.Driver.
func (d *Driver) Close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.closed = true
	return nil
}
