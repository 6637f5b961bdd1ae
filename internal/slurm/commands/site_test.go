package commands

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

func testNodes(pool, model, architecture string, hosts, gpus int, gpuMiB int64) apitype.NodeType {
	n := apitype.NodeType{Pool: pool, Model: model, Architecture: architecture, GPUs: gpus, GPUMemoryMiB: gpuMiB, CPUs: 8 * gpus, MemoryMiB: int64(gpus) << 16}
	for i := range hosts {
		n.Hosts = append(n.Hosts, fmt.Sprint(strings.ToLower(model[:4]), "-", i))
	}
	return n
}

// checkTranslations expects each wanted text in the summary of a task and its warnings.
func checkTranslations(t *testing.T, site apitype.SlurmSite, cases map[string][]string) {
	t.Helper()
	for line, wants := range cases {
		got := translateAt(site, line)
		for _, want := range wants {
			if !strings.Contains(got, want) {
				t.Errorf("%s: got %q, want %q in it", line, got, want)
			}
		}
	}
}

const noWarning = "warnings=[]"

func TestOneServer(t *testing.T) {
	site := apitype.SlurmSite{Pools: []string{"lab"}, Nodes: []apitype.NodeType{testNodes("lab", "H100-80GB", "Hopper", 1, 4, 81559)}}
	checkTranslations(t, site, map[string][]string{
		"--exclusive":                           {"gpus=4:H100-80GB cpus=32 ", noWarning},
		"--exclusive --gres=gpu:1 -c4":          {"gpus=4:H100-80GB cpus=32 "},
		"--exclusive --mem-per-cpu=1G":          {"memory=32768MiB"},
		"--exclusive --mem-per-cpu=100G":        {"memory=262144MiB"},
		"--exclusive -N2":                       {"members=2 gpus=2:H100-80GB cpus=16 ", "share 1 host"},
		"--exclusive -N8":                       {"gpus=0 ", "gets only the GPUs"},
		"--exclusive=user":                      {"gpus=0 ", "has no effect"},
		"--exclusive --gres=gpu:1g.10gb:1":      {"gpus=1g.10gb ", "--exclusive has no effect"},
		"-p gpu":                                {"pool= ", "no partition gpu: using lab", "slurm.partitions"},
		"-p gpu,lab":                            {"pool=lab ", noWarning},
		"--gres=gpu:nvidia_h100_80gb_hbm3:1":    {"gpus=1:H100-80GB "},
		"--gres=gpu:v100:1":                     {"gpus=1:v100 "},
		"-G1 -C gpu&(hopper|v100)":              {"gpus=1:H100-80GB ", noWarning},
		"-G1 -C skylake":                        {"gpus=1 ", "slurm.constraints"},
		"-G1 -x other[1-3] -w h100-0":           {noWarning},
		"-G1 -x h100-0":                         {"--exclude has no effect"},
		"-G1 -w other":                          {"--nodelist has no effect"},
		"-O -n64":                               {"members=0 gpus=0 cpus=1 "},
		"-A lab -q long --hint=nomultithread":   {noWarning},
		"-m block:cyclic --get-user-env":        {noWarning},
		"-m cyclic":                             {"--distribution has no effect"},
		"--export=NONE --get-user-env":          {"--get-user-env has no effect"},
		"--gpus=0,1":                            {"such as 2 for any two GPUs"},
		"--mail-type=soon":                      {"Invalid --mail-type"},
		"--mail-type=END --mail-user=-C/config": {"is not an address"},
	})
}

