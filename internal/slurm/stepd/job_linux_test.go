package stepd_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/commands"
	"github.com/gpupool/gpupool/internal/slurm/job"
	"github.com/gpupool/gpupool/internal/slurm/stepd"
)

// TestMain lets the test binary act as the supervisor and as srun, without a server.
func TestMain(m *testing.M) {
	if args, ok := commands.Invoked(os.Args); ok {
		offline := func() (*client.Client, error) { return nil, errors.New("no server") }
		os.Exit(commands.CLI{In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Connect: offline}.Main(context.Background(), args))
	}
	os.Exit(m.Run())
}

// jobCase runs a command as job 7 on node n1, in a directory whose file "old" has the line "old".
type jobCase struct {
	options string
	script  string   // the batch script, if any
	args    []string // after "gpupool slurm"; by default the supervisor of the script
	salloc  bool
	env     string
	stdin   string

	want     string // the command's output, followed by the files slurm-7.out and mail
	wantExit string // empty for success
}

func (tc jobCase) run(t *testing.T) {
	dir := t.TempDir()
	j := job.Job{Options: stepd.ParseOptions(tc.options), FromSalloc: tc.salloc}
	request, err1 := job.ParseResources(j.Options)
	j.Request = request
	j.Layout = request.Layout()
	var script []byte
	if tc.script != "" {
		script = []byte("#!/bin/sh -u\n" + tc.script + "\n")
		tc.args = []string{job.SupervisorCommand, "--script=", "arg"}
	}
	env, err2 := j.Encode(script)
	self, err3 := os.Executable()
	sendmailDir, err4 := filepath.Abs("../commands/testdata/bin")
	if err := errors.Join(err1, err2, err3, err4, os.WriteFile(filepath.Join(dir, "old"), []byte("old\n"), 0o600)); err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), self, append([]string{"slurm"}, tc.args...)...)
	cmd.Dir = dir
	cmd.Stdin = strings.NewReader(tc.stdin)
	cmd.Env = slices.Concat(env, []string{
		"PATH=" + sendmailDir + ":/usr/bin:/bin", "TEST_MAILBOX=mail", "SELF=" + self, "GORACE=atexit_sleep_ms=0", "GOCOVERDIR=" + dir,
		"GPUPOOL_DIR=" + dir, // This confines the job's signals to its own processes.
		"GPUPOOL_TASK=7", "GPUPOOL_NAME=train", job.NodesVariable + "=n1", program.ScratchVariable + "=" + dir,
	}, strings.Fields(tc.env))
	output, err := cmd.CombinedOutput()
	exit := ""
	if err != nil {
		exit = err.Error()
	}
	if written, err := os.ReadFile(filepath.Join(dir, "slurm-7.out")); err == nil { // It is a batch job.
		for line := range strings.Lines(string(written)) {
			if !strings.Contains(string(output), line) {
				t.Errorf("the task's log lacks %q: %q", line, output)
			}
		}
		output = written
	}
	mail, _ := os.ReadFile(filepath.Join(dir, "mail")) // Not every job sends any.
	output = append(output, mail...)
	variable := regexp.MustCompile(` AT [-0-9T:]+`)
	if got := strings.TrimSpace(variable.ReplaceAllString(string(output), "")); got != tc.want || exit != tc.wantExit {
		t.Errorf("got %q, exit %q\nwant %q, exit %q", got, exit, tc.want, tc.wantExit)
	}
}

func TestBatchScript(t *testing.T) {
	for name, tc := range map[string]jobCase{
		"defaults": {
			script: `echo $1 $SLURM_JOB_ID ${SLURM_NTASKS-unset} ${SLURM_JOB_GPUS-unset} ${0#$GPUPOOL_DIR}; exit 3`,
			want:   "arg 7 unset unset /slurm/slurm_script", wantExit: "exit status 3",
		},
		"resources": {
			options: "ntasks=2 gpus=2 mem=1G", env: "CUDA_VISIBLE_DEVICES=4,5",
			script: `echo $SLURM_NTASKS $SLURM_JOB_GPUS $SLURM_MEM_PER_NODE`, want: "2 4,5 1024",
		},
		"input":     {options: "input=old", script: `cat`, want: "old"},
		"truncates": {options: "error=old", script: `echo new >&2; cat old`, want: "new"},
		"appends":   {options: "error=old open-mode=append", script: `echo new >&2; cat old`, want: "old\nnew"},
		"killed":    {script: `kill -KILL $$`, wantExit: "signal: killed"},
		"requeued": {
			options: "mail-type=REQUEUE mail-user=a@example.com", env: "GPUPOOL_EPOCH=3", script: `echo $SLURM_RESTART_COUNT`,
			want: "2\nTo: a@example.com\nSubject: Slurm Job_id=7 Name=train Began again after it was Requeued",
		},
		"no-requeue": {
			options: "no-requeue", env: "GPUPOOL_EPOCH=2", script: `echo ran`,
			want: "slurmstepd: error: the job was interrupted, and --no-requeue forbids running it again", wantExit: "exit status 1",
		},
		"cancelled": {
			script: `kill -TERM $PPID; exec sleep 100`,
			want:   "slurmstepd: error: *** JOB 7 ON n1 CANCELLED ***", wantExit: "signal: terminated",
		},
		"signal to the supervisor": {script: `kill -USR1 $PPID; exec sleep 100`, wantExit: "signal: user defined signal 1"},
		"scancel reaches the shell only with --batch": {
			script: `trap 'echo caught' USR1; "$SELF" slurm _signal steps USR1; echo next; "$SELF" slurm _signal shell USR1; true`,
			want:   "next\ncaught",
		},
	} {
		t.Run(name, tc.run)
	}
}

