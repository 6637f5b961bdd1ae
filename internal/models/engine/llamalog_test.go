package engine

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestLlamaCPPIsAskedForItsLayersButNotForPrompts(t *testing.T) {
	conda := func(build string) string {
		dir := t.TempDir()
		unittest.Equal(t, "setup", errors.Join(os.Mkdir(dir+"/bin", 0o700), os.WriteFile(dir+"/bin/llama-server", nil, 0o700), os.Mkdir(dir+"/conda-meta", 0o700),
			os.WriteFile(filepath.Join(dir, "conda-meta", "llama.cpp-"+build+"-cpu_0.json"), nil, 0o600)), nil)
		return dir + "/bin/llama-server"
	}
	for _, c := range []struct{ command, env, version, want string }{
		{conda("9222"), "", "b1-3c585b3", "4,4"},
		{conda("7700"), "", "", "4,"},
		{"/absent/llama-server", "", "", "4,"},
		{"/absent/llama-server", "", "b9284-afcda09d1", "4,4"},
		{"docker run --entrypoint " + conda("9222") + " image", "", "", "4,"},
		{conda("9222") + " -lv 2", "", "", ","},
		{conda("9222"), "LLAMA_LOG_VERBOSITY=1", "", ",1"},
	} {
		got, err := llamaCPP().Prepare(Command{Args: strings.Fields(c.command + " -m m.gguf"), Env: strings.Fields("PATH=/absent " + c.env)}, Setup{Version: c.version})
		unittest.Contains(t, c.command, err, "")
		unittest.Equal(t, fmt.Sprint(c), got.getenv("LLAMA_ARG_LOG_VERBOSITY")+","+got.getenv("LLAMA_LOG_VERBOSITY"), c.want)
	}
}

// The order of these lines is that of build 9222 at verbosity 4.
func TestTrialLoadsAreNotCounted(t *testing.T) {
	var l Layers
	for line := range strings.Lines(`common_init_result: fitting params to device memory ...
load_tensors: offloaded 65/65 layers to GPU
common_params_fit_impl:   - CUDA0 (RTX 4090): 39 layers ( 2 overflowing),  22600 MiB used
common_fit_params: fitting params to free memory took 1.02 seconds
load_tensors: offloaded 39/65 layers to GPU
common_fit_params: fitting params to free memory took 0.10 seconds
load_tensors: offloaded 25/25 layers to GPU`) {
		l.Scan(line)
	}
	unittest.Equal(t, "layers", fmt.Sprint(l.OnGPU, l.Total, l.Overflow), "39 65 true")
}
