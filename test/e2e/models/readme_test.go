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
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// rentedMachine is a mock of a machine on which a new user follows the README.
type rentedMachine struct {
	gpus      string // as the NVML mock takes them
	modelsRAM string // its RAM, less what gpupool leaves to the system
	vllm      string
	start     string // how long an engine takes to start; it rests on disk by itself only if a reload is faster
}

// commandsOf returns the gpupool commands of a section of a page. The README's others install things, and are followed by
// scripts/readme.sh.
func commandsOf(t *testing.T, page, wanted string) (commands []string) {
	text, err := os.ReadFile(filepath.Join(hosttest.RepoRoot(t), page))
	harness.Must(t, err)
	section, isCode := "", false
	for line := range strings.SplitSeq(string(text), "\n") {
		command := strings.TrimPrefix(line, "sudo ")
		switch {
		case strings.HasPrefix(line, "##"):
			section = strings.TrimLeft(line, "# ")
		case strings.HasPrefix(line, "```"):
			isCode = line == "```sh"
		case isCode && section == wanted && strings.HasPrefix(command, "gpupool "):
			commands = append(commands, command)
		}
	}
	return commands
}

// serve starts the machine's server. The README's model is in the cache, as sparse files of its real size.
func (m rentedMachine) serve(t *testing.T) *modelServer {
	h := newGPUHost(t, 1, m.vllm)
	// The mock finds a GPU's processes by its UUID in their environment, so no two machines may share one.
	seed := fmt.Sprint(os.Getpid(), "-", filepath.Base(t.Name()))
	hubtest.WriteFile(t, filepath.Join(h.dir, "config"), fmt.Sprintf("seed %s\nscan-proc yes\ngpu %s\n", seed, m.gpus))

	qwen3 := modelfiletest.Qwen7B() // The other figures are from the config.json of Qwen/Qwen3-8B.
	qwen3.Name, qwen3.Architecture, qwen3.ModelType = "Qwen/Qwen3-8B", "Qwen3ForCausalLM", "qwen3"
	qwen3.Layers, qwen3.Hidden, qwen3.Intermediate = 36, 4096, 12288
	qwen3.Heads, qwen3.KVHeads, qwen3.Vocabulary, qwen3.Context = 32, 8, 151936, 40960
	repo := hub.RepoDir(hub.Cache(h.env), qwen3.Name)
	modelfiletest.Write(t, filepath.Join(repo, "snapshots", hubtest.Commit), qwen3)
	hubtest.WriteFile(t, filepath.Join(repo, "refs", "main"), hubtest.Commit)

	h.standInEnv = append(h.standInEnv, "STANDIN_START_TIME="+m.start)
	vllm := filepath.Join(h.dir, "bin", "vllm") // An engine does not inherit the stand-in's variables from the shell.
	hubtest.WriteFile(t, vllm, fmt.Sprintf("#!/bin/sh\nexec env %s %s \"$@\"\n", strings.Join(h.standInEnv, " "), h.vllm))
	harness.Must(t, os.Chmod(vllm, 0o700))
	h.env = append(h.env, "HF_HUB_OFFLINE=1", "FAKE_CUDA="+h.dir, "GPUPOOL_MODELS_HOST_MEMORY="+m.modelsRAM,
		"LD_LIBRARY_PATH="+strings.Join([]string{hosttest.BuildMock(t, "cuda"), hosttest.BuildMock(t, "nvml"), h.dir}, ":"),
		"PATH="+strings.Join([]string{filepath.Dir(vllm), filepath.Dir(harness.Binary(t)), os.Getenv("PATH")}, ":"))
	var cudaDevices strings.Builder
	for _, g := range harness.ProbeGPUs(t, h.env) {
		fmt.Fprintln(&cudaDevices, g.UUID, 64) // A checkpoint may ask the test's real machine for this many MiB.
	}
	hubtest.WriteFile(t, filepath.Join(h.dir, "gpus"), cudaDevices.String())
	return h.serve()
}

// typeCommand runs a line in a shell, in the user's home.
func (s *modelServer) typeCommand(line string) harness.Result {
	cmd := exec.CommandContext(s.t.Context(), "sh", "-c", line)
	cmd.Dir, cmd.Env = s.dir, s.server.Command(s.ctx).Env
	cmd.Env = append(cmd.Env, s.env...)
	defer s.progressed()
	return harness.Run(cmd)
}

// followREADME returns what doctor printed, and the file that it wrote. It leaves out the commands that begin with except.
func (s *modelServer) followREADME(except ...string) (printed, file string) {
	for _, line := range slices.Concat(commandsOf(s.t, "README.md", "Serve models"), commandsOf(s.t, "docs/nvidia.md", "On an installed server")) {
		if slices.ContainsFunc(except, func(prefix string) bool { return strings.HasPrefix(line, prefix) }) {
			continue
		}
		r := s.typeCommand(line)
		if strings.HasPrefix(line, "gpupool doctor") { // Its exit code also depends on the host that runs the test.
			printed = r.Stdout
		} else {
			r.OK(s.t)
		}
	}
	text, err := os.ReadFile(filepath.Join(s.dir, "gpupool-report.txt"))
	harness.Must(s.t, err)
	_, steps, _ := strings.Cut(printed, "\nrun\n")
	s.t.Logf("\n%s", steps)
	return printed, string(text)
}

