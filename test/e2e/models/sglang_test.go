package models

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestRealSGLang adds a model by its directory, loads adapters, and puts it to sleep in the middle of a stream.
func TestRealSGLang(t *testing.T) {
	s := newRealEngine(t, "sglang")
	s.env = append(s.env, "PATH="+s.install+"/bin:"+os.Getenv("PATH"), "SGLANG_USE_CPU_ENGINE=1", "TORCHDYNAMO_DISABLE=1", "OMP_NUM_THREADS=1")
	// It must not find the NVML mock. Its share keeps the other model from being awake beside it.
	t.Log(s.mustRun("models", "add", "llama", s.path("instruct"), "--engine", "sglang", "--gpus", "1", "--env", "LD_LIBRARY_PATH=", "--stall-timeout", "none", "--",
		"--device", "cpu", "--attention-backend", "torch_native", "--lora-backend", "torch_native", "--disable-overlap-schedule", "--dtype", "float32", "--max-total-tokens", "4096"))
	defer func() {
		for line := range strings.Lines(s.run("models", "logs", "llama").Output()) {
			if t.Failed() || regexp.MustCompile(`POST /\w+_`).MatchString(line) {
				t.Logf("%.300s", strings.TrimSpace(line))
			}
		}
	}()
	s.adaptersAndSwap()
}
