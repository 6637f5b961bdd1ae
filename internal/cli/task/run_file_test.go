package task

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/input"
)

// readTaskFile applies a job file alone. It opens none of the files that the job names.
func readTaskFile(path string, stdin io.Reader) (apitype.TaskSpec, error) {
	var s specFlags
	c := &cobra.Command{}
	s.register(c)
	s.file = path
	err := s.readFile(c, stdin)
	return s.spec, err
}

// submission is everything that run takes from its flags and its job file.
type submission struct {
	Spec            apitype.TaskSpec
	After, AfterAny []string
	Upload, Key     string
}

func submissionOf(job string, args ...string) (submission, error) {
	var s specFlags
	c := &cobra.Command{}
	s.register(c)
	if job != "" {
		args = append([]string{"-f", "-"}, args...)
	}
	if err := c.ParseFlags(args); err != nil {
		return submission{}, err
	}
	spec, err := s.read(c, strings.NewReader(job), c.Flags().Args())
	return submission{spec, s.after, s.afterAny, s.upload, s.idempotencyKey}, err
}

func TestJobFileTakesWhatFlagsTake(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	t.Setenv("HOME", "/home/ann")
	t.Setenv("INHERITED", "yes")
	if err := os.WriteFile("x.env", []byte("\uFEFFexport A='1 2'\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for job, flags := range map[string]string{
		"max_runtime: 1-00:00:00":                    "--max-runtime 24h",
		"max-runtime: 90\nTTL: Never":                "--max-runtime 1h30m --ttl none",
		"after: [train, 12]\nafter_any: 3, 4":        "--after train,12 --after-any 3,4",
		"upload: .\nidempotency_key: 007":            "--upload . --idempotency-key 007",
		"dir: ./work":                                "--dir " + filepath.Join(dir, "work"),
		"dir: ~/work":                                "--dir /home/ann/work",
		"dir: ~\npool: null":                         "--dir /home/ann",
		"env: {LR: 0.10, EMPTY: }":                   "-e LR=0.10 -e EMPTY=",
		"env: [INHERITED]\nenv_file: x.env":          "--env-file x.env -e INHERITED=yes",
		"labels: {v: 1.10}\nsecret: HF":              "--label v=1.10 --secret HF",
		"labels: [a=b]\nsecrets: [HF]":               "--label a=b --secret HF",
		"image: i\ndir: src\nvolumes: ['.:/w:ro']":   "--image i --dir src -v " + dir + ":/w:ro",
		"gpus: H100:2\npriority: HIGH\nmemory: 20gb": "--gpus 2:H100 --priority high --memory 20GB",
		"array: 1,3,5\ngrace: 90sec\nretries: 010":   "--array 1-5:2 --grace 1m30s --retries 10",
		"hold: TRUE\ncpus: 1,5\nresize_signal: ":     "--hold --cpus 1.5",
	} {
		got, err := submissionOf(job + "\ncommand: echo 'a b' 3.10\n")
		want, flagErr := submissionOf("", append(strings.Fields(flags), "echo", "a b", "3.10")...)
		if diff := cmp.Diff(want, got); err != nil || flagErr != nil || diff != "" {
			t.Errorf("%q: %v, %v (-flags +file):\n%s", job, err, flagErr, diff)
		}
	}
}

func TestCommandLineWinsOverJobFile(t *testing.T) {
	got, err := submissionOf("name: a\nafter: [1]\nenv: [A=1]\nimage: i\nvolumes: [{source: /d, read_only: true}]\ncommand: [x, 3.10, null]\n", "--name", "b", "--after", "2", "-e", "A=2")
	want := submission{After: []string{"2"}, Spec: apitype.TaskSpec{
		Name: "b", Env: []string{"A=1", "A=2"}, Image: "i", Volumes: []apitype.Volume{{Source: "/d", ReadOnly: true}}, Command: []string{"x", "3.10", "null"}}}
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
}

func TestJobFileRefused(t *testing.T) {
	for job, want := range map[string]string{
		"members: 1.9":             `[1:10] members: expected a whole number, got "1.9"`,
		"no_preempt: yes":          "no_preempt: expected true or false",
		"max_runtime: soon":        "[1:14] max_runtime: expected a duration",
		"command: [x]\nmemory: 16": `[2:9] size "16" is not understood`,
		"gpus: [1]":                "gpus: expected one value",
		"gpu: 1":                   "did you mean gpus?",
		"file: other.yaml":         `unknown field "file"`,
		"secret: a\nsecrets: [b]":  "given twice",
		"name: a\n---\nname: b":    ":3: a second YAML document",
		"name: caf\xe9":            "not UTF-8",
		"command: a | b":           `[sh, -c, "a | b"]`,
		"- name: a":                "expected keys with values",
		"command: [x]\n#" + strings.Repeat("x", input.MaxFileBytes): "larger than the limit",
	} {
		if _, err := submissionOf(job); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.40q: got %v, want %q", job, err, want)
		}
	}
}

