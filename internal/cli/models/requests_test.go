package models

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestSpeedLeavesOutWaitsAndPauses(t *testing.T) {
	for want, r := range map[string]apitype.ModelRequest{
		"50.0": {Answer: 101, StartS: 60, TTFTS: 61, PausedS: 3, TotalS: 66},
		"25.0": {Answer: 100, WakeS: 1, TotalS: 5},
		"":     {Prompt: 9, TotalS: 1},
	} {
		unittest.Equal(t, "tokens/s", tokensPerSecond(r), want)
	}
}
