package doctor

import (
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestReportMasksPathsButNotSpeeds(t *testing.T) {
	unittest.Equal(t, "text", withoutPaths("(--reload-speed 900MiB/s); see /home/B/s"), "(--reload-speed 900MiB/s); see PATH")
}
