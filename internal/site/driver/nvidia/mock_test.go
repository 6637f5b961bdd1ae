//go:build cgo && linux

package nvidia

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/drivertest"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// mock is a machine simulated by the mock NVML library (testdata/nvml).
type mock struct {
	t      testing.TB
	dir    string
	lib    string
	config string
	faults []string
}

// newMock takes lines of the mock's configuration, such as "gpu 2 H100-80GB".
func newMock(t testing.TB, config ...string) *mock {
	t.Helper()
	m := &mock{t: t, dir: t.TempDir(), lib: filepath.Join(hosttest.BuildMock(t, "nvml"), "libnvidia-ml.so.1")}
	m.config = strings.Join(config, "\n")
	m.write("config", m.config)
	return m
}

// withOldDriver selects the library of driver 470.
func (m *mock) withOldDriver() *mock {
	m.lib = filepath.Join(filepath.Dir(m.lib), "old", filepath.Base(m.lib))
	return m
}

func (m *mock) write(name, text string) {
	m.t.Helper()
	temp := filepath.Join(m.dir, "."+name)
	if err := os.WriteFile(temp, []byte(text+"\n"), 0o600); err != nil {
		m.t.Fatal(err)
	}
	if err := os.Rename(temp, filepath.Join(m.dir, name)); err != nil {
		m.t.Fatal(err)
	}
}

// inject appends lines to the mock's fault file.
func (m *mock) inject(lines ...string) {
	m.t.Helper()
	m.faults = append(m.faults, lines...)
	m.write("faults", strings.Join(m.faults, "\n"))
}

// clearFaults empties the fault file.
func (m *mock) clearFaults() {
	m.faults = nil
	m.write("faults", "")
}

func (m *mock) options(host string) Options {
	o := options(m.t, host)
	o.Timeout = waitTimeout // The mock reads the environment of every process, which a busy machine has many of.
	o.Helper, o.Env = []string{os.Args[0], "__nvml", m.lib}, []string{"MOCK_NVML_STATE=" + filepath.Join(m.dir, "state")}
	return o
}

func (m *mock) open(o Options) *Driver {
	m.t.Helper()
	d, err := New(m.t.Context(), o)
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { mustClose(m.t, d) })
	return d
}

// rawState queries a GPU without the driver's filtering.
func rawState(t testing.TB, d *Driver, gpuID string) *protocol.GPUState {
	t.Helper()
	got, err := d.nvml.call(t.Context(), protocol.Request{Op: protocol.OpState, GPU: gpuID, MIG: true})
	if err != nil {
		t.Fatal(err)
	}
	return got.State
}

func TestConformsOverMockLibrary(t *testing.T) {
	for name, lines := range map[string][]string{
		"H100": {"gpu 2 H100-80GB"}, "H200": {"gpu 2 H200-141GB"}, "RTX PRO 6000": {"gpu 2 RTX-PRO-6000"},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "H100" {
				hosttest.Long(t)
			}
			drivertest.Run(t, func(t *testing.T) driver.Driver {
				one, two := newMock(t, append(lines, "seed one")...), newMock(t, append(lines, "seed two")...)
				return pair{one.open(one.options("one")), two.open(two.options("two"))}
			})
		})
	}
}
