// Package kubernetes tests gpupool on real Kubernetes control planes and kubelets. Where a behaviour must equal that
// of one machine, both sides are here.
package kubernetes

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
