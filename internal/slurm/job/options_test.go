package job

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// parseOptions reads words of the form NAME[=VALUE].
func parseOptions(line string) (opts Options) {
	for word := range strings.FieldsSeq(line) {
		name, value, _ := strings.Cut(word, "=")
		opts = append(opts, Option{name, value})
	}
	return opts
}

func TestLayout(t *testing.T) {
	for line, want := range map[string]string{
		"":                                   "tasks=1 gpus=:0 cpus=1",
		"gres=none":                          "tasks=1 gpus=:0 cpus=1",
		"gres=gpu:a100":                      "tasks=1 gpus=a100:1 cpus=1",
		"nodes=3-5 ntasks=7 cpus-per-task=2": "tasks=3,2(x2) gpus=:0 cpus=6",
		"ntasks=8 ntasks-per-node=4":         "tasks=4(x2) gpus=:0 cpus=4",
		"gpus=8 gpus-per-node=4":             "tasks=1(x2) gpus=:4 cpus=1",
		"ntasks=5 ntasks-per-gpu=2":          "tasks=5 gpus=:3 cpus=5",
		"gpus=4 gpus-per-task=2 mincpus=3":   "tasks=2 gpus=:4 cpus=3",
	} {
		r, err := ParseResources(parseOptions(line))
		l := r.Layout()
		if got := fmt.Sprintf("tasks=%s gpus=%s:%d cpus=%d", l.TasksPerNode(), r.GPUType, l.GPUs, l.CPUs); err != nil || got != want {
			t.Errorf("%q: got %s, %v; want %s", line, got, err, want)
		}
	}
	for _, line := range []string{"nodes=0", "ntasks=65537", "gpus=-1", "gres=fpga", "gres=gpu:a:1,gpu:b:1"} {
		if r, err := ParseResources(parseOptions(line)); err == nil {
			t.Errorf("%q: got %+v, want an error", line, r)
		}
	}
}

func TestTimeLimit(t *testing.T) {
	for text, minutes := range map[string]int{"unlimited": 0, "5": 5, "5:01": 6, "1:02:00": 62, "1-1": 1500, "1-0:1:1": 1442} {
		if got, err := TimeLimit(Options{{"time", text}}); err != nil || got != time.Duration(minutes)*time.Minute {
			t.Errorf("%q: got %s, %v; want %d minutes", text, got, err, minutes)
		}
	}
	for _, text := range []string{"", "5m", "1:2:3:4", "99999-0"} {
		if got, err := TimeLimit(Options{{"time", text}}); err == nil {
			t.Errorf("%q: got %s, want an error", text, got)
		}
	}
}

func TestParseTimeSignal(t *testing.T) {
	for text, want := range map[string]TimeSignal{
		"usr1":         {syscall.SIGUSR1, ToSteps, time.Minute},
		"B:SIGTERM@90": {syscall.SIGTERM, ToShell, 90 * time.Second},
		"R:2@0":        {syscall.SIGINT, ToSteps, 0},
	} {
		if got, err := ParseTimeSignal(text); err != nil || got != want {
			t.Errorf("%q: got %+v, %v; want %+v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "65", "X:USR1", "USR1@soon"} {
		if got, err := ParseTimeSignal(text); err == nil {
			t.Errorf("%q: got %+v, want an error", text, got)
		}
	}
}

func TestWantsMail(t *testing.T) {
	for line, want := range map[string]bool{
		"":                                   false,
		"mail-type=all":                      true,
		"mail-type=begin,end mail-type=fail": true,
		"mail-type=end mail-type=none":       false,
	} {
		if got := WantsMail(parseOptions(line), "END"); got != want {
			t.Errorf("%q: got %t, want %t", line, got, want)
		}
	}
}

func TestExportedEnvironment(t *testing.T) {
	const path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
	for export, want := range map[string]string{
		"":            "HOME=/h A=1",
		"ALL,B='x,y'": "HOME=/h A=1 B=x,y",
		"NONE":        "HOME=/h " + path,
		"A,UNSET":     "HOME=/h " + path + " A=1",
	} {
		if got := strings.Join(ExportedEnvironment([]string{"HOME=/h", "A=1"}, export), " "); got != want {
			t.Errorf("--export=%s: got %q, want %q", export, got, want)
		}
	}
}

func TestOutsideJob(t *testing.T) {
	const env = "SLURM_QOS=low PATH=/state:/bin A=1"
	for in, want := range map[string]string{env: env, StateVariable + "=/state " + env: "PATH=/bin A=1"} {
		if got := strings.Join(WithoutJobVariables(strings.Fields(in)), " "); got != want {
			t.Errorf("%q: got %q, want %q", in, got, want)
		}
	}
}

func TestGangVariablesIncludeTorchrun(t *testing.T) {
	if got := GangVariables([]string{"PET_NNODES=2", "A=1"}); !slices.Contains(got, "PET_NNODES") || slices.Contains(got, "A") {
		t.Errorf("got %q", got)
	}
}

func TestMissingJob(t *testing.T) {
	for _, stored := range []string{"", "{}"} {
		t.Setenv(Variable, stored)
		if _, err := FromEnvironment(); !errors.Is(err, ErrMissing) {
			t.Errorf("%q: got %v, want ErrMissing", stored, err)
		}
	}
}
