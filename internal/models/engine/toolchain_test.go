package engine

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// pythonMachine lays out a system Python in usr, and a virtualenv of it with vLLM, as venv and pip do. Each change adds
// or replaces a file, or with the text "-" leaves it out. It returns the engine's command and environment.
func pythonMachine(t *testing.T, python, vllm string, changes map[string]string) (command, env []string) {
	t.Helper()
	root := filepath.Join(t.TempDir(), "[a]") // A path is not a pattern.
	files := map[string]string{
		"usr/bin/python3":                           "",
		"usr/bin/gcc":                               "",
		"usr/lib/python" + python + "/os.py":        "",
		"usr/include/python" + python + "/Python.h": "",
		"venv/pyvenv.cfg":                           "home = ROOT/usr/bin\n",
		"venv/bin/vllm":                             "#!ROOT/venv/bin/python3\n",
		"venv/lib/python" + python + "/site-packages/vllm-" + vllm + ".dist-info/METADATA": "",
	}
	maps.Copy(files, changes)
	for name, text := range files {
		if path := filepath.Join(root, name); text != "-" {
			unittest.Contains(t, name, os.MkdirAll(filepath.Dir(path), 0o700), "")
			unittest.Contains(t, name, os.WriteFile(path, []byte(strings.ReplaceAll(text, "ROOT", root)), 0o700), "")
		}
	}
	unittest.Contains(t, "lib64", os.Symlink("lib", root+"/venv/lib64"), "")
	if _, isCopy := files["venv/bin/python3"]; !isCopy {
		unittest.Contains(t, "python3", os.Symlink(root+"/usr/bin/python3", root+"/venv/bin/python3"), "")
	}
	t.Chdir(root)
	return []string{"vllm", "serve", "m"}, []string{"PATH=" + root + "/venv/bin:" + root + "/usr/bin", "HOME=" + root}
}

func TestToolchain(t *testing.T) {
	const gcc, header, driver = "usr/bin/gcc", "usr/include/python3.12/Python.h", "Kernel Module  580.105.08"
	type files = map[string]string
	for _, c := range []struct {
		name             string
		changes          files
		variable, driver string
		refusal, warning string
	}{
		{"complete", nil, "", driver, "", ""},
		{"no compiler", files{gcc: "-"}, "", driver, "apt-get install gcc g++ (", "a C compiler"},
		{"no headers", files{header: "-"}, "", driver, "dnf install python3.12-devel", "Python.h"},
		{"neither", files{gcc: "-", header: "-"}, "", driver, "gcc g++ python3.12-dev", "Python.h"},
		{"clang", files{gcc: "-", "usr/bin/clang": ""}, "", driver, "", ""},
		{"CC", files{gcc: "-", "venv/bin/conda-cc": ""}, "CC=conda-cc", driver, "", ""},
		{"wrong CC", nil, "CC=/no/cc", driver, "unset CC", "/no/cc"},
		{"CPATH", files{header: "-", "own/Python.h": ""}, "CPATH=own", driver, "", ""},
		{"copied interpreter", files{header: "-", "venv/bin/python3": ""}, "", driver, "Python.h", "Python.h"},
		{"long path", files{header: "-", "venv/bin/vllm": "#!/bin/sh\n'''exec' 'ROOT/venv/bin/python3' \"$0\" \"$@\"\n"}, "", driver, "Python.h", "Python.h"},
		{"WSL2", files{gcc: "-", "venv/lib/python3.12/site-packages/triton-3.8.0.dist-info/METADATA": ""}, "", "", "gcc", "gcc"},
		{"fake GPUs", files{gcc: "-"}, "", "", "", "gcc"},
		{"behind a script", files{gcc: "-", header: "-", "venv/bin/vllm": "#!/bin/sh\n"}, "", driver, "", "Python.h"},
		{"unknown prefix", files{header: "-", "usr/lib/python3.12/os.py": "-"}, "", driver, "", "Python.h"},
		{"compiled before", files{gcc: "-", ".triton/cache/A/cuda_utils.cpython-312-x86_64-linux-gnu.so": ""}, "", driver, "", "gcc"},
	} {
		t.Run(c.name, func(t *testing.T) {
			command, env := pythonMachine(t, "3.12", testedVLLM, c.changes)
			env = append(env, c.variable)
			unittest.Contains(t, "refusal", vLLM().Preflight(t.Context(), command, env, c.driver), c.refusal)
			unittest.Contains(t, "warning", strings.Join(Advice(command, env), "\n"), c.warning)
		})
	}
	command, env := pythonMachine(t, "3.12", "0.36.0+cpu", files{gcc: "-", header: "-"})
	unittest.Contains(t, "a build for CPUs", vLLM().Preflight(t.Context(), command, env, driver), "")
}

func TestAdviceOnOldEngine(t *testing.T) {
	for _, c := range []struct{ python, vllm, want, wantNot string }{
		{"3.9", "0.11.0", "this is 3.9", "lack"},
		{"3.10", "0.31.0", "cannot pause", "lack"},
		{"3.11", "0.32.0", "To get that one: pip install vllm==0.36.0", "pause"},
		{"3.11", "0.36.0", "", "note"},
		{"3.13", "1.0.0", "", "note"},
		{"3.12", "0.1.dev1+g1234567", "", "note"},
	} {
		command, env := pythonMachine(t, c.python, c.vllm, nil)
		unittest.Contains(t, "an old engine still works", vLLM().Preflight(t.Context(), command, env, "580.1"), "")
		advice := strings.Join(Advice(command, env), "\n")
		if unittest.Contains(t, c.vllm, advice, c.want); strings.Contains(advice, c.wantNot) || strings.Contains(advice, "\n") {
			t.Errorf("%s: got %q, want at most one line, without %q", c.vllm, advice, c.wantNot)
		}
		unittest.Equal(t, "behind a launcher", len(Advice(append([]string{"uv", "run"}, command...), env)), 0)
		unittest.Equal(t, "version", installedVLLM(&Command{Args: command, Env: env}), c.vllm)
	}
}

func TestTestedVLLMIsTheOneInstalled(t *testing.T) {
	for file, want := range map[string]string{"README.md": installVLLM, "docs/install.md": installVLLM, "scripts/cuda.sh": "VLLM:-" + testedVLLM} {
		if text, err := os.ReadFile("../../../" + file); !strings.Contains(string(text), want) {
			t.Errorf("%s does not have %q: %v", file, want, err)
		}
	}
}

// An engine behind a script or in an image gets the extension before its version is known. Python before 3.10 cannot
// evaluate X | None, and before 3.9 not list[X], so importing the extension must evaluate neither.
func TestExtensionImportsOnOldPython(t *testing.T) {
	python, err := exec.LookPath("python3")
	if err != nil {
		t.Skip("python3 is not installed")
	}
	const check = `
import ast, sys
tree = ast.parse(sys.stdin.read(), feature_version=(3, 8))
assert any(getattr(n, "module", "") == "__future__" for n in tree.body), "annotations are evaluated"
for n in tree.body:
    assert not isinstance(n, ast.Assign) or not isinstance(n.value, ast.Subscript), f"line {n.lineno} evaluates a type"
exec(compile(tree, "extension", "exec"), {})
`
	cmd := exec.CommandContext(t.Context(), python, "-c", check)
	cmd.Stdin = strings.NewReader(copyOnceSource)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
