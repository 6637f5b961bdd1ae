// Package ray tests gpupool ray against a real Ray.
package ray

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