func TestRelativeDirFlag(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	for flag, want := range map[string]string{".": dir, "sub": filepath.Join(dir, "sub"), "..": filepath.Dir(dir), "/abs": "/abs"} {
		if got, err := submissionOf("", "--dir", flag, "pwd"); err != nil || got.Spec.Dir != want {
			t.Errorf("--dir %s: got %q, %v, want %q", flag, got.Spec.Dir, err, want)
		}
	}
}

func TestTaskFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "job.yaml")
	write := func(text string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	a := &app{Env: &cmdenv.Env{Out: &bytes.Buffer{}, Err: &bytes.Buffer{}, In: strings.NewReader("gpus: 2\ncommand: [from, stdin]\n")}}
	write("gpus: 1/7\nname: mine\nenv: [A=1]\ncommand: [python, train.py]\n")
	for _, x := range []struct {
		args []string
		want string // of what is sent, or of the error
		ok   bool
	}{
		{[]string{"-f", path}, `gpus:"1/7" name:"mine" env:["A=1"] command:["python" "train.py"]`, true},
		{[]string{"-f", path, "--gpus", "2", "-e", "B=2"}, `gpus:"2" name:"mine" env:["A=1" "B=2"] command:["python" "train.py"]`, true},
		{[]string{"-f", path, "--", "echo", "hi"}, `gpus:"1/7" name:"mine" env:["A=1"] command:["echo" "hi"]`, true},
		{[]string{"-f", "-"}, `gpus:"2" name:"" env:[] command:["from" "stdin"]`, true},
		{[]string{"-f", path + "x"}, "cannot read", false},
		{[]string{"-f", path, "--gpus", "x"}, "is not understood", false},
		{nil, "nothing to run", false},
	} {
		got, err := specFrom(a, x.args)
		switch {
		case x.ok && (err != nil || got != x.want):
			t.Errorf("%q: got %s, %v, want %s", x.args, got, err, x.want)
		case !x.ok && (err == nil || !strings.Contains(err.Error(), x.want)):
			t.Errorf("%q: got %v, want %q", x.args, err, x.want)
		}
	}
}

// specFrom reads a command line as submit does.
func specFrom(a *app, args []string) (string, error) {
	var s specFlags
	c := &cobra.Command{Use: "run"}
	s.register(c)
	if err := c.ParseFlags(args); err != nil {
		return "", err
	}
	spec, err := s.read(c, a.In, c.Flags().Args())
	if spec.Env == nil {
		spec.Env = []string{}
	}
	return fmt.Sprintf("gpus:%q name:%q env:%q command:%q", spec.GPUs, spec.Name, spec.Env, spec.Command), err
}

func FuzzTaskFile(f *testing.F) {
	f.Add("gpus: 1/7\ncommand: [ls]\n")
	f.Add(`{"gpus": "3g.40gb", "members": 3, "cpus": 1.5, "memory": "16GiB", "command": ["x"], "ttl": "none"}`)
	f.Fuzz(func(t *testing.T, text string) {
		spec, err := readTaskFile("-", strings.NewReader(text))
		if err != nil {
			return
		}
		if w, err := spec.Work(); err == nil {
			if err := w.Request.Validate(); err != nil {
				t.Errorf("invalid request %+v was accepted: %v", w.Request, err)
			}
		}
	})
}
