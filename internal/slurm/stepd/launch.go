package stepd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// This file launches a step, which is one run of srun inside a job. Here a task is Slurm's: one process of the step.
//
// runStep reserves the step's CPUs and GPUs, and splits it into one nodeStep for each node. On its own node it calls
// runNodeStep, which calls runTask for each task. For any other node, execNodeStep uses the server's exec API to start
// RunRemoteStep there, which then calls runNodeStep.

// nodeStep is the part of a step that runs on one node.
type nodeStep struct {
	Number        int        `json:"number"`
	Command       []string   `json:"command"`
	Dir           string     `json:"dir"`
	Env           []string   `json:"env"`
	Host          string     `json:"host"`
	Label         bool       `json:"label"`
	KillOnBadExit bool       `json:"kill_on_bad_exit"`
	Tasks         []stepTask `json:"tasks"`
}

// stepTask is one process of a step. An empty path stands for srun's own stream.
type stepTask struct {
	Rank         int    `json:"rank"`
	Local        int    `json:"local"`    // its rank within its node
	Node         int    `json:"node"`     // its node's position within the step
	RestrictGPUs bool   `json:"own_gpus"` // restrict CUDA_VISIBLE_DEVICES to the GPUs below
	GPUs         []int  `json:"gpus"`     // positions among the node's GPUs
	Stdin        string `json:"stdin"`
	Stdout       string `json:"stdout"`
	Stderr       string `json:"stderr"`
}

// runStep runs a step on all of its nodes, and returns the status with the highest code.
func (prog *Program) runStep(ctx context.Context, s *step) (status, error) {
	if err := s.reserve(ctx); err != nil {
		return status{}, err
	}
	steps := s.nodeSteps()
	// srun's own option overrides the job's (s.Options).
	if cmp.Or(s.srunOptions.Get("open-mode"), s.Options.Get("open-mode")) != "append" {
		if err := truncateOutputs(steps); err != nil {
			return status{}, err
		}
	}
	if s.onReserved != nil {
		s.onReserved()
	}
	if s.limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.limit)
		defer cancel()
	}
	// Every node gets a copy of srun's input. With --pty, only the first node gets it.
	inputs, err := broadcast(prog.In, len(steps), s.srunOptions.Has("pty"))
	if err != nil {
		return status{}, err
	}
	result, err := runAll(ctx, len(steps), s.killOnBadExit(), func(ctx context.Context, i int) (status, error) {
		if s.reserved[i].node == s.node {
			return prog.runNodeStep(ctx, steps[i], inputs[i])
		}
		return prog.execNodeStep(ctx, s.id, s.reserved[i].node, steps[i], inputs[i])
	})
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		prog.Errorf("*** STEP %d.%d CANCELLED DUE TO TIME LIMIT ***", s.id, s.number)
	}
	for _, p := range s.reserved {
		closeAll(p.locks)
	}
	return result, err
}

