//go:build linux

package models

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/server/datadir"
	"github.com/gpupool/gpupool/internal/site/hostmem"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// bareMachine is a mock of a machine without gpupool, on which the program of make report runs.
type bareMachine struct {
	*gpuHost
	program string
}

// newBareMachine has vLLM and every model already, since the RAM of the real machine decides which one is chosen.
func newBareMachine(t *testing.T, program, mock, fault string) bareMachine {
	h := newGPUHost(t, 1, "0.36.0")
	hubtest.WriteFile(t, filepath.Join(h.dir, "config"), fmt.Sprintf("seed %d-%s\nscan-proc yes\n%s\n", os.Getpid(), filepath.Base(t.Name()), mock))
	for id := range strings.FieldsSeq("Qwen/Qwen3-8B Qwen/Qwen3-4B Qwen/Qwen3-1.7B Qwen/Qwen3-0.6B HuggingFaceTB/SmolLM2-135M-Instruct") {
		repo, spec := hub.RepoDir(hub.Cache(h.env), id), modelfiletest.Qwen7B()
		spec.Layers = 4
		modelfiletest.Write(t, filepath.Join(repo, "snapshots", hubtest.Commit), spec)
		hubtest.WriteFile(t, filepath.Join(repo, "refs", "main"), hubtest.Commit)
	}
	vllm := filepath.Join(h.dir, "bin", "vllm")
	hubtest.WriteFile(t, vllm, fmt.Sprintf("#!/bin/sh\nexec env %s %s %s \"$@\"\n", strings.Join(h.standInEnv, " "), fault, h.vllm))
	harness.Must(t, os.Chmod(vllm, 0o700))
	h.env = append(h.env, "HF_HUB_OFFLINE=1", "PIP_NO_INDEX=1", "FAKE_CUDA="+h.dir, "GPUPOOL_MODELS_HOST_MEMORY=200GiB", "GPUPOOL_TEST_REPORT_TURNS=5s",
		datadir.TestSystemSocket+"="+filepath.Join(h.dir, "none"), "PATH="+filepath.Dir(vllm)+":"+os.Getenv("PATH"),
		"LD_LIBRARY_PATH="+strings.Join([]string{hosttest.BuildMock(t, "cuda"), hosttest.BuildMock(t, "nvml"), h.dir}, ":"))
	var cudaDevices strings.Builder
	for _, g := range harness.ProbeGPUs(t, h.env) {
		fmt.Fprintln(&cudaDevices, g.UUID, 64)
	}
	hubtest.WriteFile(t, filepath.Join(h.dir, "gpus"), cudaDevices.String())
	return bareMachine{h, program}
}

func (m bareMachine) command() *exec.Cmd {
	cmd := exec.CommandContext(m.t.Context(), m.program, harness.Binary(m.t), filepath.Join(m.dir, "downloads"), filepath.Join(m.dir, "report.txt"))
	cmd.Env = append(slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "CUDA_VISIBLE_DEVICES=") }), m.env...)
	return cmd
}

// processes lists those that use this machine's mock, which all find it by LD_LIBRARY_PATH.
func (m bareMachine) processes() []int {
	return slices.DeleteFunc(proc.All(), func(pid int) bool { return !strings.Contains(proc.Read(pid, "environ"), ":"+m.dir) })
}

// wantInFile also checks that the file has nothing private.
func (m bareMachine) wantInFile(patterns ...string) {
	m.t.Helper()
	file, err := os.ReadFile(filepath.Join(m.dir, "report.txt"))
	harness.Must(m.t, err)
	text := strings.Join(strings.Fields(strings.ReplaceAll(string(file), "#", "")), " ")
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(text) {
			m.t.Errorf("want %s in\n%.5000s", pattern, file)
		}
	}
	unittest.Equal(m.t, "private words in the file", regexp.MustCompile(`GPU-[0-9a-f]{8}|/tmp|/workspace`).FindString(text), "")
}

