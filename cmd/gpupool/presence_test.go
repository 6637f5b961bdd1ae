package main

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// A machine with a GPU that gpupool cannot use gets an error instead of fake GPUs, and doctor predicts that.
func TestFakeOnlyWithoutSignOfGPU(t *testing.T) {
	const pci = "sys/bus/pci/devices/0000:01:00.0/"
	for _, c := range []struct {
		name  string
		files map[string]string
		want  string // in the error; "" means fake GPUs
	}{
		{"nothing", nil, ""},
		{"another vendor", map[string]string{pci + "vendor": "0x8086\n", pci + "class": "0x030000\n"}, ""},
		{"NVIDIA's audio", map[string]string{pci + "vendor": "0x10de\n", pci + "class": "0x040300\n"}, ""},
		{"no driver", map[string]string{pci + "vendor": "0x10de\n", pci + "class": "0x030200\n"}, "0000:01:00.0"},
		{"no library", map[string]string{"proc/driver/nvidia/version": ""}, "kernel module"},
		{"sandbox", map[string]string{"dev/nvidiactl": ""}, "/dev/nvidiactl"},
		{"WSL2", map[string]string{"dev/dxg": ""}, "WSL2"},
		{"used before", map[string]string{"data/nvidia/machine.json": ""}, "real GPUs"},
	} {
		t.Run(c.name, func(t *testing.T) {
			root, cfg := t.TempDir(), config.Default()
			t.Setenv("GPUPOOL_NVIDIA_ROOT", root)
			cfg.Server.Data = root + "/data"
			for name, text := range c.files {
				harness.Must(t, os.MkdirAll(filepath.Dir(root+"/"+name), 0o700))
				harness.Must(t, os.WriteFile(root+"/"+name, []byte(text), 0o600))
			}
			unittest.Contains(t, "error", refuseFake(cfg, nvidia.ErrNoGPU), c.want)

			for _, probeErr := range []error{doctor.ErrNoNVML, fmt.Errorf("%w: no library", nvidia.ErrNoGPU)} {
				r := doctor.Report{Results: []doctor.Result{{Level: doctor.Fail, Effect: doctor.BlocksGPUs}}}
				noteFailedProbe(&r, cfg, probeErr)
				blocks := slices.ContainsFunc(r.Results, func(x doctor.Result) bool { return x.Effect == doctor.BlocksStart })
				unittest.Equal(t, "doctor says that the server would not start", blocks, c.want != "")
			}

			cfg.Server.Fake = "1xL40S"
			name, d, _, err := openDriver(t.Context(), cfg, slog.New(slog.DiscardHandler))
			harness.Must(t, err)
			harness.Must(t, d.Close())
			unittest.Equal(t, "with --fake", name, "fake")
		})
	}
}

func TestNodeWithoutDriverIsNoSignOfGPU(t *testing.T) {
	root := t.TempDir()
	harness.Must(t, os.Mkdir(root+"/dev", 0o700))
	// Opening a socket fails with ENXIO, as it does for a node without a driver, and anyone may create one.
	harness.Must(t, syscall.Mknod(root+"/dev/nvidiactl", syscall.S_IFSOCK|0o600, 0))
	unittest.Equal(t, "the sign", signOfGPU(root, root), "")
}