func truncateOutputs(steps []nodeStep) error {
	for _, step := range steps {
		for _, task := range step.Tasks {
			for _, path := range []string{task.Stdout, task.Stderr} {
				if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
					continue
				}
				if err := os.Truncate(path, 0); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// runAll runs n functions at once. An error, or with failFast a nonzero status, cancels the others.
func runAll(ctx context.Context, n int, failFast bool, run func(context.Context, int) (status, error)) (status, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	statuses := make([]status, n)
	errs := make([]error, n)
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() {
			statuses[i], errs[i] = run(ctx, i)
			if errs[i] != nil || failFast && statuses[i].code != 0 {
				cancel()
			}
		})
	}
	all.Wait()
	return slices.MaxFunc(statuses, func(a, b status) int { return cmp.Compare(a.code, b.code) }), cmp.Or(errs...)
}

// execNodeStep runs a nodeStep on another node of the job, through the API.
func (prog *Program) execNodeStep(ctx context.Context, id uint64, node int, step nodeStep, in io.Reader) (status, error) {
	step.Env = slices.DeleteFunc(slices.Clone(step.Env), isNodeVariable)
	encoded, err1 := json.Marshal(step)
	self, err2 := os.Executable()
	api, err3 := prog.Connect()
	if err := cmp.Or(err1, err2, err3); err != nil {
		return status{}, err
	}
	// Send the step's description on standard input, ahead of the user's input. Environment variables are not safe for
	// this: on Kubernetes they would be put into a command line, which other users can read.
	description := fmt.Sprintf("%0*d%s", lengthDigits, len(encoded), encoded)
	input := io.MultiReader(strings.NewReader(description), cmp.Or[io.Reader](in, strings.NewReader("")))
	run := apitype.Exec{Command: []string{self, "slurm", job.StepCommand, strconv.Itoa(step.Number)}}
	exit, err := api.Exec(ctx, id, node, run, client.Streams{In: input, Out: prog.Out, Err: prog.Err})
	switch {
	case ctx.Err() != nil:
		// A container runtime does not kill an exec'd command when its caller disconnects.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		_ = SignalNode(ctx, api, id, node, toStep(step.Number), syscall.SIGKILL) // The job may be ending too.
		return killedBy(syscall.SIGKILL), nil
	case err != nil:
		return status{}, fmt.Errorf("tasks on %s: %w", step.Host, err)
	}
	return status{code: exit.Code}, nil
}

// isNodeVariable reports whether gpupool sets an environment entry for each node.
// A remote step takes such entries from its own node, and all others from srun.
func isNodeVariable(entry string) bool {
	return job.HasAnyPrefix(entry, "GPUPOOL_", "CUDA_VISIBLE_DEVICES=", "NVIDIA_VISIBLE_DEVICES=", "CUDA_MPS_") &&
		!job.HasAnyPrefix(entry, job.StateVariable, job.ScriptVariable, job.NodesVariable)
}

// lengthDigits is the width of the length that precedes the description of a remote step.
const lengthDigits = 8

// RunRemoteStep runs on the target node of execNodeStep. It reads the step's description from standard input and runs
// its tasks.
func (prog *Program) RunRemoteStep(ctx context.Context) error {
	var step nodeStep
	// Nothing beyond the description may be read, because the tasks inherit the descriptor.
	digits, _ := io.ReadAll(io.LimitReader(prog.In, lengthDigits))
	length, _ := strconv.ParseInt(string(digits), 10, 64)
	encoded, _ := io.ReadAll(io.LimitReader(prog.In, length))
	if err := json.Unmarshal(encoded, &step); err != nil || len(step.Tasks) == 0 || len(step.Command) == 0 {
		return errors.New("the step's description is not in the input: use srun")
	}
	step.Env = append(step.Env, slices.DeleteFunc(os.Environ(), func(entry string) bool { return !isNodeVariable(entry) })...)
	ctx, stop := signal.NotifyContext(ctx, syscall.SIGHUP) // SIGHUP means that srun disconnected
	defer stop()
	setProcessName(launcherName)
	result, err := prog.runNodeStep(ctx, step, prog.In)
	return cmp.Or(err, console.ExitWith(result.code))
}

// runNodeStep runs a step's tasks on this node.
func (prog *Program) runNodeStep(ctx context.Context, step nodeStep, in io.Reader) (status, error) {
	// The input need not be copied if all tasks after the first read from files.
	onlyFirst := !slices.ContainsFunc(step.Tasks[1:], func(t stepTask) bool { return t.Stdin == "" })
	inputs, err := broadcast(in, len(step.Tasks), onlyFirst)
	if err != nil {
		return status{}, err
	}
	return runAll(ctx, len(step.Tasks), step.KillOnBadExit, func(ctx context.Context, i int) (status, error) {
		task := step.Tasks[i]
		result, err := prog.runTask(ctx, step, task, inputs[i])
		if result.signal != 0 {
			name := result.signal.String()
			prog.Errorf("%s: task %d: %s", step.Host, task.Rank, strings.ToUpper(name[:1])+name[1:])
		} else if result.code != 0 {
			prog.Errorf("%s: task %d: Exited with exit code %d", step.Host, task.Rank, result.code)
		}
		return result, err
	})
}

func (prog *Program) runTask(ctx context.Context, step nodeStep, task stepTask, in io.Reader) (status, error) {
	env := step.taskEnvironment(task)
	// Slurm looks in the working directory after PATH, and exits with execve's errno.
	path, code, err := program.Find(step.Command[0], step.Dir, []string{"PATH=" + program.Getenv(env, "PATH") + ":" + step.Dir})
	if err != nil {
		prog.Errorf("execve(): %s", err)
		return status{code: map[int]int{program.NotFound: int(syscall.ENOENT), program.NotExecutable: int(syscall.EACCES)}[code]}, nil
	}
	cmd := exec.CommandContext(ctx, path, step.Command[1:]...)
	cmd.Args[0] = step.Command[0]
	cmd.Dir = step.Dir
	cmd.Env = env
	cmd.Stdin = in
	cmd.WaitDelay = time.Second
	cmd.Cancel = func() error {
		proc.Signal(syscall.SIGKILL, append(proc.ScanDescendants(cmd.Process.Pid), cmd.Process.Pid)...)
		return nil
	}
	finish, err := prog.connectStreams(cmd, task, step.Label)
	defer finish()
	if err != nil {
		return status{}, err
	}
	err = cmd.Start()
	if own, ok := in.(pipeEnd); ok {
		_ = own.Close() // Otherwise a task that has ended would block the input of the others.
	}
	if err != nil && ctx.Err() != nil {
		return killedBy(syscall.SIGKILL), nil
	}
	if err != nil {
		return status{}, err
	}
	_ = cmd.Wait() // ProcessState has the outcome.
	return statusOf(cmd.ProcessState), nil
}

func (s nodeStep) taskEnvironment(task stepTask) []string {
	ranks := make([]string, len(s.Tasks))
	for i, t := range s.Tasks {
		ranks[i] = strconv.Itoa(t.Rank)
	}
	env := slices.Concat(s.Env, []string{
		"SLURM_PROCID=" + strconv.Itoa(task.Rank), "SLURM_LOCALID=" + strconv.Itoa(task.Local), "SLURM_NODEID=" + strconv.Itoa(task.Node),
		"SLURM_GTIDS=" + strings.Join(ranks, ","), "SLURMD_NODENAME=" + s.Host, "PWD=" + s.Dir,
	})
	devices := cmp.Or(program.Getenv(s.Env, job.DevicesVariable), program.Getenv(s.Env, "CUDA_VISIBLE_DEVICES"))
	if task.RestrictGPUs {
		all := strings.Split(devices, ",")
		var own []string
		for _, position := range task.GPUs {
			own = append(own, all[position%len(all)]) // An operator may have resized the job.
		}
		devices = strings.Join(own, ",")
		env = append(env, "CUDA_VISIBLE_DEVICES="+devices)
	}
	if devices != "" {
		env = append(env, "SLURM_STEP_GPUS="+devices)
	}
	return env
}

// connectStreams gives a task its files or srun's streams. Call finish when the task has ended.
func (prog *Program) connectStreams(cmd *exec.Cmd, task stepTask, label bool) (finish func(), err error) {
	var files []*os.File
	var drains []func()
	finish = func() {
		for _, drain := range drains {
			drain()
		}
		closeAll(files)
	}
	if end, ok := cmd.Stdin.(pipeEnd); ok {
		cmd.Stdin = end.File // exec passes only an *os.File on as a descriptor.
	}
	if task.Stdin != "" {
		f, err := os.Open(task.Stdin)
		if err != nil {
			return finish, err
		}
		cmd.Stdin = f
		files = append(files, f)
	}
	cmd.Stdout, cmd.Stderr = prog.Out, prog.Err
	for stream, path := range map[*io.Writer]string{&cmd.Stdout: task.Stdout, &cmd.Stderr: task.Stderr} {
		if path != "" {
			f, err := program.OpenOutput(path, 0)
			if err != nil {
				return finish, err
			}
			*stream = f
			files = append(files, f)
		}
		if label {
			w := &labelWriter{to: *stream, label: fmt.Sprintf("%d: ", task.Rank)}
			pipe, drain, err := w.pipe()
			if err != nil {
				return finish, err
			}
			*stream = pipe
			drains = append(drains, drain)
		}
	}
	return finish, nil
}

// pipeEnd is the reading end of a pipe that broadcast made.
type pipeEnd struct{ *os.File }

// broadcast returns n readers that each get all of in. With onlyFirst, the others are nil.
func broadcast(in io.Reader, n int, onlyFirst bool) ([]io.Reader, error) {
	readers := make([]io.Reader, n)
	if n == 1 || onlyFirst || in == nil {
		readers[0] = in
		return readers, nil
	}
	writers := make([]*os.File, n)
	for i := range n {
		r, w, err := os.Pipe()
		if err != nil {
			return nil, err
		}
		readers[i], writers[i] = pipeEnd{r}, w
	}
	go func() {
		defer closeAll(writers)
		buffer := make([]byte, 32<<10)
		for {
			size, err := in.Read(buffer)
			for _, w := range writers {
				_, _ = w.Write(buffer[:size]) // A task need not read its input.
			}
			if err != nil {
				return
			}
		}
	}()
	return readers, nil
}

// labelWriter implements --label. It writes whole lines, so that those of different tasks do not mix.
type labelWriter struct {
	to      io.Writer
	label   string
	partial []byte
}

// pipe returns a pipe that leads to w. Once the task has ended, drain delivers what it wrote, however slow the reader
// is. It does not wait for a background process that keeps the pipe open.
func (w *labelWriter) pipe() (in *os.File, drain func(), err error) {
	out, in, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	var copying sync.WaitGroup
	copying.Go(func() { _, _ = io.Copy(w, out) })
	return in, func() {
		defer out.Close()
		// The deadline ends the copy if a background process keeps the pipe open. It may also expire while a slow
		// reader blocks the copy, so read once more afterwards, with a new deadline.
		_ = in.Close()
		_ = out.SetReadDeadline(time.Now().Add(time.Second))
		copying.Wait()
		_ = out.SetReadDeadline(time.Now().Add(time.Second))
		rest := make([]byte, 1<<20) // One read empties the largest pipe.
		n, _ := out.Read(rest)
		_, _ = w.Write(rest[:n])
		w.flush()
	}, nil
}

func (w *labelWriter) Write(b []byte) (int, error) {
	for line := range bytes.Lines(b) {
		w.partial = append(w.partial, line...)
		if line[len(line)-1] == '\n' || len(w.partial) >= 64<<10 {
			w.flush()
		}
	}
	return len(b), nil
}

func (w *labelWriter) flush() {
	if len(w.partial) > 0 {
		fmt.Fprintf(w.to, "%s%s\n", w.label, bytes.TrimSuffix(w.partial, []byte("\n")))
		w.partial = w.partial[:0]
	}
}
