package hub_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
)

// A retry would succeed here, because the hub refuses only once.
func TestExhaustedAllowanceIsNotRetried(t *testing.T) {
	files := hubtest.Repo{"config.json": `{"a":"b"}`, "model.safetensors": weights}
	_, err := download(t, "org/m", hubtest.Serve(t, fault{"402", "safetensors", 1}.hub(files)))
	if err == nil || !strings.Contains(err.Error(), "allowance is used up") || errors.Is(err, hub.ErrUnreachable) {
		t.Errorf("got %v, want an error that blames the allowance", err)
	}
}
