package slurm

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/tools/txtar"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// slurmLab is a server with Slurm's commands linked into a directory.
type slurmLab struct {
	*harness.Server
	links string
}

func newSlurmLab(ctx context.Context, t *testing.T) *slurmLab {
	config := filepath.Join(t.TempDir(), "config.yaml")
	harness.Must(t, os.WriteFile(config, []byte("pools: [{name: main}]\n"), 0o600))
	l := &slurmLab{harness.Serve(t, "2x4xH100-80GB", "--config", config), t.TempDir()}
	install := exec.CommandContext(ctx, harness.Binary(t), "slurm", "install", l.links)
	install.Env = []string{"PATH="} // The machine may have a Slurm of its own.
	harness.Run(install).OK(t)
	return l
}

// shell runs a command line in dir, with tools on its PATH, and returns its standard output.
func (l *slurmLab) shell(ctx context.Context, t *testing.T, dir, tools, line string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(ctx, "bash", append([]string{"-c", line, "bash"}, args...)...)
	path := slices.DeleteFunc([]string{l.links, filepath.Dir(harness.Binary(t)), tools, os.Getenv("PATH")}, func(dir string) bool { return dir == "" })
	cmd.Env = []string{"PATH=" + strings.Join(path, ":"), "HOME=" + dir, "GPUPOOL_DATA=" + l.Data, "LC_ALL=C"}
	cmd.Dir, cmd.WaitDelay = dir, time.Minute
	return harness.Run(cmd).OK(t)
}

// runCases runs the cases of an archive in testdata/slurm, under a wrapper if one is given, and compares
// what each prints with what it should.
func (l *slurmLab) runCases(ctx context.Context, t *testing.T, name string, wrapper ...string) {
	archive, err := txtar.ParseFile(filepath.Join("testdata", "slurm", name))
	harness.Must(t, err)
	cases := slices.Collect(slices.Chunk(archive.Files, 2)) // NAME.sh and NAME.want
	dir, err := filepath.EvalSymlinks(t.TempDir())
	harness.Must(t, err)
	for _, c := range cases {
		harness.Must(t, os.WriteFile(filepath.Join(dir, c[0].Name), c[0].Data, 0o600))
	}
	l.shell(ctx, t, dir, "", `exec "$@"`, slices.Concat(wrapper, []string{"bash", slurmScript(t, "run.sh"), dir})...)
	for _, c := range cases {
		base := filepath.Join(dir, strings.TrimSuffix(c[0].Name, ".sh"))
		got, _ := os.ReadFile(base + ".got")
		errs, _ := os.ReadFile(filepath.Join(base, "errors"))
		if diff := cmp.Diff(string(c[1].Data), string(got)); diff != "" {
			t.Errorf("%s (-want +got):\n%s\n%s", c[0].Name, diff, errs)
		}
	}
}

func slurmScript(t *testing.T, name string) string {
	path, err := filepath.Abs(filepath.Join("testdata", "slurm", name))
	harness.Must(t, err)
	return path
}

// TestSlurm runs Slurm's commands and the tools that call them. Its parts mostly wait, for a time limit
// of one minute among other things, so they run at once on one server.
func TestSlurm(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	l := newSlurmLab(ctx, t)
	var all sync.WaitGroup
	for name, part := range map[string]func(context.Context, *testing.T){
		"real": l.testRealSlurm, "versus": l.testVersusSlurm, "jobs": l.testJobs, "terminal": l.testTerminal,
		"submitit": l.testSubmitit, "checkpoint": l.testCheckpoint, "hydra": l.testHydra, "snakemake": l.testSnakemake,
	} {
		all.Go(func() { t.Run(name, func(t *testing.T) { part(ctx, t) }) })
	}
	all.Wait()
}

// testRealSlurm and testVersusSlurm hold Slurm and gpupool to the same expected output.
func (l *slurmLab) testRealSlurm(ctx context.Context, t *testing.T) {
	l.runCases(ctx, t, "versus.txtar", "bash", slurmScript(t, "real.sh"), hosttest.Slurm(t), t.TempDir())
}

func (l *slurmLab) testVersusSlurm(ctx context.Context, t *testing.T) {
	hosttest.RequireRoot(t, "match the user names that Slurm printed")
	l.runCases(ctx, t, "versus.txtar")
}

func (l *slurmLab) testJobs(ctx context.Context, t *testing.T) { l.runCases(ctx, t, "jobs.txtar") }

func (l *slurmLab) testTerminal(ctx context.Context, t *testing.T) {
	u := l.Terminal(ctx, t, filepath.Join(l.links, "srun"), "--gres=gpu:1", "--pty", "env", "PS1=ready>", "bash", "--norc")
	u.Expect("ready>")
	u.Type("stty size; srun printenv SLURM_GPUS_ON_NODE | sed s/^/gpus=/\n")
	u.Expect("31 101")
	u.Expect("gpus=1")
	u.Type("sh -c 'echo slee\"\"ping; exec sleep 900'\n")
	u.Expect("sleeping")
	u.Type("\x03")
	u.Expect("ready>")
	u.Type("exit 5\n")
	u.ExpectExit(5)

	u = l.Terminal(ctx, t, "env", "SHELL=/bin/sh", "PS1=ready>", filepath.Join(l.links, "salloc"), "--gpus=1")
	u.Expect("salloc: Granted job allocation")
	u.Type("srun printenv SLURM_GPUS_ON_NODE | sed s/^/gpus=/; exit 6\n")
	u.Expect("gpus=1")
	u.Expect("salloc: Relinquishing job allocation")
	u.ExpectExit(6)
}

