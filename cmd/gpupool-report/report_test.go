package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestChooseGPUs(t *testing.T) {
	all := []nvidia.ProbedGPU{
		{HasComputeWork: true}, {HeavilyUsed: true}, {}, {OtherPrograms: "a desktop"}, {MIG: true}, {Model: gpu.Model{Arch: "Volta"}},
		{Model: gpu.Model{MemoryMiB: 1}}, {RecoveryAction: "reset"},
	}
	for i := range all {
		all[i].Index, all[i].UUID = i, fmt.Sprintf("GPU-%d%[1]d", i)
	}
	for visible, want := range map[string]string{
		"unset": "6 2", "2,3": "2", "3": "3", "0,1,4,5,7": "", "": "", "GPU-2": "2", "GPU-": "", "2,-1,6": "2", "MIG-22": "",
	} {
		list := &visible
		if visible == "unset" {
			list = nil
		}
		var got []string
		chosen, _ := chooseGPUs(all, list)
		for _, g := range chosen {
			got = append(got, fmt.Sprint(g.Index))
		}
		unittest.Equal(t, "CUDA_VISIBLE_DEVICES="+visible, strings.Join(got, " "), want)
	}
	unlike := []nvidia.ProbedGPU{{Name: "T4"}, {Name: "H100"}}
	unittest.Equal(t, "a number among unlike GPUs is ambiguous", isAmbiguous("0", unlike), true)
	unittest.Equal(t, "the others", isAmbiguous("0,1", unlike) || isAmbiguous("GPU-0", unlike) || isAmbiguous("0", all), false)
}

func TestChooseModel(t *testing.T) {
	for _, c := range []struct {
		gpuMiB, ramGiB int64
		want           string
	}{
		{81559, 900, "Qwen3-8B"},
		{24564, 58, "Qwen3-8B"},
		{24564 - desktopMiB, 58, "Qwen3-4B"},
		{46068, 30, "Qwen3-4B"},
		{15360, 28, "Qwen3-4B"},
		{15360, 9, "SmolLM2-135M-Instruct"},
	} {
		unittest.Equal(t, fmt.Sprint(c), modelsFor(c.gpuMiB, c.ramGiB<<10)[0].name(), c.want)
	}
	unittest.Equal(t, "models for a GPU of 4 GiB", len(modelsFor(4096, 64<<10)), 0)
}

func TestModelFitsTheDisk(t *testing.T) {
	t.Setenv("HF_HUB_CACHE", t.TempDir())
	for freeGB, want := range map[float64]string{
		100: "download vLLM 0.36.0 (4 GB) and Qwen3-4B", 20.4: "it takes Qwen3-1.7B, because Qwen3-4B needs 23.0 GB", 10: "needs 15.3 GB of disk",
	} {
		var out strings.Builder
		r := &run{dir: t.TempDir(), out: &out, gpus: []nvidia.ProbedGPU{{Name: "T4"}}, candidates: modelsFor(15360, 28<<10)}
		result := r.plan(28<<10, freeGB)
		unittest.Contains(t, fmt.Sprint(freeGB, " GB"), out.String()+result.Text, want)
		unittest.Equal(t, "it goes on", result.Level == doctor.OK, freeGB > 15.3)
	}
}

func TestInstallIgnoresTheImagesConstraints(t *testing.T) {
	t.Setenv("PIP_CONSTRAINT", "/etc/pip/constraint.txt")
	r := &run{dir: t.TempDir()}
	unittest.Equal(t, "error", r.runInstaller(t.Context(), "sh", "-c", `test -z "$PIP_CONSTRAINT"`), nil)
}

func TestVerdictNamesFindings(t *testing.T) {
	var r run
	r.report.AddStep("run-fence", notTested("it needs root"))
	r.report.AddStep("run-turns", said(doctor.Warn, "answers were late"))
	unittest.Equal(t, "verdict", r.describeSteps(), "no step failed; findings in: run-turns; not tested: run-fence")
}