func TestOneServerWithTwoKinds(t *testing.T) {
	const rtx = "GeForce-RTX-4090-24GB"
	big, small := testNodes("lab", "A100-80GB", "Ampere", 1, 4, 81920), testNodes("lab", rtx, "Ada", 1, 4, 24564)
	big.HostCPUs, small.HostCPUs, small.Hosts, small.Default = 64, 64, big.Hosts, true
	site := apitype.SlurmSite{Pools: []string{"lab"}, Nodes: []apitype.NodeType{big, small}, Partitions: []apitype.SlurmAlias{
		{Names: []string{"gpu-*", "big"}, Model: "A100"}, {Names: []string{"small"}, Model: "4090"}, {Names: []string{"debug"}, Pool: "lab"},
	}}
	checkTranslations(t, site, map[string][]string{
		"-n48 --gres=gpu:a100:1":             {"members=0 gpus=1:A100-80GB cpus=48 ", noWarning},
		"--gres=gpu:rtx:1":                   {"gpus=1:" + rtx + " "},
		"--gres=gpu:geforce:1":               {"gpus=1:" + rtx + " "},
		"--gres=gpu:tesla:1":                 {"gpus=1:A100-80GB "},
		"--gres=gpu:Geforce-GTX:1":           {"gpus=1:Geforce-GTX "}, // The server refuses it.
		"--gres=gpu:geforce_rtx_4090_24gb:1": {"gpus=1:" + rtx + " "},
		"-G1 -C rtx":                         {"gpus=1:" + rtx + " ", noWarning},
		"-G1 -p small":                       {"gpus=1:" + rtx + " ", noWarning},
		"-G1 -p big,small":                   {"gpus=1:A100-80GB|" + rtx + " ", noWarning},
		"-G1 -t 0":                           {"limit=none "},
		"-G1":                                {"gpus=1 ", "limit= "},
		"--exclusive":                        {"gpus=4:" + rtx + " "},
		"--exclusive -p big":                 {"gpus=4:A100-80GB "},
		"-n2 --tres-per-task=cpu=3,gres/gpu:a100=1": {"gpus=2:A100-80GB cpus=6 ", noWarning},
		"--tres-per-task=gres:gpu:2":                {"gpus=2 "},
		"--tres-per-task=license/matlab=1":          {"Invalid --tres-per-task"},
		"-G1 --oom-kill-step=1 --segment=1":         {noWarning},
	})

	const both = "gpus=1:A100-80GB|" + rtx + " "
	checkTranslations(t, site, map[string][]string{
		"-G1 -p small,big,debug -t 60":             {both, noWarning},
		"-G1 -p debug,small -t 60":                 {both, noWarning},
		"-G1 -p small,lab -t 60":                   {both, noWarning},
		"-G1 -p debug,lab":                         {"gpus=1 ", noWarning},
		"-G1 -p small,typo,big -t 60":              {both, "no partition typo: using small,big"},
		"-G1 -p small,big,debug -t 2-0":            {"gpus=1:" + rtx + " ", noWarning},
		"-G1 -p big -t 2-0":                        {"gpus=1:A100-80GB "}, // The server refuses it.
		"-p small,big --gres=gpu:a100:1":           {"gpus=1:A100-80GB ", noWarning},
		"-p lab --gres=gpu:a100:1":                 {"gpus=1:A100-80GB ", noWarning},
		"-p big --gres=gpu:1g.10gb:1":              {"gpus=1g.10gb:A100-80GB "},
		"-p small --gres=gpu:a100:1":               {console.ImpossibleRequest, "partition small has only"},
		"-p small --gpus-per-task=a100:1 -n1":      {console.ImpossibleRequest},
		"-p small -G1 -C a100":                     {console.ImpossibleRequest},
		"-p small --tres-per-task=gres/gpu:a100=1": {console.ImpossibleRequest},
	})

	// Without a limit of its own, a job would be killed after the A100s' one day, even on another GPU.
	const onlySmall, leftOut = "gpus=1:" + rtx + " ", "leaving out a100_80gb"
	checkTranslations(t, site, map[string][]string{
		"-G1 -p small,debug":               {onlySmall, leftOut},
		"-G1 -p debug,big":                 {onlySmall, leftOut},
		"-G1 -p small,big,debug -t 0":      {onlySmall, leftOut},
		"-G1 -p small,typo,big":            {onlySmall, leftOut},
		"-G1 -p small,debug --time-min 60": {onlySmall, leftOut},
		"-G1 -p big,debug":                 {both, noWarning},
		"-G1 -p small,big":                 {both, noWarning},
		"-G1 -p debug,big -C a100|rtx":     {both, noWarning},
		"-Ga100:1 -p small,debug":          {"gpus=1:A100-80GB ", noWarning},
		"-p small,debug":                   {"gpus=0 ", noWarning},
	})

	partitions := gputype.PartitionsOf(site)
	for want, kinds := range map[string][]string{"big": {"A100-80GB"}, "small": {rtx}, "": {"A100-80GB", rtx}} {
		if got := partitions.Covering("lab", kinds); got != want {
			t.Errorf("a job for %v is in the partition %q, want %q", kinds, got, want)
		}
	}
	if site.Nodes = site.Nodes[:1]; len(gputype.PartitionsOf(site)) > 0 {
		t.Error("a pool with one kind has more partitions than itself")
	}
}

