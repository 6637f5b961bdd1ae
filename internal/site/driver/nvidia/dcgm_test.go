package nvidia

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

const exported = `# HELP DCGM_FI_DEV_GPU_UTIL GPU utilization (in %).
# TYPE DCGM_FI_DEV_GPU_UTIL gauge
DCGM_FI_DEV_GPU_UTIL{gpu="0",UUID="GPU-a",device="nvidia0",modelName="NVIDIA A100-SXM4-40GB"} 42
# TYPE DCGM_FI_PROF_GR_ENGINE_ACTIVE gauge
DCGM_FI_PROF_GR_ENGINE_ACTIVE{gpu="1",UUID="GPU-b",GPU_I_PROFILE="1g.5gb",GPU_I_ID="7"} 0.125
DCGM_FI_PROF_GR_ENGINE_ACTIVE{gpu="1",UUID="GPU-b",GPU_I_PROFILE="1g.5gb",GPU_I_ID="8"} NaN
DCGM_FI_PROF_GR_ENGINE_ACTIVE{gpu="1",UUID="GPU-b",GPU_I_PROFILE="1g.5gb",GPU_I_ID="9"} 1.01
`

// TestDCGMFillsIn checks that DCGM supplies the utilization of an A100's instances, which NVML lacks.
func TestDCGMFillsIn(t *testing.T) {
	s := newSim("A100-40GB", 1)
	s.gpus[0].MIG = true
	silent := func(r protocol.Request) (bool, error) {
		if r.Op == protocol.OpUtilization {
			return true, nvmlError(r.Op, protocol.NotSupported)
		}
		return false, nil
	}
	s.inject = silent
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Write([]byte(strings.NewReplacer("GPU-b", s.gpus[0].UUID, `GPU_I_ID="7"`, `GPU_I_ID="1"`).Replace(exported))) //nolint:errcheck // a test
	}))
	defer srv.Close()
	for url, want := range map[string]float64{"": -1, srv.URL: 0.125} {
		o := options(t, "one")
		o.DCGM = url
		d := openSim(t, s, o)
		p := simPart(d, 1, simMIG(d, 0, "1g.5gb", 0))
		s.gpus[0].nextGI = 0
		if _, err := d.CreateSlices(t.Context(), p); err != nil {
			t.Fatal(err)
		}
		got, err := d.Usage(t.Context())
		if err != nil || len(got) != 1 || got[0].Compute != want {
			t.Errorf("with %q the instance is %+v, %v, want %v", url, got, err, want)
		}
		if err := d.Free(t.Context(), "one", p.Owner); err != nil {
			t.Error(err)
		}
	}
}
