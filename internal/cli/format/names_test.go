package format

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestNamesTellRunsApart(t *testing.T) {
	for _, commands := range [][]string{
		{"python3 train.py --secs 600 --lr 0.01 --out runs", "python3 train.py --secs 600 --lr 0.02 --out runs"},
		{"python3 train.py --config /home/ann/experiments/base/a.yaml", "python3 train.py --config /home/ann/experiments/base/b.yaml"},
		{"python3 train.py --secs 600 --warm", "python3 train.py --secs 600 --warm --resume", "python3 train.py --secs 600"},
	} {
		for _, width := range []int{16, 24, 40, 200} {
			var tasks []apitype.Task
			for i, command := range commands {
				tasks = append(tasks, apitype.Task{ID: uint64(i), Command: strings.Fields(command)})
			}
			seen := map[string]bool{}
			for _, name := range Names(tasks, width) {
				if seen[name] || utf8.RuneCountInString(name) > width {
					t.Errorf("in %d columns, the names are %v", width, Names(tasks, width))
				}
				seen[name] = true
			}
		}
	}
}

func TestSlurmJobShowsItsScript(t *testing.T) {
	if got := Command(apitype.Task{Command: []string{"/bin/gpupool", "slurm", "_job", "--script=train.sh", "3"}}); got != "sbatch train.sh 3" {
		t.Errorf("got %q", got)
	}
}

func TestPlacementSaysWhyATaskEnded(t *testing.T) {
	limit := apitype.Reason{Code: "max_runtime", Message: "reached its time limit of 1h"}
	for want, task := range map[string]apitype.Task{
		"reached its time limit of 1h":           {State: "failed", Reason: limit, Exit: &apitype.Exit{}},
		"exit 143: reached its time limit of 1h": {State: "failed", Reason: limit, Exit: &apitype.Exit{Code: 143}},
		"exit 3":                                 {State: "failed", Reason: apitype.Reason{Code: "exit_code", Message: "exited"}, Exit: &apitype.Exit{Code: 3}},
		"vm":                                     {State: "running", Members: []apitype.Member{{Host: "vm"}, {Host: "vm"}}},
	} {
		if got := Placement(task); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
