package fake_test

import (
	"context"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/drivertest"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// odd is a model whose compute slices run out before its memory units, unlike on any known GPU. Its instance limit
// is reached before either.
var odd = gpu.Model{Key: "odd", MemoryUnits: 8, ComputeSlices: 3, MemoryMiB: 8000, Profiles: []gpu.Profile{
	{Name: "2g", ComputeSlices: 2, MemoryUnits: 2, Starts: []int{0, 2, 4, 6}, MaxPerGPU: 4, MemoryMiB: 2000},
	{Name: "1g", ComputeSlices: 1, MemoryUnits: 1, Starts: []int{0, 1, 2, 3, 4, 5, 6, 7}, MaxPerGPU: 2, MemoryMiB: 1000},
}}

// TestComputeRunsOut: free memory units are not enough.
func TestComputeRunsOut(t *testing.T) {
	hw, err := fake.NewHardware([]gpu.HostInfo{{Name: "h", GPUs: []gpu.GPUInfo{{ID: "g", Model: "odd"}}}}, []gpu.Model{odd}, noTime)
	if err != nil {
		t.Fatal(err)
	}
	b := hw.Board("g")
	if err := b.SetMIG(true); err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct {
		profile string
		start   int
		want    driver.Code
	}{{"2g", 0, ""}, {"2g", 2, driver.ErrOverlap}, {"1g", 4, ""}, {"1g", 5, driver.ErrOverlap}, {"1g", -1, driver.ErrIllegal}, {"1g", 8, driver.ErrIllegal}} {
		if _, err := b.CreateGI(x.profile, x.start); (err == nil) != (x.want == "") || err != nil && !is(err, x.want) {
			t.Errorf("%s at %d: got %v, want %q", x.profile, x.start, err, x.want)
		}
	}
	if err := b.DestroyGI(1); err != nil { // compute comes back with it
		t.Fatal(err)
	}
	if _, err := b.CreateGI("1g", 5); err != nil {
		t.Error(err)
	}
	if _, err := b.CreateGI("1g", 6); !is(err, driver.ErrOverlap) {
		t.Errorf("a third 1g instance with a limit of two: got %v", err)
	}
}

// TestModes checks that whole, shared and MIG allocations exclude each other.
func TestModes(t *testing.T) {
	ctx := t.Context()
	shareOf := func(milli int, mem int64) work.Slice {
		return work.Slice{Mode: gpu.ModeShared, Share: &work.Share{Milli: milli, MemMiB: mem}}
	}
	for _, x := range []struct {
		what         string
		first, other work.Slice
		want         driver.Code
	}{
		{"whole on MIG", migSlice, wholeSlice, driver.ErrMode}, {"a share on MIG", migSlice, shareOf(1, 0), driver.ErrMode},
		{"MIG on whole", wholeSlice, migSlice, driver.ErrMode}, {"a share on whole", wholeSlice, shareOf(1, 0), driver.ErrOverlap},
		{"MIG on a share", shareOf(1, 0), migSlice, driver.ErrMode}, {"whole on a share", shareOf(1, 0), wholeSlice, driver.ErrOverlap},
		{"1001 milli", shareOf(400, 0), shareOf(601, 0), driver.ErrOverlap}, {"1000 milli", shareOf(400, 0), shareOf(600, 0), ""},
		{"milli overflow", shareOf(400, 0), shareOf(math.MaxInt, 0), driver.ErrOverlap},
		{"all memory", shareOf(1, 1), shareOf(1, 81558), ""}, {"a MiB more", shareOf(1, 1), shareOf(1, 81559), driver.ErrOverlap},
		{"memory overflow", shareOf(1, 1), shareOf(1, math.MaxInt64), driver.ErrOverlap},
		{"an empty share", shareOf(1, 1), shareOf(0, 1), driver.ErrIllegal}, {"negative memory", shareOf(1, 1), shareOf(1, -1), driver.ErrIllegal},
		{"a share without its size", shareOf(1, 1), work.Slice{Mode: gpu.ModeShared}, driver.ErrIllegal},
		{"no mode", shareOf(1, 1), work.Slice{}, driver.ErrIllegal},
	} {
		d := open(t, "1xH100-80GB", noTime)
		if _, err := d.CreateSlices(ctx, part(owner(1), d, x.first)); err != nil {
			t.Fatal(err)
		}
		_, err := d.CreateSlices(ctx, part(owner(2), d, x.other))
		if (err == nil) != (x.want == "") || err != nil && !is(err, x.want) {
			t.Errorf("%s: got %v, want %q", x.what, err, x.want)
		}
		p := part(owner(1), d)
		if err := d.Free(ctx, p.Host, owner(1)); err != nil {
			t.Errorf("%s: %v", x.what, err)
		}
		if err := d.Free(ctx, p.Host, owner(2)); err != nil {
			t.Errorf("%s: %v", x.what, err)
		}
		if _, err := d.CreateSlices(ctx, part(owner(3), d, wholeSlice)); err != nil {
			t.Errorf("%s: an allocation leaked: %v", x.what, err)
		}
	}
}

// TestBoardInUse: MIG mode does not change under a whole GPU or a share, and a
// process keeps its compute instance.
func TestBoardInUse(t *testing.T) {
	for _, s := range []work.Slice{wholeSlice, {Mode: gpu.ModeShared, Share: &work.Share{Milli: 1}}} {
		hosts, err := fake.ParseHosts("1xH100-80GB")
		if err != nil {
			t.Fatal(err)
		}
		hw, err := fake.NewHardware(hosts, gpu.Builtin(), noTime)
		if err != nil {
			t.Fatal(err)
		}
		id := hosts[0].GPUs[0].ID
		if _, err := hw.CreateSlices(driver.Part{Owner: owner(1), Host: hosts[0].Name, Slices: []driver.Slice{{GPUID: id, Slice: s}}}); err != nil {
			t.Fatal(err)
		}
		if err := hw.Board(id).SetMIG(true); !is(err, driver.ErrInUse) {
			t.Errorf("MIG on under %s: got %v", s, err)
		}
	}
	d := open(t, "1xH100-80GB", noTime)
	p := part(owner(1), d, migSlice)
	if _, err := d.CreateSlices(t.Context(), p); err != nil {
		t.Fatal(err)
	}
	d.SetProcesses(p.Owner, 2)
	for range 2 {
		if err := d.Free(t.Context(), p.Host, p.Owner); !is(err, driver.ErrInUse) {
			t.Errorf("destroying a compute instance in use: got %v", err)
		}
		if devices, err := d.CreateSlices(t.Context(), p); err != nil || len(devices) != 1 {
			t.Errorf("a repeated CreateSlices returns %v, %v", devices, err)
		}
	}
}

// TestCarveAfterPartialFree checks that CreateSlices does not report success for a partially freed part.
func TestCarveAfterPartialFree(t *testing.T) {
	ctx := t.Context()
	d := open(t, "1xH100-80GB", noTime)
	p := part(owner(1), d, migSlice)
	if _, err := d.CreateSlices(ctx, p); err != nil {
		t.Fatal(err)
	}
	d.FailFreesHalfway(1)
	if err := d.Free(ctx, p.Host, p.Owner); !is(err, driver.ErrPartiallyApplied) {
		t.Fatal(err)
	}
	if devices, err := d.CreateSlices(ctx, p); !is(err, driver.ErrPartiallyApplied) {
		t.Errorf("CreateSlices after a partial Free returned %v, %v", devices, err)
	}
	if err := d.Free(ctx, p.Host, p.Owner); err != nil {
		t.Fatal(err)
	}
	if _, err := d.CreateSlices(ctx, p); !is(err, driver.ErrFreed) {
		t.Errorf("CreateSlices after Free returned %v", err)
	}
}

// TestLostGPUOfSeveral: when one GPU of a part comes back empty, nothing of the
// part is left on the others, not even where processes were.
func TestLostGPUOfSeveral(t *testing.T) {
	ctx := t.Context()
	d := open(t, "2xH100-80GB", noTime)
	p := part(owner(1), d, wholeSlice, migSlice)
	if _, err := d.CreateSlices(ctx, p); err != nil {
		t.Fatal(err)
	}
	d.SetProcesses(p.Owner, 1)
	d.LoseGPU(p.Slices[0].GPUID, "XID 79")
	d.LoseGPU(p.Slices[0].GPUID, "")
	if err := d.Free(ctx, p.Host, p.Owner); err != nil {
		t.Fatal(err)
	}
	if _, err := d.CreateSlices(ctx, part(owner(2), d, wholeSlice, wholeSlice)); err != nil {
		t.Errorf("an allocation leaked: %v", err)
	}
}

// TestSuiteCatchesMore injects the bugs that need state of their own.
func TestSuiteCatchesMore(t *testing.T) {
	ctx := context.Background()
	for name, b := range map[string]func() buggyDriver{
		"reorders devices": func() buggyDriver {
			return buggyDriver{carve: func(d driver.Driver, p driver.Part) ([]string, error) {
				devices, err := d.CreateSlices(ctx, p)
				sorted := slices.Clone(devices)
				slices.Sort(sorted)
				return sorted, err
			}}
		},
		"leaks a slice when the next is rejected": func() buggyDriver {
			return buggyDriver{carve: func(d driver.Driver, p driver.Part) ([]string, error) {
				devices, err := d.CreateSlices(ctx, p)
				if err != nil && len(p.Slices) > 1 {
					hidden := p
					hidden.Owner.Epoch, hidden.Slices = 99, p.Slices[:1]
					d.CreateSlices(ctx, hidden) //nolint:errcheck // the fault
				}
				return devices, err
			}}
		},
		"is not idempotent": func() buggyDriver {
			made := map[work.Owner]bool{}
			return buggyDriver{carve: func(d driver.Driver, p driver.Part) ([]string, error) {
				if made[p.Owner] {
					return nil, &driver.Error{Code: driver.ErrOverlap, Msg: "the place is taken"}
				}
				devices, err := d.CreateSlices(ctx, p)
				made[p.Owner] = err == nil
				return devices, err
			}}
		},
		"frees its neighbour too": func() buggyDriver {
			return buggyDriver{free: func(d driver.Driver, host string, o work.Owner) error {
				next := o
				next.Task++
				d.Free(ctx, host, next) //nolint:errcheck // the fault
				return d.Free(ctx, host, o)
			}}
		},
		"ignores resizes": func() buggyDriver {
			made := map[work.Owner][]string{}
			return buggyDriver{carve: func(d driver.Driver, p driver.Part) ([]string, error) {
				if devices := made[p.Owner]; devices != nil {
					return devices, nil
				}
				devices, err := d.CreateSlices(ctx, p)
				made[p.Owner] = devices
				return devices, err
			}}
		},
		"resizes by freeing and recreating": func() buggyDriver {
			made := map[work.Owner]driver.Part{}
			epochs := uint32(1)
			return buggyDriver{carve: func(d driver.Driver, p driver.Part) ([]string, error) {
				old, stood := made[p.Owner]
				if !stood || len(old.Slices) != len(p.Slices) || slices.EqualFunc(old.Slices, p.Slices, func(a, b driver.Slice) bool { return a.Milli == b.Milli }) {
					devices, err := d.CreateSlices(ctx, p)
					if err == nil {
						made[p.Owner] = p
					}
					return devices, err
				}
				if err := d.Free(ctx, p.Host, old.Owner); err != nil {
					return nil, err
				}
				epochs++
				p.Owner.Epoch = epochs
				return d.CreateSlices(ctx, p)
			}}
		},
		"samples a slice twice": func() buggyDriver {
			return buggyDriver{usage: func(s []driver.Sample) []driver.Sample { return append(s, s...) }}
		},
	} {
		var caught []string
		for _, c := range drivertest.Checks() {
			d := b()
			d.Driver = open(t, "2x2xH100-80GB", noTime)
			if c.Run(ctx, d) != nil {
				caught = append(caught, c.Name)
			}
		}
		if len(caught) == 0 {
			t.Errorf("a driver that %s passes the suite", name)
		}
		t.Logf("%s: caught by %q", name, caught)
	}
}

// TestResizeKeepsProcesses also checks that a resize takes as long as its slowest changed GPU.
func TestResizeKeepsProcesses(t *testing.T) {
	ctx := t.Context()
	d := open(t, "1xH100-80GB", noTime)
	p := part(owner(1), d, wholeSlice)
	if _, err := d.CreateSlices(ctx, p); err != nil {
		t.Fatal(err)
	}
	d.SetProcesses(p.Owner, 3)
	p.Slices[0].Slice = work.Slice{Mode: gpu.ModeShared, Share: &work.Share{Milli: 300, MemMiB: 1000}, Milli: 300}
	if _, err := d.CreateSlices(ctx, p); err != nil {
		t.Fatal(err)
	}
	if err := d.Free(ctx, p.Host, p.Owner); !is(err, driver.ErrInUse) {
		t.Errorf("resized under its processes, a free returned %v", err)
	}
	if use, err := d.Usage(ctx); err != nil || len(use) != 1 || use[0].MemMiB > 1000 {
		t.Errorf("a share of 1000 MiB is sampled as %+v, %v", use, err)
	}
	d.LoseGPU(p.Slices[0].GPUID, "XID 79")
	if _, err := d.CreateSlices(ctx, p); err != nil {
		t.Errorf("a repeated carve on a lost GPU returned %v", err)
	}
	p.Slices[0].Slice = wholeSlice
	if _, err := d.CreateSlices(ctx, p); !is(err, driver.ErrLost) {
		t.Errorf("a resize on a lost GPU returned %v", err)
	}

	hosts, err := fake.ParseHosts("2xH100-80GB")
	if err != nil {
		t.Fatal(err)
	}
	times := fake.DefaultTimes()
	hw, err := fake.NewHardware(hosts, gpu.Builtin(), times)
	if err != nil {
		t.Fatal(err)
	}
	shareOf := func(milli int) work.Slice {
		return work.Slice{Mode: gpu.ModeShared, Share: &work.Share{Milli: milli}, Milli: milli}
	}
	for _, x := range []struct {
		a, b work.Slice
		want time.Duration
	}{{wholeSlice, shareOf(10), max(times.Whole, times.Share)}, {wholeSlice, shareOf(10), 0}, {shareOf(10), shareOf(10), times.Share},
		{wholeSlice, shareOf(10), times.Whole}, {shareOf(10), wholeSlice, max(times.Whole, times.Share)}} {
		took, err := hw.CreateSlices(driver.Part{Owner: owner(1), Host: hosts[0].Name, Slices: []driver.Slice{
			{GPUID: hosts[0].GPUs[0].ID, Slice: x.a}, {GPUID: hosts[0].GPUs[1].ID, Slice: x.b}}})
		if err != nil || took != x.want {
			t.Errorf("%s and %s took %s, %v, want %s", x.a, x.b, took, err, x.want)
		}
	}
}

// TestGPUsArePreparedInParallel: a part takes as long as its slowest GPU.
func TestGPUsArePreparedInParallel(t *testing.T) {
	hosts, err := fake.ParseHosts("2xH100-80GB")
	if err != nil {
		t.Fatal(err)
	}
	hw, err := fake.NewHardware(hosts, gpu.Builtin(), fake.DefaultTimes())
	if err != nil {
		t.Fatal(err)
	}
	took, err := hw.CreateSlices(driver.Part{Owner: owner(1), Host: hosts[0].Name, Slices: []driver.Slice{
		{GPUID: hosts[0].GPUs[0].ID, Slice: migSlice}, {GPUID: hosts[0].GPUs[1].ID, Slice: wholeSlice}}})
	if want := fake.DefaultTimes().SetMIG + fake.DefaultTimes().Create; err != nil || took != want {
		t.Errorf("took %s, %v, want %s", took, err, want)
	}
}

// TestFreedAreForgotten: the memory of freed owners is bounded, oldest first.
func TestFreedAreForgotten(t *testing.T) {
	const kept = 1 << 16
	hosts, err := fake.ParseHosts("1xH100-80GB")
	if err != nil {
		t.Fatal(err)
	}
	hw, err := fake.NewHardware(hosts, gpu.Builtin(), noTime)
	if err != nil {
		t.Fatal(err)
	}
	for n := range work.TaskID(kept + 2) { // 0 and 1 are forgotten
		if _, err := hw.Free(hosts[0].Name, owner(n)); err != nil {
			t.Fatal(err)
		}
	}
	for n, want := range map[work.TaskID]driver.Code{1: "", 2: driver.ErrFreed, kept + 1: driver.ErrFreed} {
		p := driver.Part{Owner: owner(n), Host: hosts[0].Name, Slices: []driver.Slice{{GPUID: hosts[0].GPUs[0].ID, Slice: wholeSlice}}}
		if _, err := hw.CreateSlices(p); (err == nil) != (want == "") || err != nil && !is(err, want) {
			t.Errorf("owner %d: got %v, want %q", n, err, want)
		}
	}
}

// TestLostHostIsSilent: nothing of a host that does not answer is sampled.
func TestLostHostIsSilent(t *testing.T) {
	d := open(t, "2x1xH100-80GB", noTime)
	p := part(owner(1), d, wholeSlice)
	if _, err := d.CreateSlices(t.Context(), p); err != nil {
		t.Fatal(err)
	}
	for _, lost := range []bool{true, false} {
		d.LoseHost(p.Host, lost)
		if use, err := d.Usage(t.Context()); err != nil || (len(use) == 0) != lost {
			t.Errorf("host lost = %t: sampled %+v, %v", lost, use, err)
		}
	}
}

// TestTooManyHosts: shapes are bounded together, not each alone.
func TestTooManyHosts(t *testing.T) {
	if _, err := fake.ParseHosts("60000x1xT4,60000x1xT4"); err == nil {
		t.Error("120,000 hosts were made")
	}
}
