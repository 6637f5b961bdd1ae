package format

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestTaskTableFitsEveryWidth(t *testing.T) {
	const reason = "needs 2 whole GPUs, but the free GPUs are reserved for a task of another tenant"
	train := func(id uint64, rate string) apitype.Task {
		return apitype.Task{ID: id, Command: strings.Fields("python3 train.py --data /datasets/imagenet --epochs 90 --lr " + rate)}
	}
	for width := 60; width <= 260; width++ {
		table := TaskTable{
			Head: strings.Fields("TASK TENANT NAME REQUEST STATE AGE LEFT START WHERE"),
			Rows: [][]string{
				{"1", "ann", "", "2 whole GPUs", "running", "1h12m", "", "", "host:0+1"},
				{"2", "bob", "", "2 whole GPUs", "queued", "12m", "", "by 17:16", reason},
				{"3[0-19]", "bob", "", "1 whole GPU", "3 succeeded, 2 running, 15 queued", "12m", "", "", "host:2 host:3"},
			},
			Tasks:    []apitype.Task{train(1, "0.1"), train(2, "0.3"), {ID: 3, Name: "sweep"}},
			Optional: strings.Fields("AGE REQUEST LEFT TENANT"),
		}
		var out strings.Builder
		table.Write(&out, width)
		text, widest := out.String(), 0
		for line := range strings.Lines(text) {
			widest = max(widest, utf8.RuneCountInString(strings.TrimRight(line, " \n")))
		}
		cutsWithRoom := !strings.Contains(text, reason) && widest < width-1 && width >= 90
		if widest > width || cutsWithRoom || !strings.Contains(text, "0.1") || !strings.Contains(text, "0.3") {
			t.Fatalf("in %d columns:\n%s", width, text)
		}
		if width == 80 || width == 120 {
			t.Logf("in %d columns:\n%s", width, text)
		}
	}
}

func TestEndedArraySaysWhy(t *testing.T) {
	ended := func(index int, state string, code int) apitype.Task {
		return apitype.Task{ID: uint64(7 + index), Array: 7, Index: &index, State: state, Exit: &apitype.Exit{Code: code}, Reason: apitype.Reason{Code: "exit_code"}}
	}
	for want, tasks := range map[string][]apitype.Task{
		"":                                      {ended(0, "succeeded", 0), ended(1, "succeeded", 0)},
		`exit 127: usually "command not found"`: {ended(0, "succeeded", 0), ended(1, "failed", 127), ended(2, "failed", 127)},
		"7[1]: exit 3":                          {ended(0, "cancelled", 143), ended(1, "failed", 3)},
	} {
		if rows, sweeps := FoldSweeps(tasks); sweeps.Placement(rows[0]) != want {
			t.Errorf("got %q, want %q", sweeps.Placement(rows[0]), want)
		}
	}
}
