package nvidia

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/internal/site/driver/dcgm"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
)

// exporter is a dcgm-exporter, for what NVML does not tell: how busy MIG instances of an
// A100 are.
type exporter struct {
	url    string
	client *http.Client
}

const exporterWait = 2 * time.Second

func newExporter(url string) *exporter {
	if url == "" {
		return nil
	}
	return &exporter{url, &http.Client{Timeout: exporterWait}}
}

// reading is what a number is of: an instance of a GPU, or everywhere.
type reading struct {
	gpu string
	gi  int
}

type readings map[reading]float64

// read asks the exporter. What it does not say stays unknown.
func (x *exporter) read(ctx context.Context, log *slog.Logger) readings {
	if x == nil {
		return nil
	}
	uses, err := dcgm.Read(ctx, x.client, x.url)
	if err != nil && ctx.Err() == nil {
		log.Warn("dcgm-exporter does not say how busy GPUs are", "url", x.url, "err", err)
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