func TestAccountDefaultsToTheTeam(t *testing.T) {
	inv := &invocation{Console: &console.Console{}}
	for _, c := range []struct{ team, given, want string }{{"vision", "", "vision"}, {"vision", "grant", "grant"}, {"", "", ""}} {
		s, err := inv.newSubmission(apitype.SlurmSite{Team: c.team}, nil, job.Options{{Name: "account", Value: c.given}}, "job", nil)
		if err != nil || s.spec.Labels["slurm.account"] != c.want || s.job.Options.Get("account") != c.want {
			t.Errorf("%+v: got %+v, %v", c, s, err)
		}
	}
}

func TestSeveralPools(t *testing.T) {
	site := apitype.SlurmSite{
		Pools: []string{"main", "old"},
		Nodes: []apitype.NodeType{
			testNodes("main", "H100-80GB", "Hopper", 2, 8, 81559), testNodes("main", "A100-40GB", "Ampere", 4, 4, 40960), testNodes("old", "V100-32GB", "Volta", 1, 2, 32768),
		},
		Partitions:  []apitype.SlurmAlias{{Names: []string{"small"}, Model: "A100"}, {Names: []string{"lost"}, Model: "B200"}, {Names: []string{"gpu*", "m*"}, Pool: "old"}},
		GPUTypes:    []apitype.SlurmAlias{{Names: []string{"rtx*"}, Pool: "old", Model: "V100"}},
		Constraints: []apitype.SlurmAlias{{Names: []string{"gpu80"}, Model: "H100-80GB"}, {Names: []string{"legacy"}, Pool: "old"}, {Names: []string{"ib"}}},
	}
	checkTranslations(t, site, map[string][]string{
		"-p GPU-long":                    {"pool=old ", noWarning},
		"-p main":                        {"pool=main "},
		"-p small -G1":                   {"gpus=1:A100-40GB "},
		"-p small -Gh100:1":              {console.ImpossibleRequest, "partition small has only"},
		"-p main,old -Gv100:1":           {"pool=old ", "using old"},
		"-p lost,small -G1":              {"gpus=1:A100-40GB "},
		"-p lost -G1":                    {"maps lost to B200"},
		"-p other":                       {invalidPartition, "slurm.partitions"},
		"--gres=gpu:rtx_3090:2":          {"pool=old ", "gpus=2:V100-32GB "},
		"-G1 -C gpu80&ib":                {"gpus=1:H100-80GB ", noWarning},
		"-G1 -C legacy":                  {"pool=old ", noWarning},
		"-G1 -C a100|h100":               {"gpus=1:A100-40GB|H100-80GB "},
		"-G1 -C 80gb":                    {"gpus=1:H100-80GB "},
		"-Ga100:1 -C h100":               {console.ImpossibleRequest, "slurm.constraints"},
		"--exclusive":                    {"gpus=8:H100-80GB cpus=64 "},
		"--exclusive -N3":                {"members=3 gpus=4:A100-40GB ", noWarning},
		"--exclusive -C a100":            {"gpus=4:A100-40GB "},
		"--gpus=16":                      {"members=2 gpus=8 "},
		"--gpus=a100:16":                 {"members=4 gpus=4:A100-40GB "},
		"-n16 --gpus-per-task=1":         {"members=2 gpus=8 "},
		"-n128":                          {"members=2 gpus=0 cpus=64 "},
		"-N1 --gpus=16":                  {"members=0 gpus=16 "},
		"-N1-4 --gpus=16":                {"members=2 gpus=8 "},
		"-w node[1-3] --gpus-per-node=1": {"members=3 "},
	})
}

