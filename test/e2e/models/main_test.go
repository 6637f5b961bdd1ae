// Package models tests model serving with real workers, and with the vLLM stand-in, llama.cpp or the real vLLM as
// engines.
package models

import (
	"errors"
	"log"
	"os"
	"testing"

	"github.com/gpupool/gpupool/test/harness"
)

func TestMain(m *testing.M) {
	if name := os.Getenv("WITNESS_ENGINE"); name != "" {
		log.Fatal(witnessEngine(name, os.Getenv("WITNESS")))
	}
	// A worker that is killed leaves the temporary directories of its engines.
	temp, err := os.MkdirTemp("", "m")
	if err = errors.Join(err, os.Setenv("TMPDIR", temp)); err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(temp) //nolint:errcheck // The results are already reported.
	harness.Main(m)
}
