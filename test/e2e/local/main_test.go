// Package local tests the command line against one server on this machine: the testscript files, terminals, gangs,
// real users and the NVML mock.
package local

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
