package gputype

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestPartitionOfAJob(t *testing.T) {
	const a100, rtx = "A100-80GB", "GeForce-RTX-4090-24GB"
	namer := NewNamer(apitype.SlurmSite{
		Pools: []string{"lab"},
		Nodes: []apitype.NodeType{{Pool: "lab", Model: a100, GPUs: 4, GPUMemoryMiB: 81920}, {Pool: "lab", Model: rtx, GPUs: 4, GPUMemoryMiB: 24564}},
		Partitions: []apitype.SlurmAlias{
			{Names: []string{"big", "gpu-*"}, Model: "A100"}, {Names: []string{"small"}, Model: "4090"},
			{Names: []string{"long"}, Model: "A100"}, {Names: []string{"debug"}, Pool: "lab"},
		},
	})
	both := a100 + " " + rtx
	for _, c := range []struct{ asked, accepts, got, want string }{
		{"small,big", both, "", "small,big [small big]"},
		{"small,big", both, a100, "big [big]"},
		{"small,big", rtx, "", "small [small]"},
		{"small,big,debug", both, "", "small,big,lab [small big debug]"},
		{"small,big,debug", both, a100, "big [big]"},
		{"debug,small", both, a100, "big [debug]"},
		{"long", a100, a100, "long [long]"},
		{"gpu-x", a100, "", "big [gpu-x]"},
		{"big", "", "", "big [big]"}, // It has no GPU.
		{"debug", "", a100, " [debug]"},
		{"lab", rtx, "", "small [lab]"}, // It got the default kind.
		{"foreign", "", "", " [foreign]"},
		{"foreign,big", a100, "", "big [big]"},
		{"", both, "", " []"},
		{"", both, rtx, "small []"},
		{"", "", rtx, " []"},
	} {
		task := apitype.Task{Pool: "lab", State: "queued", Kinds: strings.Fields(c.accepts), Labels: map[string]string{PartitionLabel: c.asked}}
		if c.got != "" {
			task.State, task.Kind, task.Started = "succeeded", c.got, &time.Time{}
		}
		if namer.Name(&task); fmt.Sprint(task.Partition, " ", task.PartitionAliases) != c.want {
			t.Errorf("%+v: got %s %v", c, task.Partition, task.PartitionAliases)
		}
	}
}
