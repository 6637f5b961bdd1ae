// Package notebooks tests the parking and waking of idle interactive tasks, and the Jupyter and ssh recipes of
// docs/recipes.md.
package notebooks

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
