package process_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cdi"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// On SIGTERM, podman run exits with 0 and leaves its container running. That must not count as the program's
// success.
func TestRuntimeExitsBeforeContainer(t *testing.T) {
	if _, err := os.Stat("/proc/self/stat"); err != nil {
		t.Skip("needs Linux, as containers do")
	}
	for name, run := range map[string]string{"while it runs": "sleep 1000 & echo $! > ", "before it is made": ": "} {
		t.Run(name, func(t *testing.T) {
			ctx, id, r := testContext(t), runner.ID{Task: 1, Epoch: 1}, open(t, t.TempDir())
			c := protocol.Container{
				PIDFile: r.PIDFile(id), CDI: filepath.Join(t.TempDir(), "device.json"),
				Run:     []string{"/bin/sh", "-c", run + r.PIDFile(id)},
				Devices: cdi.Spec{Version: cdi.Version, Kind: "gpupool.dev/slice", Devices: []cdi.Device{{Name: "x"}}},
			}
			if err := r.StartIn(ctx, runner.Spec{ID: id, Command: []string{"sleep", "1000"}}, c); err != nil {
				t.Fatal(err)
			}
			if st, err := r.Wait(ctx, id); err != nil || st.Exit.Code == 0 {
				t.Errorf("got %+v, %v; want no success", st.Exit, err)
			}
		})
	}
}
