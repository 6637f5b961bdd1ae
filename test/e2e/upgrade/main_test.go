// Package upgrade tests the promises of each release: its commands, JSON and routes still work, and its data still
// opens.
package upgrade

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
