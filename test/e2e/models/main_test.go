// Package models tests model serving with real workers, and with the vLLM stand-in, llama.cpp or the real vLLM as
// engines.
package models

import (
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
