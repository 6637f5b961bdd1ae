package program

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestFind(t *testing.T) {
	dir := t.TempDir()
	err := errors.Join(os.Mkdir(dir+"/bin", 0o700), os.WriteFile(dir+"/bin/python3", nil, 0o700), os.WriteFile(dir+"/train.py", nil, 0o600),
		os.WriteFile(dir+"/my script", nil, 0o700))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name string
		code int
		want string // the path, or the start of the error
	}{
		{"python3", 0, dir + "/bin/python3"},
		{"bin/python3", 0, dir + "/bin/python3"},
		{dir + "/bin/python3", 0, dir + "/bin/python3"},
		{"./my script", 0, dir + "/my script"},
		{"./bin", 126, dir + "/bin: is a directory"},
		{"./train.py", 126, dir + "/train.py: not executable"},
		{"./none", 127, dir + "/none: not found"},
		{"train.py", 127, "train.py: not found in PATH, but in this directory"},
		{"python", 127, "python: not found in PATH, but python3 is"},
		{"python3 ./train.py", 127, `"python3 ./train.py" is a single argument`},
		{"CUDA_VISIBLE_DEVICES=0", 127, "CUDA_VISIBLE_DEVICES=0 is not a program: leave it out"},
		{"A=1", 127, "A=1 is not a program: set variables"},
		{"source", 127, "source is a shell built-in"},
		{"qwen3:8b", 127, "qwen3:8b: not found in PATH: for a model"},
		{"none", 127, "none: not found in PATH " + dir},
	} {
		got, code, err := Find(c.name, dir, []string{"PATH=/overridden", "PATH=" + dir + "/bin"})
		if err != nil {
			got = err.Error()
		}
		if code != c.code || !strings.HasPrefix(got, c.want) {
			t.Errorf("%s: got %d, %q; want %d, %q", c.name, code, got, c.code, c.want)
		}
	}
}

func TestExecDoesNotPassBinariesToAShell(t *testing.T) {
	path := filepath.Join(t.TempDir(), "binary")
	if err := os.WriteFile(path, []byte("exit 1\n\x00"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := Exec(path, []string{path}, nil); !errors.Is(err, syscall.ENOEXEC) {
		t.Errorf("got %v, want ENOEXEC", err)
	}
}

func TestWithoutGang(t *testing.T) {
	for env, want := range map[string]string{
		"RANK=1 RANKS=2":                   "RANK=1 RANKS=2",
		"RANK=1 RANKS=2 GPUPOOL_PEERS=a,b": "RANKS=2",
		"RANK=1 RANKS=2 GPUPOOL_PEERS=":    "RANKS=2",
	} {
		if got := strings.Join(WithoutGang(strings.Fields(env)), " "); got != want {
			t.Errorf("%s: got %s, want %s", env, got, want)
		}
	}
}