func wantMatch(t *testing.T, got, pattern string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(got) {
		t.Errorf("got:\n%s\nwant a match of %s", got, pattern)
	}
	t.Log(got)
}

func writeInto(t *testing.T, dir, name, text string) {
	t.Helper()
	harness.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text+"\n"), 0o600))
}

func (l *slurmLab) testSubmitit(ctx context.Context, t *testing.T) {
	tools, dir := hosttest.SlurmTools(t), t.TempDir()
	writeInto(t, dir, "sweep.py", harness.Recipe(t, "submitit")[0])
	wantMatch(t, l.shell(ctx, t, dir, tools, "python sweep.py"), `^0.1 \S+\n0.2 \S+\n0.3 \S+\n$`)
}

// checkpointingJob brings its time limit close only once it runs, so that the signal cannot come before
// submitit has installed its handler.
const checkpointingJob = `
import os, subprocess, time
import submitit

def set_limit(minutes):
    subprocess.check_call(["scontrol", "update", "JobId=" + os.environ["SLURM_JOB_ID"], f"TimeLimit={minutes}"])

class Training:
    epoch = 0

    def __call__(self):
        if self.epoch == 0:
            self.epoch = 7
            set_limit(10)
            time.sleep(900)
        return self.epoch, os.environ["SLURM_RESTART_COUNT"]

    def checkpoint(self):
        set_limit(30)
        return submitit.helpers.DelayedSubmission(self)

executor = submitit.AutoExecutor(folder="logs")
executor.update_parameters(gpus_per_node=1, timeout_min=30, slurm_signal_delay_s=600)
job = executor.submit(Training())
print(executor.cluster, *job.result())
`

func (l *slurmLab) testCheckpoint(ctx context.Context, t *testing.T) {
	tools, dir := hosttest.SlurmTools(t), t.TempDir()
	writeInto(t, dir, "train.py", checkpointingJob)
	wantMatch(t, l.shell(ctx, t, dir, tools, "python train.py"), `^slurm 7 1\n$`)
}

const hydraApplication = `
import os
import hydra

@hydra.main(version_base=None, config_path=".", config_name="config")
def main(config):
    with open(f"result-{config.rate}", "w") as f:
        print(config.rate, os.environ["SLURM_ARRAY_TASK_ID"], os.environ["CUDA_VISIBLE_DEVICES"], file=f)

if __name__ == "__main__":
    main()
`

func (l *slurmLab) testHydra(ctx context.Context, t *testing.T) {
	tools, dir := hosttest.SlurmTools(t), t.TempDir()
	writeInto(t, dir, "train.py", hydraApplication)
	writeInto(t, dir, "config.yaml", "rate: 1")
	wantMatch(t, l.shell(ctx, t, dir, tools, harness.Recipe(t, "Hydra")[0]+" >&2 && cat result-*"), `^0.1 0 \S+\n0.2 1 \S+\n$`)
}

func (l *slurmLab) testSnakemake(ctx context.Context, t *testing.T) {
	tools := hosttest.SlurmTools(t)
	dir := t.TempDir()
	blocks := harness.Recipe(t, "Snakemake")
	writeInto(t, dir, "Snakefile", `
rule all:
    input: "model.txt", "cpu.txt"

rule without_gpu:
    output: "cpu.txt"
    shell: "echo step $SLURM_STEP_ID [$CUDA_VISIBLE_DEVICES] >{output}"

`+blocks[0])
	const impatient = " --slurm-init-seconds-before-status-checks 1 --seconds-between-status-checks 1"
	wantMatch(t, l.shell(ctx, t, dir, tools, blocks[1]+impatient+" --default-resources slurm_account=default"+" >&2 && cat model.txt cpu.txt"), `^\S+\nstep 0 \[\]\n$`)
}

// TestSlurmJobsAfterPowerCut kills the server, the shims and the jobs at once.
func TestSlurmJobsAfterPowerCut(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	l, dir := newSlurmLab(ctx, t), t.TempDir()
	writeInto(t, dir, "job.sh", `#!/bin/sh
echo "$SLURM_JOB_NAME [$SLURM_RESTART_COUNT]"
[ -n "$SLURM_RESTART_COUNT" ] && exit
echo "$0" >>scripts; echo $(cut -d' ' -f4 /proc/$PPID/stat) $PPID $$ >>pids; exec sleep 900`)
	l.shell(ctx, t, dir, "", `for option in no-requeue requeue; do sbatch -J $option --$option -o %x.out --open-mode=append job.sh; done
		until [ "$(cat pids | wc -l)" = 2 ]; do sleep 0.1; done`)
	l.StopWith(syscall.SIGKILL)
	l.shell(ctx, t, dir, "", `kill -STOP $(cat pids); kill -KILL $(cat pids); true`)
	l.Start()
	l.Ready(ctx)
	got := l.shell(ctx, t, dir, "", `gpupool wait 1 2 >&2; sacct -XnP -o State; cat no-requeue.out requeue.out
		for script in $(cat scripts); do while [ -e $script ]; do sleep 0.1; done; done`)
	wantMatch(t, got, `^FAILED\nCOMPLETED\nno-requeue \[\]\nrequeue \[\]\nrequeue \[1\]\n$`)
}