func levelsOfSteps(report string) string {
	var levels []string
	for _, step := range regexp.MustCompile(`(\w+) +run-\w+\n`).FindAllStringSubmatch(report, -1) {
		levels = append(levels, step[1])
	}
	return strings.Join(levels, " ")
}

func TestREADMEGivesACompleteReport(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	const oneGPU, all = "4 of 5 steps ran (1 not applicable here)", "5 of 5 steps ran"
	for name, c := range map[string]struct {
		machine                 rentedMachine
		levels, coverage, model string
	}{
		"A10":             {rentedMachine{"1 A10", "14GiB", "0.36.0", "12s"}, "ok ok skip ok warn", oneGPU, "GiB more would do; an engine of"},
		"A10-fast-start":  {rentedMachine{"1 A10", "14GiB", "0.36.0", "0s"}, "ok ok skip ok warn", oneGPU, "GiB more would do; an engine of"},
		"A10-old-vLLM":    {rentedMachine{"1 A10", "14GiB", "0.35.0", "0s"}, "ok ok skip ok warn", oneGPU, "so a swap stops its engine"},
		"A10-advised-RAM": {rentedMachine{"1 A10", "20GiB", "0.36.0", "0s"}, "ok ok skip ok ok", oneGPU, "a switch takes"},
		"L40S":            {rentedMachine{"1 L40S", "60GiB", "0.36.0", "0s"}, "ok ok skip ok ok", oneGPU, "a switch takes"},
		"2xRTX-4090":      {rentedMachine{"2 RTX-4090", "60GiB", "0.36.0", "0s"}, "ok ok ok ok ok", all, "a switch takes"},
		"8xH100":          {rentedMachine{"8 H100-80GB", "950GiB", "0.36.0", "0s"}, "ok ok ok ok ok", all, "a switch takes"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			printed, file := c.machine.serve(t).followREADME()
			unittest.Equal(t, "levels", levelsOfSteps(file), c.levels)
			gpus, _, _ := strings.Cut(c.machine.gpus, " ")
			for _, report := range []string{printed, file} {
				for _, want := range []string{c.coverage, c.model, "on " + gpus + " of " + gpus + " GPUs"} {
					if !strings.Contains(report, want) {
						t.Errorf("the report lacks %q", want)
					}
				}
			}
		})
	}
}

// On a server in use, doctor frees no GPU itself. The commands that it names do.
func TestDoctorLeavesAServerInUseAlone(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := rentedMachine{"1 A10", "14GiB", "0.35.0", "0s"}.serve(t)
	printed, file := s.followREADME("gpupool models unload")
	unittest.Contains(t, "the verdict", printed, "3 of 5 steps were not tested")
	unittest.Contains(t, "the file's verdict", strings.Split(file, "\n")[4], "3 of 5 steps were not tested")
	unittest.Equal(t, "starts of the model, which can only rest by stopping", len(s.events("start", "")), 1)
	unittest.Equal(t, "its state", s.model("chat").State, "awake")

	advice := func(printed string) string {
		found := regexp.MustCompile(`run-kernel +not tested.*\n +\$ (.*)`).FindStringSubmatch(printed)
		if found == nil {
			t.Fatalf("no command is named in\n%s", printed)
		}
		return found[1]
	}
	s.typeCommand(advice(printed)).OK(t)
	job := strings.TrimSpace(s.mustRun("run", "-d", "sleep", "600"))
	s.waitFor("the job runs", func() bool { return strings.Contains(s.mustRun("show", job, "-o", "json"), `"state": "running"`) })
	printed = s.run("doctor", "--run").Stdout
	unittest.Equal(t, "the advice beside a job", advice(printed), "gpupool wait "+job)
	unittest.Contains(t, "the verdict beside a job", printed, "4 of 5 steps were not tested")
	unittest.Contains(t, "the job", s.mustRun("show", job, "-o", "json"), `"state": "running"`)
}

// A user who pauses between requests is using the model too. With this little RAM, a test would move it to disk.
func TestDoctorLeavesAModelAloneBetweenRequests(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	s := rentedMachine{"1 A10", "14GiB", "0.36.0", "0s"}.serve(t)
	for _, line := range commandsOf(t, "README.md", "Serve models") {
		s.typeCommand(line).OK(t)
	}
	report := make(chan string, 1)
	go func() { report <- s.run("doctor", "--run").Stdout }()
	for {
		select {
		case printed := <-report:
			unittest.Contains(t, "the report", printed, "not tested: the model is answering requests")
			if reloads := s.events("reload", ""); len(reloads) > 1 { // One sleep may begin before doctor can know.
				t.Errorf("the model was reloaded %d times", len(reloads))
			}
			return
		case <-time.After(200 * time.Millisecond): // The user's pause.
			harness.Must(t, s.api.chat(s.ctx, "chat", hubtest.Commit))
			s.progressed()
		}
	}
}
