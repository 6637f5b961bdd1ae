package models

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
)

func parseModelLine(t *testing.T, line string) (*pflag.FlagSet, apitype.ModelSpec, error) {
	t.Helper()
	var flags modelFlags
	c := &cobra.Command{}
	flags.register(c)
	set := c.Flags()
	if err := set.Parse(strings.Fields(line)); err != nil {
		t.Fatal(err)
	}
	s, err := flags.parse(set.Args())
	return set, s, err
}

func TestModelPaths(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	for _, name := range []string{"models/a/x", "serve/x", "local/config.json", "app.py", "m.gguf", "vllm"} {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for line, want := range map[string]string{
		"m -- vllm serve models/a --tokenizer Qwen/Qwen3-8B": "vllm serve DIR/models/a --tokenizer Qwen/Qwen3-8B",
		"m -- vllm serve local":                              "vllm serve DIR/local",
		"m -- python3 app.py --model=m.gguf --log ./new.log": "python3 DIR/app.py --model=DIR/m.gguf --log DIR/new.log",
		"m -- ./run $PORT":                                   "DIR/run $PORT",
		"m -- sh -c ./run":                                   "sh -c ./run in DIR",
		"m -- sh -c /bin/run":                                "sh -c /bin/run",
		"m -- docker run -v ./models:/models image":          "docker run -v ./models:/models image in DIR",
		"m --dir models -- ./run":                            "./run in DIR/models",
		"m --image i -- python3 app.py":                      "python3 app.py",
	} {
		_, s, err := parseModelLine(t, line)
		got := strings.TrimSuffix(strings.Join(s.Command, " ")+" in "+s.Dir, " in ")
		got = strings.ReplaceAll(got, dir, "DIR")
		if err != nil || got != want {
			t.Errorf("%s: got %q, %v; want %q", line, got, err, want)
		}
	}
}

func TestBadModelFlags(t *testing.T) {
	for line, want := range map[string]string{
		"m":                                  "expected the command",
		"m --base b":                         "needs both",
		"m --base b --adapter lora --ttl 1m": "so set ttl on b",
		"m --start-timeout soon run":         "start_timeout",
		"m --health health run":              "such as /health",
		"m --param x run":                    "KEY=VALUE",
		"m --param model=x run":              "upstream_name",
		"m --preset x=1 run":                 "ALIAS:KEY=VALUE",
	} {
		_, s, err := parseModelLine(t, line)
		if err == nil {
			err = finishModelSpec(&s)
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}

// Each flag of models set changes its own field and no other.
func TestModelSetChangesOnlyWhatIsNamed(t *testing.T) {
	t.Setenv("B", "inherited")
	old := apitype.ModelSpec{Name: "m", Command: []string{"run"}, Tenants: []string{"ann"}, Aliases: []string{"p"}, Env: []string{"A=1", "B=2"}, Secrets: []string{"KEY"}, Pinned: true}
	apply := func(line string, unset ...string) apitype.ModelSpec {
		t.Helper()
		flags, given, err := parseModelLine(t, "m "+line)
		if err != nil {
			t.Fatal(err)
		}
		update, err := modelUpdate(flags, apitype.Model{ID: "m", Spec: &old}, given, unset)
		if err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		s, err := update.Apply(old)
		if err != nil {
			t.Fatalf("%s: %v", line, err)
		}
		return s
	}
	all, _, _ := parseModelLine(t, "m")
	all.VisitAll(func(f *pflag.Flag) {
		value := map[string]string{"int": "3", "bool": "true"}[f.Value.Type()]
		if f.Name == "copies" {
			value = "3"
		} else if value == "" {
			value = "p:k=1"
		}
		if f.Name == "wait" || f.Name == "pinned" {
			return
		}
		if got := apply("--" + f.Name + "=" + value).Diff(old); len(got) != 1 || got[0] != modelField(f.Name) {
			t.Errorf("--%s changed %v", f.Name, got)
		}
	})
	if s := apply("-e B -e C=3 --pinned=false -- other"); strings.Join(s.Env, " ") != "A=1 B=inherited C=3" || strings.Join(s.Diff(old), " ") != "command env pinned" {
		t.Errorf("got %+v", s)
	}
	if old = apply("--copies 2..8"); old.MinCopies != 2 || apply("--copies 4").MinCopies != 0 || apply("", "copies").MinCopies != 0 {
		t.Error("--copies must set and clear the minimum too")
	}
	if s := apply("-e C=3", "env", "for"); strings.Join(s.Env, " ") != "C=3" || s.Tenants != nil {
		t.Errorf("got %+v", s)
	}
	if s := apply("--preset m:fast:temperature=0"); strings.Join(s.Aliases, " ") != "p m:fast" || s.Presets["m:fast"]["temperature"] != 0.0 {
		t.Errorf("got %+v", s)
	}
}

func TestSplitSource(t *testing.T) {
	t.Chdir(t.TempDir())
	modelfiletest.WriteGGUF(t, "sha256-0a", modelfiletest.Tiny())
	for line, want := range map[string]string{
		"o/m":                  "o/m: o/m o/m",
		"o/m@v1 -- -x 1":       "o/m: o/m o/m@v1 -x 1",
		"qwen3:8b o/m -- -x":   "o/m: qwen3:8b o/m -x",
		"m sha256-0a":          "sha256-0a: m sha256-0a",
		"o/m -- vllm serve":    ".: o/m vllm serve",
		"m python3 serve.py":   ".: m python3 serve.py",
		"qwen3:8b":             "Ollama",
		"chat qwen3:8b":        "Ollama",
		"https://x.org/m.gguf": "other sites",
		"m o/m -- vllm":        "expected flags",
	} {
		from, args, err := splitSource(strings.Fields(strings.Replace(line, " -- ", " ", 1)), slices.Index(strings.Fields(line), "--"))
		if got := cmp.Or(from.ID, filepath.Base(from.path)) + ": " + strings.Join(args, " "); got != want && !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %s, %v", line, got, err)
		}
	}
}

// process.default_user would also give every tenant the engines' account.
func TestAdviceForAnEngineThatRunsAsRoot(t *testing.T) {
	var stderr strings.Builder
	(&app{Env: &cmdenv.Env{Err: &stderr}}).warnAbout(apitype.Model{RunsAs: "root", Spec: &apitype.ModelSpec{}})
	if got := stderr.String(); !strings.Contains(got, "process.users.models") || strings.Contains(got, "default_user") {
		t.Errorf("got %q", got)
	}
}