func TestSteps(t *testing.T) {
	for name, tc := range map[string]jobCase{
		"ranks and GPUs": {
			options: "ntasks=2 gpus-per-task=1", env: "CUDA_VISIBLE_DEVICES=4,5",
			script: `srun -l sh -c 'printf "$SLURM_PROCID $CUDA_VISIBLE_DEVICES $SLURM_STEP_GPUS"' | sort`, want: "0: 0 4 4\n1: 1 5 5",
		},
		"variables": {
			options: "ntasks=2", script: `for keep in "" -E; do srun -n1 -Jx $keep sh -c 'echo $SLURM_STEP_ID $SLURM_NTASKS $SLURM_JOB_NAME'; done`,
			want: "0 1 x\n1 2 x",
		},
		"input is broadcast": {options: "ntasks=2", script: `echo in | srun cat`, want: "in\nin"},
		"input file":         {script: `srun -i old cat`, want: "old"},
		"output file":        {script: `srun -o old sh -c 'echo new >&2'; echo file; cat old`, want: "file\nnew"},
		"terminal":           {options: "ntasks=2", script: `srun --pty printenv SLURM_PROCID`, want: "0"},
		"memory":             {script: `srun --mem=1G true`, want: "srun: warning: --mem has no effect: steps share the job's memory limit"},
		"failure":            {script: `srun false`, want: "srun: error: n1: task 0: Exited with exit code 1", wantExit: "exit status 1"},
		"kill on bad exit": {
			options: "ntasks=2", script: `srun -K sh -c '[ $SLURM_PROCID = 1 ] && exec sleep 100' 2>&1 | sort`,
			want: "srun: error: n1: task 0: Exited with exit code 1\nsrun: error: n1: task 1: Killed",
		},
		"srun forwards signals": {
			script: `srun sh -c 'kill -TERM $PPID; exec sleep 100'`, want: "srun: error: n1: task 0: Terminated", wantExit: "exit status 143",
		},
		"another node needs the server": {
			options: "nodes=2", env: job.NodesVariable + "=n[1-2]", script: `srun -w n2 true`, want: "srun: error: no server", wantExit: "exit status 1",
		},
		"job of srun": {options: "ntasks=2", args: []string{job.SupervisorCommand, "echo", "x"}, want: "x\nx"},
		"joined step": {options: "ntasks=2", args: []string{job.JoinCommand, "[]", "echo", "x"}, want: "x"},
		"remote step": {args: []string{job.StepCommand, "0"}, stdin: `00000037{"command":["/bin/cat"],"tasks":[{}]}input`, want: "input"},
	} {
		t.Run(name, tc.run)
	}
}

func TestAllocation(t *testing.T) {
	shell := func(script string) []string { return []string{job.SupervisorCommand, "sh", "-c", script} }
	for name, tc := range map[string]jobCase{
		"runs once": {options: "ntasks=2", args: shell("echo ran"), want: "salloc: Granted job allocation 7\nran\nsalloc: Relinquishing job allocation 7"},
		"quiet":     {options: "quiet", args: shell("exit 3"), wantExit: "exit status 3"},
		"is not granted again": {
			env: "GPUPOOL_EPOCH=2", args: shell("echo ran"),
			want: "slurmstepd: error: the allocation was interrupted, and is not granted again: run salloc again", wantExit: "exit status 1",
		},
	} {
		tc.salloc = true
		t.Run(name, tc.run)
	}
}

func TestInvalidInternalCalls(t *testing.T) {
	for name, tc := range map[string]jobCase{
		"no task":        {args: []string{job.SupervisorCommand, "true"}, env: "GPUPOOL_TASK=", want: "slurmstepd: error: " + job.ErrMissing.Error()},
		"no command":     {args: []string{job.SupervisorCommand}, want: "slurmstepd: error: the job is damaged: submit it again"},
		"no step":        {args: []string{job.StepCommand}, want: "srun: error: the step's description is not in the input: use srun"},
		"no options":     {args: []string{job.JoinCommand}, want: "srun: error: the step's description is damaged: use srun"},
		"no signal":      {args: []string{job.SignalCommand}, want: "scancel: error: expected an audience and a signal"},
		"unknown signal": {args: []string{job.SignalCommand, "all", "X"}, want: `scancel: error: unknown signal "X"`},
	} {
		tc.wantExit = "exit status 1"
		t.Run(name, tc.run)
	}
}
