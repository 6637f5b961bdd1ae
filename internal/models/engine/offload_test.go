package engine

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestOffloadOptions(t *testing.T) {
	for options, want := range map[string]int64{ // -1: gpupool may add a host cache
		"": -1, "-tp 4 --enable-lora": -1,
		"-dp 2": 0, "--runner pooling": 0, "--no-enable-prefix-caching": 0, "--no-enable-sleep-mode": 0, "--config c.yaml": 0,

		"--kv-offloading-size 1.5 -tp 2": 1536,
		"--kv_offloading_size=8 -dp 2":   16384,
		"--kv-offloading-size nan":       0,

		`--kv-transfer-config {"kv_connector":"NixlConnector"}`:                       0,
		`--kv-transfer-config {"kv_connector_extra_config":{"cpu_bytes_to_use":1e9}}`: 953,
		"--kv-transfer-config.kv_connector_extra_config.cpu_bytes_to_use 2147483648":  2048,
	} {
		if o := vLLM().Options(strings.Fields("vllm serve m "+options), nil); o.HostKVMiB != max(want, 0) || o.CanOffloadKV != (want < 0) {
			t.Errorf("%q: got %d MiB and %t, want %d", options, o.HostKVMiB, o.CanOffloadKV, want)
		}
	}
}

// virtualEnv lays out an environment with these versions of vLLM, and returns its bin directory.
func virtualEnv(t *testing.T, versions ...string) string {
	t.Helper()
	bin := filepath.Join(t.TempDir(), "bin")
	err := errors.Join(os.Mkdir(bin, 0o755), os.WriteFile(bin+"/vllm", nil, 0o755), os.WriteFile(bin+"/uv", nil, 0o755), os.Symlink("/bin/sh", bin+"/python3"))
	for _, version := range versions {
		err = errors.Join(err, os.MkdirAll(filepath.Join(bin, "../lib/python3.12/site-packages/vllm-"+version+".dist-info"), 0o755))
	}
	if err != nil {
		t.Fatal(err)
	}
	return bin
}

func TestOffload(t *testing.T) {
	const offered, plenty = 8192, 1 << 20
	current, link := virtualEnv(t, "0.36.0+cu130"), filepath.Join(t.TempDir(), "vllm")
	if err := os.Symlink(current+"/vllm", link); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, command string
		setup         Setup
		shmMiB, want  int64
	}{
		{"in PATH", "vllm serve m", Setup{}, plenty, offered},
		{"linked", link + " serve m", Setup{}, plenty, offered},
		{"module", "python3 -m vllm.entrypoints.openai.api_server", Setup{}, plenty, offered},
		{"launcher", "uv run vllm serve m", Setup{}, plenty, 0},
		{"launcher, second start", "uv run vllm serve m", Setup{Version: "0.36.0"}, plenty, offered},
		{"no package", virtualEnv(t) + "/vllm serve m", Setup{}, plenty, 0},
		{"two packages", virtualEnv(t, "0.36.0", "0.9.0") + "/vllm serve m", Setup{}, plenty, 0},
		{"downgraded", virtualEnv(t, "0.35.0") + "/vllm serve m", Setup{Version: "0.36.0"}, plenty, 0},
		{"shadowed by an old package", "vllm serve m", Setup{Version: "0.22.1"}, plenty, 0},
		{"the user's own", "vllm serve m --kv-offloading-size 4", Setup{}, plenty, 0},
		{"rejected", "vllm serve m", Setup{RejectedOptions: []string{vllmConnector}}, plenty, 0},
		{"cannot sleep", "vllm serve m", Setup{RejectedOptions: []string{"--enable-sleep-mode"}}, plenty, 0},
		{"small /dev/shm", "vllm serve m", Setup{}, 4096, 2048},
		{"a container's /dev/shm", "vllm serve m", Setup{}, 1024, 0},
	} {
		args := strings.Fields(c.command)
		c.setup.OffloadMiB = offered
		got := Command{Args: args, Env: []string{"PATH=" + current}, userFlags: parseFlags(args, vLLM().isProgram), setup: c.setup}
		got.Files = map[string]string{}
		got.installed = installedVLLM(&got)
		offloadVLLM(&got, c.shmMiB)
		added := vLLM().Options(got.Args, nil).HostKVMiB - vLLM().Options(args, nil).HostKVMiB
		if got.OffloadMiB != c.want || added != c.want {
			t.Errorf("%s: got %d MiB and %q, want %d MiB", c.name, got.OffloadMiB, got.Args, c.want)
		}
	}
}

func TestOffloadRejected(t *testing.T) {
	for line, want := range map[string]bool{
		"ERROR [dump_input.py:79] Dumping scheduler stats: SchedulerStats(kv_connector_stats=None)": false,
		"NCCL error: cannot create a segment in /dev/shm":                                           false,
		"vllm serve: error: argument --kv-transfer-config: 1 validation error":                      true,
		"INFO non-default args: {'log_error_stack': True, kv_connector='OffloadingConnector'}":      false,
		"OSError: m is not a local folder":                                                          false,
	} {
		if got := Rejected(line, []string{vllmConnector}); (len(got) > 0) != want {
			t.Errorf("%s: got %q", line, got)
		}
	}
}

func TestSleepResumesAnUnfinishedLoad(t *testing.T) {
	const sleep = "/sleep?level=1&reset_connector=false&mode=keep "
	for failure, want := range map[string]string{
		"Call to sleep method failed: Failed to reset KV cache": sleep + "/wake_up ",
		"Call to sleep method failed: CUDA error":               sleep,
	} {
		calls := make(chan string, 10)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if calls <- r.RequestURI + " "; len(calls) == 1 {
				http.Error(w, failure, http.StatusInternalServerError)
				return
			}
			fmt.Fprint(w, `{"is_sleeping":true}`)
		}))
		err := sleepVLLM(t.Context(), &Client{BaseURL: server.URL}, Abilities{CanSleepMidRequest: true})
		server.Close()
		var got strings.Builder
		for len(calls) > 0 {
			got.WriteString(<-calls)
		}
		if got.String() != want || err == nil || errors.Is(err, ErrSleepRefused) == (want == sleep) {
			t.Errorf("%s: got %s and %v, want %s", failure, &got, err, want)
		}
	}
}
