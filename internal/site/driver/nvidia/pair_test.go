package nvidia

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/drivertest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// pair combines two drivers, because the conformance suite needs two hosts.
type pair struct{ a, b driver.Driver }

func (p pair) of(host string) driver.Driver {
	if host == "two" {
		return p.b
	}
	return p.a
}

func (p pair) CreateSlices(ctx context.Context, x driver.Part) ([]string, error) {
	return p.of(x.Host).CreateSlices(ctx, x)
}

func (p pair) Free(ctx context.Context, host string, o work.Owner) error {
	return p.of(host).Free(ctx, host, o)
}

func (p pair) Access(ctx context.Context, host string, o work.Owner) (driver.Access, error) {
	return p.of(host).Access(ctx, host, o)
}

func (p pair) Observe(ctx context.Context) (driver.Inventory, error) {
	x, err := p.a.Observe(ctx)
	if err != nil {
		return x, err
	}
	y, err := p.b.Observe(ctx)
	x.Hosts, x.Parts = append(x.Hosts, y.Hosts...), append(x.Parts, y.Parts...)
	x.Verdicts, x.Faults = append(x.Verdicts, y.Verdicts...), append(x.Faults, y.Faults...)
	return x, err
}

func (p pair) Usage(ctx context.Context) ([]driver.Sample, error) {
	x, err := p.a.Usage(ctx)
	if err != nil {
		return x, err
	}
	y, err := p.b.Usage(ctx)
	return append(x, y...), err
}

func (p pair) Close() error { return errors.Join(p.a.Close(), p.b.Close()) }

// testLogger writes warnings to the test's log.
func testLogger(t testing.TB) *slog.Logger {
	return slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// options returns options with a temporary directory and without MPS.
func options(t testing.TB, host string) Options {
	return Options{Root: fakeTree(t), Dir: filepath.Join(t.TempDir(), "nvidia"), Host: host, MPS: MPS{Off: true}, Log: testLogger(t)}
}

func openSim(t testing.TB, s *sim, o Options) *Driver {
	t.Helper()
	d, err := open(t.Context(), o, s)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mustClose(t, d) })
	return d
}

func mustClose(t testing.TB, d *Driver) {
	t.Helper()
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}

// renumber changes the UUIDs, for a second machine.
func renumber(s *sim) *sim {
	for _, g := range s.gpus {
		g.UUID = "GPU-1" + g.UUID[5:]
	}
	return s
}

func TestConformsOverSimulatedBoards(t *testing.T) {
	hosttest.Long(t)
	for _, model := range []string{"H100-80GB", "RTX-PRO-6000-Blackwell"} {
		t.Run(model, func(t *testing.T) {
			drivertest.Run(t, func(t *testing.T) driver.Driver {
				return pair{openSim(t, newSim(model, 2), options(t, "one")), openSim(t, renumber(newSim(model, 2)), options(t, "two"))}
			})
		})
	}
}

// recordFiles lists the files in the directory of part records.
func recordFiles(t testing.TB, dir string) []string {
	t.Helper()
	entries, err := os.ReadDir(filepath.Join(dir, "parts"))
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, e := range entries {
		out = append(out, e.Name())
	}
	return out
}
