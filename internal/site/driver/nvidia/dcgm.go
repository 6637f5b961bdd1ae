package nvidia

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/internal/site/driver/dcgm"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// reading is what a number is of: an instance of a GPU, or protocol.WholeGPU.
type reading struct {
	gpu string
	gi  int
}

type readings map[reading]float64

// readDCGM asks dcgm-exporter for what NVML does not report: the utilization of an A100's MIG instances.
func readDCGM(ctx context.Context, url string, log *slog.Logger) readings {
	if url == "" {
		return nil
	}
	uses, err := dcgm.Read(ctx, &http.Client{Timeout: 2 * time.Second}, url)
	if err != nil && ctx.Err() == nil {
		log.Warn("dcgm-exporter does not say how busy GPUs are", "url", url, "err", err)
	}
	got := readings{}
	for _, u := range uses {
		key := reading{u.GPU, u.Instance}
		if u.Instance == dcgm.Whole {
			key.gi = protocol.WholeGPU
		}
		if u.Compute >= 0 {
			got[key] = max(got[key], u.Compute)
		}
	}
	return got
}