func TestJudgeAnswers(t *testing.T) {
	task := engine.DrawCopyTasks()[0]
	cycle, _, _ := strings.Cut(task.Prompt, "\n")
	right := strings.Repeat(cycle+"\n", 9)[len(task.Prompt):]
	lostWord := right[:400] + right[406:]
	for name, c := range map[string]struct {
		control, answer string
		want            string
	}{
		"right":                   {right, right, "1 judged, 0 damaged"},
		"a lost word":             {right, lostWord, "1 judged, 1 damaged"},
		"only special tokens":     {right, right[:50], "1 judged, 1 damaged"},
		"the model's own mistake": {right[:420] + "!", lostWord, "1 judged, 0 damaged"},
		"it cannot copy":          {"I think", "I thought", "0 judged, 0 damaged"},
	} {
		var all tally
		all.add(answer{text: c.answer}, newControlledList(task, c.control), 100)
		unittest.Equal(t, name, fmt.Sprintf("%d judged, %d damaged", all.judged, all.damaged), c.want)
	}
}

func TestResultOfTurns(t *testing.T) {
	for want, all := range map[string]tally{
		"ok 9 requests":               {requests: 9, good: 9, judged: 9, wakes: 2, paused: 1},
		"warn not tested: no swap":    {requests: 9, good: 9, judged: 9},
		"ok 100 requests":             {requests: 100, good: 95, judged: 9, wakes: 2, paused: 1},
		"warn 37 % of the answers":    {requests: 29, good: 18, judged: 9, wakes: 2, paused: 1},
		"warn no engine slept":        {requests: 9, judged: 9, coldStarts: 2},
		"warn no answer was paused":   {requests: 9, judged: 9, wakes: 2},
		"warn answers could not be":   {requests: 9, wakes: 2, paused: 1},
		"warn wrong answers":          {requests: 9, judged: 9, damaged: 1, wakes: 2, paused: 1},
		"fail wrong answers":          {requests: 9, judged: 9, damaged: 2, wakes: 2},
		"fail an engine failed":       {requests: 9, judged: 9, wakes: 2, engineFailure: "ann: out of memory"},
		"fail a request failed durin": {requests: 9, failed: 9, firstError: errors.New("ann: returned status 503")},
	} {
		result := all.result(time.Minute)
		if got := fmt.Sprint(result.Level, " ", result.Text); !strings.HasPrefix(got, want) || strings.Contains(got, "ann:") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAnswerThatIsCutOff(t *testing.T) {
	const token = `data: {"choices":[{"text":" a"}]}` + "\n\n"
	for events, isWhole := range map[string]bool{
		token + `data: {"choices":[{"text":"","finish_reason":"length"}]}` + "\n\ndata: [DONE]\n": true,
		token + `data: {"choices":[{"text":"","finish_reason":"abort"}]}`:                         false,
		token + `data: {"error":{"message":"it died"}}`:                                           false,
		token + "data: {": false,
	} {
		unittest.Equal(t, events, readAnswer(strings.NewReader(events), time.Now()).err == nil, isWhole)
	}
}

func writeProgram(t *testing.T, path, output string) {
	hubtest.WriteFile(t, path, "#!/bin/sh\necho '"+output+"'\n")
	if err := os.Chmod(path, 0o700); err != nil {
		t.Fatal(err)
	}
}

func TestPythonThatWillNotDo(t *testing.T) {
	for facts, want := range map[string]string{
		`{"Minor":10,"Glibc":35,"HasHeaders":true,"HasPip":true}`: "this machine has 3.10",
		`{"Minor":12,"Glibc":35,"HasPip":true}`:                   "lacks its headers",
		`{"Minor":12,"Glibc":17,"HasHeaders":true,"HasPip":true}`: "needs glibc 2.28",
		"nonsense": "this machine has none",
	} {
		dir := t.TempDir()
		t.Setenv("PATH", dir)
		writeProgram(t, filepath.Join(dir, "python3"), facts)
		program, problem := findPython(t.Context())
		if program != "" || problem.Level != doctor.Fail || !strings.Contains(problem.Text, want) || problem.Fix == nil {
			t.Errorf("%s: got %q and %+v, want %q and a remedy", facts, program, problem, want)
		}
	}
}

func TestOnlyTheTestedVLLMIsUsed(t *testing.T) {
	for version, want := range map[string]string{"0.36.0": "true false", "0.36.0+cu129": "true true", "0.36.0+cpu": "false false", "0.35.0": "false false"} {
		dir := t.TempDir()
		t.Setenv("PATH", dir)
		t.Setenv("HOME", dir)
		writeProgram(t, filepath.Join(dir, "vllm"), version)
		found := findVLLM(t.Context(), dir)
		unittest.Equal(t, version+": it is used, and is for CUDA 12", fmt.Sprint(found.program != "", found.isForCUDA12), want)
	}
}

func TestTestedVLLMIsThatOfTheTests(t *testing.T) {
	script, err := os.ReadFile("../../scripts/cuda.sh")
	if err != nil {
		t.Fatal(err)
	}
	unittest.Contains(t, "scripts/cuda.sh", string(script), "${VLLM:-"+testedVLLM+"}")
}

func TestCommandForARunningServer(t *testing.T) {
	got := commandsFor([]string{"gpupool", "serve", "--config=/etc/it's.yaml"}, []string{"GPUPOOL_DATA=/workspace"}, os.Geteuid())
	unittest.Equal(t, "command", got[0], doctorCommand+` --data '/workspace' --config '/etc/it'\''s.yaml'`)
}

func TestShapeOfAMadeModel(t *testing.T) {
	for _, c := range []struct {
		ramGiB int64
		freeGB float64
		want   string
	}{
		{100, 100, "Qwen3-8B"},
		{100, 12, "Qwen3-4B"},
		{20, 100, "Qwen3-1.7B"},
		{100, 3, "needs 3.5 GB of disk, 12.0 GiB of RAM and 7.8 GiB of the GPU; 3.0 GB, 100.0 GiB and 80.0 GiB are free"},
		{9, 100, "12.0 GiB of RAM and 7.8 GiB of the GPU; 100.0 GB, 9.0 GiB and"},
	} {
		r := &run{gpus: []nvidia.ProbedGPU{{Model: gpu.Model{MemoryMiB: 80 << 10}}}, ramMiB: c.ramGiB << 10, candidates: modelsFor(80<<10, c.ramGiB<<10)}
		m, refused := r.chooseShape(c.freeGB)
		unittest.Contains(t, fmt.Sprint(c), m.id+refused.Text, c.want)
	}
}

func TestCrowd(t *testing.T) {
	size := publicModels[0].memory()
	for _, c := range []struct {
		gpuMiB, ramGiB, asleepMiB int64
		copies, awake             int
	}{
		{79000, 900, 0, 8, 2},
		{140000, 120, 0, 5, 2},
		{140000, 120, 17000, 6, 2},
		{23900, 900, 0, 2, 1},
	} {
		got := planCrowd(size, apitype.ModelGPU{CapacityMiB: c.gpuMiB, HostCapacityMiB: c.ramGiB << 10}, c.asleepMiB)
		unittest.Equal(t, fmt.Sprint(c), fmt.Sprint(got.copies, got.awake), fmt.Sprint(c.copies, c.awake))
		unittest.Equal(t, "one more would not fit awake", int64(got.awake+1)*got.awakeMiB > c.gpuMiB, true)
		unittest.Equal(t, "all fit", int64(got.awake)*got.awakeMiB+int64(got.copies-got.awake)*size.AsleepMiB() <= c.gpuMiB, true)
	}
}

func TestLongerPromptHasTheSameAnswer(t *testing.T) {
	task := engine.DrawCopyTasks()[0]
	unittest.Equal(t, "a short one", task.PromptOf(1), task.Prompt)
	long := task.PromptOf(1000)
	tokens := len(strings.Fields(long)) + strings.Count(long, "\n")
	unittest.Equal(t, "about 1,000 tokens", tokens > 980 && tokens < 1020, true)
	cycle, _, _ := strings.Cut(long, "\n")
	next := strings.Repeat(cycle+"\n", 40)[len(long):]
	unittest.Equal(t, "right bytes", task.RightBytes(next), len(next))
}