func TestGPUNames(t *testing.T) {
	for _, x := range []struct {
		node     apitype.NodeType
		is, isnt string
	}{
		{testNodes("", "A100-80GB", "Ampere", 1, 1, 81920), "a100 A100-SXM4-80GB a100_80 a100-80g ampere 40gb tesla", "a10 a100_40gb h100 hopper 96gb a100l"},
		{testNodes("", "V100-32GB", "Volta", 1, 1, 32768), "v100 tesla_v100-sxm2-32gb volta32gb v100-32g", "v100-16g volta48gb p100"},
		{testNodes("", "GeForce-RTX-4090", "", 1, 1, 24564), "4090 rtx4090 rtx_4090 nvidia_geforce_rtx_4090", "3090 rtx_4090_ti"},
		{testNodes("", "A10G", "", 1, 1, 23028), "a10g", "a10"},
	} {
		for name := range strings.FieldsSeq(x.is + " " + x.isnt) {
			if want := slices.Contains(strings.Fields(x.is), name); gputype.Matches(name, x.node) != want {
				t.Errorf("%s describes %s: got %v", name, x.node.Model, !want)
			}
		}
	}
}

func TestForeignScriptsAreRefusedByName(t *testing.T) {
	for script, want := range map[string]string{
		"#!/bin/sh\r#SBATCH -G1\rtrue\r":            "CR line breaks",
		"#!/bin/sh\n#SBATCH -G1\r#SBATCH -c2\r":     "CR line breaks",
		"#!/bin/sh\n#SBATCH -G1\r\n#SBATCH -c2\n":   "DOS line breaks",
		"\xef\xbb\xbf#!/bin/sh\ntrue\n":             "UTF-8 byte-order mark",
		"\xff\xfe#\x00!\x00":                        "UTF-16 byte-order mark",
		"#!/bin/sh\u2028#SBATCH -G1\u2028true":      "Unicode line breaks",
		"#!/bin/sh\nprintf 'a\rb' # a literal CR\n": "<nil>",
	} {
		if got := fmt.Sprint(checkScript([]byte(script))); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", script, got, want)
		}
	}
}

func TestSpellingsOfARequestForGPUs(t *testing.T) {
	a100 := []string{"A100-80GB"}
	for _, c := range []struct {
		task apitype.Task
		want string
	}{
		{apitype.Task{GPUs: 2}, "gres:gpu:2 gres:gpu:2"},
		{apitype.Task{GPUs: 2, Kinds: a100}, "gres:gpu:a100_80gb:2 gres/gpu:a100_80gb:2"},
		{apitype.Task{GPUs: 0.5}, "gres:gpu:0.5 gres:shard:50"},
		{apitype.Task{}, "N/A N/A"},
	} {
		if j := (record{Task: &c.task}); j.gresPerNode()+" "+j.countableGRES() != c.want {
			t.Errorf("got %s and %s, want %s", j.gresPerNode(), j.countableGRES(), c.want)
		}
	}
}

func TestUsageColumns(t *testing.T) {
	used := &apitype.Consumed{UserCPUSeconds: 3600, SystemCPUSeconds: 1.5, MaxRSSKiB: 1536 << 10, GPUUtilization: new(0.85), GPUMemoryMiB: 900}
	var got []string
	for _, f := range usageFields("G") {
		got = append(got, f.value(record{Task: &apitype.Task{Consumed: used}}))
	}
	const mean = "cpu=01:00:01,gres/gpumem=900M,gres/gpuutil=85,mem=1572864K"
	if want := []string{"01:00:01", "01:00:00", "00:01.500", "1.50G", "01:00:01", mean, "cpu=01:00:01,gres/gpumem=900M,mem=1572864K", mean}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// limitedPools gives the A100s of the pool lab a time limit of one day, and its other GPUs none.
func limitedPools() []apitype.Pool {
	return []apitype.Pool{{Name: "lab", Kinds: []apitype.PoolKind{{Kind: "A100-80GB", MaxRun: "24h"}}}}
}
