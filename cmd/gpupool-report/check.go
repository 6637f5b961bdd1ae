package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// minDriver is the oldest branch that runs CUDA 13, for which vLLM's default wheel is built.
const minDriver = 580

const (
	installGB = 13 // 9 of packages, and their 4 of wheels during the install
	cachesGB  = 2  // an allowance for the kernels that vLLM compiles
)

// check finds out whether the run can succeed, before anything large is downloaded, and says what it will do.
func (r *run) check(ctx context.Context) doctor.Result {
	if err := r.isolate(); err != nil {
		return failure("creating a temporary directory", err)
	}
	if err := r.examine(ctx); err != nil {
		return failure("gpupool doctor", err)
	}
	if commands := commandsForRunningServer(); commands != nil {
		result := notTested("a gpupool server is running here, and a second one would take its GPUs; ask that one for the report")
		result.Fix = commands
		return result
	}
	if result, found := r.findGPUs(ctx); !found {
		return result
	}
	installed := findVLLM(ctx, r.venv())
	if branch, err := strconv.Atoi(strings.Split(r.report.Driver, ".")[0]); err == nil && branch < minDriver && !installed.isForCUDA12 {
		return refusal(fmt.Sprintf("vLLM %s needs driver %d or later, and this is %s", testedVLLM, minDriver, r.report.Driver),
			"# upgrade the driver, or install vLLM's build for CUDA 12 as docs/nvidia.md says; then run make report again")
	}
	if r.vllm = installed.program; r.vllm == "" {
		var problem doctor.Result
		if r.python, problem = findPython(ctx); r.python == "" {
			return problem
		}
	}
	ramMiB, _, err := hostmem.Available(os.DirFS("/"), os.Getpid())
	if err != nil {
		return failure("reading the free RAM", err)
	}
	r.ramMiB = ramMiB
	_ = os.RemoveAll(r.madeDir()) // A run that crashed has left it.
	if r.candidates = modelsFor(usableMiB(r.gpus[0]), ramMiB); r.candidates == nil {
		return refusal(fmt.Sprintf("no model fits into the %d MiB of this GPU beside a sleeping copy", usableMiB(r.gpus[0])),
			"# run make report on a GPU with 8 GB or more")
	}
	var disk syscall.Statfs_t
	if err := syscall.Statfs(r.dir, &disk); err != nil {
		return failure("reading the free disk space", err)
	}
	return r.plan(ramMiB, float64(disk.Bavail)*float64(disk.Bsize)/1e9)
}

// diskNeed returns the disk space that a run with a model needs, and what it downloads.
func (r *run) diskNeed(m publicModel) (gb float64, downloads []string) {
	gb = cachesGB
	if r.vllm == "" {
		gb += installGB
		downloads = append(downloads, "vLLM "+testedVLLM+" (4 GB)")
	}
	if r.findCached(m) == "" {
		gb += m.gb()
		downloads = append(downloads, fmt.Sprintf("%s (%.1f GB)", m.name(), m.gb()))
	}
	return gb, downloads
}

// plan drops the models that the disk has no room for, and announces the downloads.
func (r *run) plan(ramMiB int64, freeGB float64) doctor.Result {
	largest, leastGB := r.candidates[0], math.Inf(1)
	r.candidates = slices.DeleteFunc(r.candidates, func(m publicModel) bool {
		needGB, _ := r.diskNeed(m)
		leastGB = min(leastGB, needGB)
		return needGB > freeGB
	})
	if len(r.candidates) == 0 {
		return refusal(fmt.Sprintf("the run needs %.1f GB of disk, and %.1f GB are free", leastGB, freeGB),
			fmt.Sprintf("# free %.1f GB on the disk of %s, or clone gpupool onto a larger one", leastGB-freeGB, r.dir))
	}
	if best := r.candidates[0]; best != largest {
		needGB, _ := r.diskNeed(largest)
		r.say("it takes %s, because %s needs %.1f GB of disk, and %.1f GB are free", best.name(), largest.name(), needGB, freeGB)
	}
	_, downloads := r.diskNeed(r.candidates[0])
	if downloads == nil {
		downloads = []string{"nothing"}
	}
	r.say("it will use %s, and download %s into %s", describeGPUs(r.gpus), strings.Join(downloads, " and "), r.dir)
	r.say("the tests then take about 25 minutes; Ctrl-C stops them, and still writes the report")
	return said(doctor.OK, "%s of %d, with driver %s and %d GiB of free RAM",
		describeGPUs(r.gpus), len(r.report.GPUs), r.report.Driver, max(ramMiB, 0)>>10)
}

// isolate makes sure that nothing which this process starts reaches the caller's own server or collector.
func (r *run) isolate() (err error) {
	if value, isSet := os.LookupEnv("CUDA_VISIBLE_DEVICES"); isSet {
		r.visible = &value
	}
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		isForMocks := name == rootVariable || name == "GPUPOOL_MODELS_HOST_MEMORY" || strings.HasPrefix(name, "GPUPOOL_TEST_")
		if strings.HasPrefix(name, "GPUPOOL_") && !isForMocks || strings.HasPrefix(name, "OTEL_") || name == "CUDA_VISIBLE_DEVICES" {
			_ = os.Unsetenv(name) // It fails only for an invalid name.
		}
	}
	const longestTempDir = 20 // The pipes of MPS lie 80 bytes below it, and a socket's path has at most 107.
	parent := os.TempDir()
	if len(parent) > longestTempDir {
		parent = "/tmp"
	}
	if r.scratch, err = os.MkdirTemp(parent, "gpr"); err != nil {
		return err
	}
	return r.writeConfig(nil)
}

// examine begins the report with doctor's checks of the machine.
func (r *run) examine(ctx context.Context) error {
	r.verdict = "nothing is known"
	version, _ := exec.CommandContext(ctx, r.gpupool, "--version").Output() // A binary that does not run fails below.
	if words := strings.Fields(string(version)); len(words) > 0 {
		r.version = words[len(words)-1]
	}
	cmd := exec.CommandContext(ctx, r.gpupool, "doctor", "-o", "json", "--config", r.configFile(),
		"--data", filepath.Join(r.scratch, "data"), "--listen", "127.0.0.1:0")
	cmd.Env = os.Environ()
	for _, name := range []string{"HOME", "TMPDIR", "XDG_RUNTIME_DIR", "XDG_DATA_HOME"} { // It runs podman, which creates files there.
		cmd.Env = append(cmd.Env, name+"="+r.scratch)
	}
	var complaints strings.Builder
	cmd.Stderr = &complaints
	out, runErr := cmd.Output() // It exits with 1 if a check fails.
	if err := json.Unmarshal(out, &r.report); err != nil {
		return fmt.Errorf("%v: %s%w", runErr, &complaints, err) //nolint:errorlint // runErr may be nil.
	}
	r.verdict = r.report.Verdict
	return nil
}

// explainMissingDriver adds doctor's own finding, which knows the distribution and the state of the kernel module.
func (r *run) explainMissingDriver() doctor.Result {
	result := refusal("no NVIDIA driver responds",
		fmt.Sprintf("# install driver %d or later; start a container with --gpus all; in a notebook, choose a runtime with a GPU", minDriver))
	for _, x := range r.report.Results {
		if x.Level == doctor.Fail && (x.Check == "module" || x.Check == "library") {
			result.SafeToExport, result.ExportedText = false, result.Text
			result.Text += ": " + x.Text
			result.Fix = append(result.Fix, slices.DeleteFunc(x.Fix, func(fix string) bool { return strings.Contains(fix, "--fake") })...)
		}
	}
	return result
}
