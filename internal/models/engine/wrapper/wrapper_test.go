package wrapper

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func trace(t *testing.T, text string) (marked []string, advice, dir string) {
	dir = t.TempDir()
	unittest.Contains(t, "script", os.WriteFile(dir+"/serve.sh", []byte("#!/usr/bin/env bash\nset -euo pipefail\n"+text), 0o600), "")
	marked, advice = Trace([]string{dir + "/serve.sh", "m"}, dir, os.Environ())
	return marked, advice, dir
}

// The launcher is echo, so the real shell shows the command that the dry run must have found.
func TestDryRunAgreesWithTheShell(t *testing.T) {
	for _, text := range []string{
		`X=1 exec vllm serve "$1" --port ${P:-80}`,
		`dir=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd); "$dir/llama-server" -m "$dir/m.gguf" 2>&1 | cat`,
		`cmd=(python3 -m sglang.launch_server); cmd+=(--model "$@"); main() { "${cmd[@]}"; }; trap : TERM; main`,
		`case $1 in x) vllm serve x;; m) nohup vllm serve m & pid=$!;; esac`,
		`cd "$(env echo /)/"; test -n "$(env echo x)"; vllm serve m`,
		`cmd="docker run -d vllm/vllm-openai --model m"; eval $cmd`,
	} {
		marked, advice, dir := trace(t, text)
		rewritten, run, err := Rewrite(marked, dir, nil, "echo env", dir+"/copy")
		if err != nil {
			t.Errorf("%s: %v; %s", text, err, advice)
			continue
		}
		unittest.Contains(t, "copy", os.WriteFile(dir+"/copy", []byte(rewritten), 0o600), "")
		out, _ := exec.Command(run[0], run[1:]...).CombinedOutput()
		_, traced := engine.ScriptCall(marked)
		unittest.Contains(t, text, strings.Join(traced, " ")+"\n", strings.TrimPrefix(string(out), "env"))
		unittest.Contains(t, text, string(out), "env ")
	}
}

func TestScriptMayComputeWithItsPort(t *testing.T) {
	const serve = "vllm serve a/159731 --port $PORT"
	for _, text := range []string{
		serve + " --data-parallel-rpc-port $((PORT+1))",
		"VLLM_PORT=$(($PORT+1)) " + serve,
		"P=$PORT; export MP=$((P+1)); " + serve,
		"main() {\nlocal rpc=$((PORT+1))\n" + serve + "\n}; main",
		"if true; then\nMP=$((PORT+1))\n" + serve + "\nfi",
	} {
		marked, advice, _ := trace(t, text)
		_, traced := engine.ScriptCall(marked)
		unittest.Contains(t, text+advice, strings.Join(traced, " "), serve)
	}
}

// A container whose name lacks $PORT is taken to have a fixed one, so its engine is stopped before the next one starts.
func TestPortInsideAWordStaysAVariable(t *testing.T) {
	const line = "docker run --name tei_$PORT -p$PORT:$PORT my/tei:159731"
	marked, advice, _ := trace(t, line)
	_, traced := engine.ScriptCall(marked)
	unittest.Contains(t, "command"+advice, strings.Join(traced, " "), line)
}

func TestDryRunChangesAndRevealsNothing(t *testing.T) {
	marked, _, dir := trace(t, "rm serve.sh; touch a; echo >b; docker run -e HF_TOKEN=secret vllm --model m --api-key secret")
	files, _ := os.ReadDir(dir)
	if len(files) != 1 || engine.Detect(marked) != "vllm" || strings.Contains(marked[1], "secret") {
		t.Errorf("got the files %v and the command %q", files, marked)
	}
}

func TestOtherScriptsStayAsTheyAre(t *testing.T) {
	for text, want := range map[string]string{
		"vllm serve m & python proxy.py":       "move this out of the script: python proxy.py",
		"test -e absent || exit\nvllm serve m": "line 4 (vllm serve m)",
		"exec bash inner.sh":                   "cannot follow the line bash inner.sh",
		"docker compose up -d":                 "cannot follow the line docker compose up -d",
		"python app.py":                        "",
	} {
		marked, advice, _ := trace(t, text)
		if len(marked) != 2 || !strings.Contains(advice, want) || want == "" && advice != "" {
			t.Errorf("%s: got %q and the advice %q", text, marked, advice)
		}
	}
}

func TestWaysToRunAScript(t *testing.T) {
	_, _, dir := trace(t, "export HF_HOME=/hf; vllm serve m")
	unittest.Contains(t, "script", os.WriteFile(dir+"/serve.py", []byte("#!/usr/bin/python3\nvllm serve m"), 0o600), "")
	for _, c := range []struct {
		command []string
		want    string
	}{
		{[]string{"bash", "serve.sh"}, "env HF_HOME=/hf vllm serve m"},
		{[]string{"sh", "-c", `a=vl; ${a}lm serve "$1"`, "sh", "m"}, "env vllm serve m"},
		{[]string{"bash", "absent.sh"}, "bash absent.sh"},
		{[]string{"./serve.py"}, "./serve.py"},
		{[]string{"vllm", "serve", "m"}, "vllm serve m"},
	} {
		marked, _ := Trace(c.command, dir, nil)
		_, got := engine.ScriptCall(marked)
		unittest.Equal(t, fmt.Sprint(c.command), strings.Join(got, " "), c.want)
	}
}