func TestMakeReport(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	program := filepath.Join(t.TempDir(), "gpupool-report")
	harness.Run(exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-o", program, "../../../cmd/gpupool-report")).OK(t)

	// The PID is above Linux's limit. A lower one may be that of another test's task, which is no foreign process.
	const oneBusy = "gpu 3 H100-80GB\nprocess 4242424 0 - - 2000 0\nabort nvmlDeviceSetMigMode 1"
	for name, c := range map[string]struct {
		mock, fault string
		code        int
		want        []string
	}{
		"healthy": {oneBusy, "", 0, []string{
			"no step failed", "ok run-fractions", "run-fence not tested", "on 2 of 3 GPUs", `ok run-model`, `started on GPU 1`, `prefill-6k [\d.]+ ms [\d.]+ ms`,
			`0 damaged \(of [1-9]\d* judged\), 0 failed; swaps: [1-9]\d* by a wake`,
			`run-headline .* 0 damaged \(of [1-9]\d* judged\), 0 failed; .*copies, 2 awake at a time`, `headline-good [\d.]+ % of \d+ [\d.]+ % of`,
		}},
		"desktop":    {"gpu 1 RTX-4090\nprocess 4242424 0 - - 1400 3 graphics", "", 0, []string{"ok run-model", "sleep-kind copy-once", `swaps: [1-9]\d* by a wake`}},
		"start":      {"gpu 1 L40S", "STANDIN_FAULT=start", 1, []string{"ok run-kernel", "start failed .*no kernel image", "run-turns not tested"}},
		"swap":       {"gpu 1 L40S", "STANDIN_FAULT=swap", 1, []string{"ok run-model", "fail run-turns wrong answers after swaps"}},
		"old-driver": {"gpu 1 L40S\ndriver 570.124.06", "", 1, []string{"fail setup-check .*needs driver 580", "the run ended at setup-check"}},
		"all-busy":   {"gpu 1 L40S\nprocess 4242424 0 - - 600 0", "", 1, []string{"fail setup-check no GPU can be used: GPU 0 is in use"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newBareMachine(t, program, c.mock, c.fault)
			got := harness.Run(m.command())
			t.Log(got.Output())
			unittest.Equal(t, "exit code", got.Code, c.code)
			m.wantInFile(c.want...)
			unittest.Equal(t, "processes that are left", len(m.processes()), 0)
		})
	}

	t.Run("killed", func(t *testing.T) {
		t.Parallel()
		m := newBareMachine(t, program, "gpu 1 L40S", "STANDIN_STALL=/")
		cmd := m.command()
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		harness.Must(t, cmd.Start())
		harness.Until(m.ctx, t, "the engine starts", func() bool { return len(m.events("start", "")) > 0 })
		harness.Must(t, syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL))
		_ = cmd.Wait() // It was killed.
		harness.Until(m.ctx, t, "no process is left", func() bool { return len(m.processes()) == 0 })
		m.wantInFile("run-model not tested: interrupted during the start")
	})

	t.Run("beside-a-server", func(t *testing.T) {
		t.Parallel()
		m := newBareMachine(t, program, "gpu 1 L40S", "")
		m.serve()
		unittest.Contains(t, "the output", harness.Run(m.command()).Stdout, "$ gpupool doctor --run --report gpupool-report.txt --data ")
		m.wantInFile("setup-check not tested: a gpupool server is running")
	})
}

// The mock of a GB10 has the real machine's free RAM as its memory.
func TestDoctorOnUnifiedMemory(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if freeMiB, _, _ := hostmem.Available(os.DirFS("/"), os.Getpid()); freeMiB < 8<<10 {
		hosttest.SkipOptional(t, "less than 8 GiB of RAM are free")
	}
	s := newBareMachine(t, "", "gpu 1 GB10", "").serve()
	tiny := modelfiletest.Qwen7B()
	tiny.Layers, tiny.Vocabulary = 1, 1024
	s.addModel("chat", tiny)
	printed := s.run("doctor", "--run").Stdout
	if !regexp.MustCompile(`warn +run-model +the model answers.*whose start took`).MatchString(printed) {
		t.Errorf("want the time of a start in\n%s", printed)
	}
}
