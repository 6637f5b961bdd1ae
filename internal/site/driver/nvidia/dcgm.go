package nvidia

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/internal/site/driver/dcgm"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// dcgmKey identifies a MIG instance, or a whole GPU if gi is protocol.WholeGPU.
type dcgmKey struct {
	gpu string
	gi  int
}

type dcgmUtilization map[dcgmKey]float64

// readDCGM scrapes dcgm-exporter for utilization, which NVML does not report for an A100's MIG instances.
func readDCGM(ctx context.Context, url string, log *slog.Logger) dcgmUtilization {
	if url == "" {
		return nil
	}
	uses, err := dcgm.Read(ctx, &http.Client{Timeout: 2 * time.Second}, url)
	if err != nil && ctx.Err() == nil {
		log.Warn("cannot read GPU utilization from dcgm-exporter", "url", url, "err", err)
	}
	utilization := dcgmUtilization{}
	for _, u := range uses {
		key := dcgmKey{u.GPU, u.Instance}
		if u.Instance == dcgm.Whole {
			key.gi = protocol.WholeGPU
		}
		if u.Compute >= 0 {
			utilization[key] = max(utilization[key], u.Compute)
		}
	}
	return utilization
}
