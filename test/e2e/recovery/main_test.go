// Package recovery tests what survives a failure: crashes, backups, failovers on Redis, and the procedures of
// docs/operations.md.
package recovery

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
