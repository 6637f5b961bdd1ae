package task

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/task/fetched"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
)

// specFlags holds the flags of gpupool run, which are also the keys of a job file.
type specFlags struct {
	file           string
	fromFile       []*input.Node // scalar values taken from the job file, for error positions
	idempotencyKey string
	upload         string
	uploaded       *fetched.Record // what upload had
	retry          time.Duration
	spec           apitype.TaskSpec

	after, afterAny         []string
	afterFailure, afterEach []string
	onEnd                   string
	labels, env, envFiles   []string
	volumes, secrets        []string
}

func (s *specFlags) register(c *cobra.Command) {
	f := c.Flags()
	f.StringVarP(&s.file, "file", "f", "", "job file (YAML or JSON) with these flags and command as keys; - for standard input")
	f.StringVar(&s.spec.Name, "name", "", "task name, usable in place of its ID")
	f.StringVar(&s.spec.Tenant, "tenant", "", "tenant to charge (admins and operators only)")
	f.StringVar(&s.spec.Pool, "pool", "", "pool to run in (default: the first)")
	f.StringVar(&s.spec.Priority, "priority", "", "high, normal or low (default normal)")
	f.StringVar(&s.spec.Class, "class", "", "workload class: training, inference or interactive")
	f.StringVarP(&s.spec.GPUs, "gpus", "g", "", "GPUs per member: a count (2), a fraction or slice (1/7, 0.3, 3g.40gb, 20GiB), "+
		"a range (2..8), a count and model (2:H100), or 0 (default 1)")
	f.StringVar(&s.spec.GPUMemory, "gpu-memory", "", "GPU memory needed per GPU or slice, such as 20GiB")
	f.StringVar(&s.spec.Isolation, "isolation", "", "how a fraction is isolated: mig, shared or any (default: mig if the GPU supports it)")
	f.IntVar(&s.spec.Members, "members", 0, "gang size: copies that start together, on one or more hosts (default 1)")
	f.Float64Var(&s.spec.CPUs, "cpus", 0, "CPU cores")
	f.StringVar(&s.spec.Memory, "memory", "", "host memory, such as 16GiB")
	f.StringVar(&s.spec.Dir, "dir", "", "working directory (default: the current one; on a remote server, a new one)")
	f.StringVar(&s.upload, "upload", "", "upload this directory, except what .gitignore lists, and run in the copy")
	f.StringArrayVarP(&s.env, "env", "e", nil, "set KEY=VALUE in the environment; KEY alone copies the current value")
	f.StringVar(&s.spec.Grace, "grace", "", "grace period between SIGTERM and SIGKILL, such as 30s")
	f.StringVar(&s.spec.SignalTo, "signal", "", "which processes get SIGTERM: all, or leader for the first only (default: those that handle it, then the rest)")
	f.StringVar(&s.spec.TTL, "ttl", "", "queue TTL: expire after waiting this long behind other tenants, such as 1h, or none")
	f.StringVar(&s.spec.MaxRuntime, "max-runtime", "", "time limit, such as 4h or 1-12:00:00, or none (default: set by the pool)")
	wrapTimeLimitFlag(c, false /* changes */)
	f.IntVar(&s.spec.Retries, "retries", 0, "restart it up to this many times if it fails")
	f.StringVar(&s.spec.Estimate, "estimate", "", "expected run time, such as 2h; helps it to be backfilled")
	f.StringVar(&s.spec.Checkpoint, "checkpoint-every", "", "how often it checkpoints, such as 15m; implies --requeue, and helps to choose preemption victims")
	f.StringVar(&s.spec.Deadline, "deadline", "", "time by which it should finish: 8h from now, \"2026-12-03 08:00\" or RFC 3339")
	f.StringSliceVar(&s.after, "after", nil, "start after these tasks succeed, such as 12,prepare")
	f.StringSliceVar(&s.afterAny, "after-any", nil, "start after these tasks end, in any state")
	f.BoolVar(&s.spec.Hold, "hold", false, "submit it held, until gpupool task release")
	f.StringVar(&s.spec.Array, "array", "", "job array: 0-99, 1,3,5, or 0-99%10 for ten at a time; sets $GPUPOOL_ARRAY_INDEX")
	f.DurationVar(&s.retry, "retry", 0, "if the queue is full, keep retrying the submission for this long")
	f.StringVar(&s.idempotencyKey, "idempotency-key", "", "submissions with the same key create only one task")
	s.registerBatch(c)
	s.registerElastic(c)
	s.registerEnvironment(c)
	cmdenv.NormalizeFlags(c)
	cmdenv.CompleteSchedulingFlags(c)
	cmdenv.CompleteFlagValues(c, "signal", "all", "leader")
	cmdenv.CompleteFlagValues(c, "gpus", "1", "2", "4", "8", "1/7", "2/7", "0.5", "1g.10gb", "3g.40gb", "20GiB")
}

// read builds the task's spec from the job file and the flags.
func (s *specFlags) read(c *cobra.Command, in io.Reader, command []string) (apitype.TaskSpec, error) {
	if s.file != "" {
		if err := s.readFile(c, in); err != nil {
			return s.spec, cmdenv.Usage(err)
		}
	}
	for _, list := range []*[]string{&s.after, &s.afterAny, &s.afterFailure, &s.afterEach} {
		*list = rejoinIndices(*list)
	}
	if _, err := cmdenv.ParseRefs(slices.Concat(s.after, s.afterAny, s.afterFailure, s.afterEach)); err != nil {
		return s.spec, err
	}
	spec := s.spec
	spec.Env = append(spec.Env, s.env...)
	var err error
	if spec.Labels, err = cmdenv.WithLabels(spec.Labels, s.labels); err != nil {
		return spec, err
	}
	if err := s.readVolumes(&spec); err != nil {
		return spec, err
	}
	if err := s.readEnv(&spec, c.ErrOrStderr()); err != nil {
		return spec, err
	}
	if len(command) > 0 {
		spec.Command = command
	}
	if len(spec.Command) == 0 {
		return spec, cmdenv.Usagef("nothing to run: give a command, for example: gpupool run --gpus 1 python3 train.py")
	}
	// In Slurm, -t is the time limit. Here it takes no value, so "-t 30 ./train.sh" would make 30 the command.
	if _, err := work.ParseDuration(spec.Command[0]); c.Flags().Changed("tty") &&
		(err == nil || strings.Trim(spec.Command[0], "0123456789") == "") {
		return spec, cmdenv.Usagef("-t gives the task a terminal, and %s is not a program: for a time limit, use --max-runtime",
			spec.Command[0])
	}
	if spec.Env, err = cmdenv.InheritEnv(spec.Env); err != nil {
		return spec, err
	}
	if slices.ContainsFunc(spec.Env, func(kv string) bool { return strings.HasPrefix(kv, "CUDA_VISIBLE_DEVICES=") }) {
		fmt.Fprintln(c.ErrOrStderr(), "gpupool: warning: CUDA_VISIBLE_DEVICES has no effect, because gpupool chooses the GPUs; --gpus says how many")
	}
	if spec.Image == "" { // with an image, Dir is a path in the container
		if spec.Dir, err = cmdenv.AbsolutePath(spec.Dir); err != nil {
			return spec, err
		}
	}
	if err := checkUTF8(spec); err != nil {
		return spec, err
	}
	if spec.Deadline, err = parseDeadline(spec.Deadline, time.Now()); err != nil {
		return spec, cmdenv.Usage(err)
	}
	if err := s.readBatch(&spec); err != nil {
		return spec, err
	}
	return spec, s.check(spec)
}

// check rejects a task before anything is sent.
func (s *specFlags) check(spec apitype.TaskSpec) error {
	if _, err := spec.Work(); err != nil { // Work parses and validates the spec.
		return cmdenv.Usage(s.withFilePosition(err))
	}
	if s.upload != "" && (spec.Dir != "" || spec.Image != "") {
		return cmdenv.Usagef("--upload sets the task's working directory: omit --dir and --image")
	}
	if s.retry < 0 {
		return cmdenv.Usagef("--retry %s is negative: expected a duration such as 10m", s.retry)
	}
	return nil
}

// checkUTF8 rejects text that is not UTF-8, which JSON would alter.
func checkUTF8(spec apitype.TaskSpec) error {
	for _, word := range slices.Concat(spec.Command, spec.OnEnd, []string{spec.OutputFile, spec.ErrorFile}) {
		if !utf8.ValidString(word) {
			return cmdenv.Usagef("%q is not UTF-8 and cannot be sent unchanged: put the command into a script", word)
		}
	}
	for _, kv := range spec.Env {
		if name, _, _ := strings.Cut(kv, "="); !utf8.ValidString(kv) {
			return cmdenv.Usagef("the value of %q is not UTF-8 and cannot be sent unchanged: set it in a script", name)
		}
	}
	if !utf8.ValidString(spec.Dir) {
		return cmdenv.Usagef("the directory name %q is not UTF-8: rename it, for example with convmv", spec.Dir)
	}
	if dir, err := os.Getwd(); err == nil && spec.Dir == "" && !utf8.ValidString(dir) {
		return cmdenv.Usagef("the name of the current directory is not UTF-8: rename it, for example with convmv, or give another --dir")
	}
	return nil
}

// rejoinIndices restores references such as 12[4,5], which a list flag has split at the comma.
func rejoinIndices(pieces []string) (refs []string) {
	for _, piece := range pieces {
		if last := len(refs) - 1; last >= 0 && strings.Count(refs[last], "[") > strings.Count(refs[last], "]") {
			refs[last] += "," + piece
		} else {
			refs = append(refs, piece)
		}
	}
	return refs
}

// resolveDependencies resolves the task's dependencies to IDs.
func (s *specFlags) resolveDependencies(ctx context.Context, api *client.Client, spec *apitype.TaskSpec) error {
	single := map[uint64]bool{}
	for _, x := range []struct {
		from []string
		to   *[]uint64
	}{{s.after, &spec.After}, {s.afterAny, &spec.AfterAny}, {s.afterFailure, &spec.AfterFailure}, {s.afterEach, &spec.AfterEach}} {
		refs, err := cmdenv.ParseRefs(x.from)
		if err == nil {
			refs, err = cmdenv.Expand(ctx, api, refs)
		}
		if err != nil {
			return err
		}
		if len(refs) > 0 {
			*x.to = nil // The flags replace those of the job file.
		}
		for _, r := range refs {
			id, err := r.Resolve(ctx, api)
			if err != nil {
				return err
			}
			*x.to = append(*x.to, id)
			if was, seen := single[id]; seen && was != r.IsFirstIndex(id) {
				return cmdenv.Usagef("a task cannot depend on both array %d and its first index: name the indices, or only the array", id)
			}
			if single[id] = r.IsFirstIndex(id); single[id] {
				spec.AfterSingle = append(spec.AfterSingle, id)
			}
		}
	}
	return nil
}

// parseDeadline converts the value of --deadline to RFC 3339.
func parseDeadline(text string, now time.Time) (string, error) {
	if text == "" {
		return "", nil
	}
	at, err := cmdenv.ParseFutureTime(text, now)
	switch {
	case err != nil:
		return "", fmt.Errorf("deadline %w", err)
	case !at.After(now):
		return "", fmt.Errorf("deadline %q is in the past: give a future time", text)
	}
	return at.UTC().Format(time.RFC3339), nil
}

func (a *app) runCmd() *cobra.Command {
	s := &specFlags{}
	var detach bool
	var streams StreamFlags
	c := &cobra.Command{
		Use: "run [flags] COMMAND [ARG...]", Short: "Submit a command as a task and stream its output",
		Long: `Queues a command and runs it when its GPUs are free. Output, exit code, signals and piped input
behave as for a local command; a third Ctrl-C cancels the task. With -it the task gets a terminal
that survives a lost connection (see gpupool attach). With -d it runs in the background.

Flags before the command are gpupool's; those after it are passed to the command.`,
		Example: `  gpupool run python3 train.py --lr 3                    on one whole GPU
  gpupool run --gpus 1/7 python3 test.py                 on a seventh of a GPU
  gpupool run -it bash                                   a shell with a GPU
  gpupool run --gpus 20GiB python3 eval.py               on a slice with that much memory
  gpupool run -d --gpus 4 --name llama torchrun train.py
  gpupool run -d --array 0-99%10 sh -c 'python3 eval.py --part $GPUPOOL_ARRAY_INDEX'
  gpupool run -d --after 12 --deadline 8h python3 report.py
  gpupool run -d --gpus 2..8 --on-resize restart --grace 2m torchrun train.py
  gpupool run -d --begin 22:00 --output-file train-%j.log --on-end ./notify.sh ./train.sh
  gpupool run -f job.yaml`,
		RunE: func(c *cobra.Command, args []string) error { return a.runCommand(c, args, s, streams, detach) },
	}
	c.Flags().BoolVarP(&detach, "detach", "d", false, "run in the background and print the task ID")
	streams.Register(c)
	s.register(c)
	c.Annotations = map[string]string{
		cmdenv.MainFlags: "gpus detach name env image volume cpus memory max-runtime priority pool file",
		cmdenv.FlagGroups: `Resources: gpu-memory isolation no-share members
Scheduling: tenant class estimate begin deadline ttl hold array
Dependencies: after after-any after-failure after-each
Preemption and failure: requeue no-preempt grace signal checkpoint-every retries timeout-requeues limit-per-attempt
Output and notification: output-file error-file append-output on-end webhook
Idle and elastic tasks: on-idle min max on-resize resize-signal
Environment: dir upload env-file secret network interactive tty
Submission: label retry idempotency-key`,
	}
	c.Flags().SetInterspersed(false) // Flags after the command are the command's.
	return c
}

func (a *app) runCommand(c *cobra.Command, args []string, s *specFlags, streams StreamFlags, detach bool) error {
	spec, err := s.read(c, a.In, args)
	if err != nil {
		return err
	}
	a.warnOfDirectives(spec)
	if spec.Array != "" && !detach {
		return cmdenv.Usagef("an array cannot run in the foreground: use gpupool run -d --array %s, then gpupool wait and gpupool logs", spec.Array)
	}
	// A bare shell or interpreter, as in "gpupool run bash", gets a terminal even without -t.
	plainForeground := !detach && s.file == "" && spec.OutputFile+spec.ErrorFile == ""
	streams.terminal = streams.terminal || plainForeground && wantsTerminal(a, spec.Command)
	stdinIsJobFile := s.file == "-"
	if err := streams.applyTo(a, &spec, detach, stdinIsJobFile); err != nil {
		return err
	}
	api, err := a.Connect()
	if err != nil {
		return err
	}
	if err := s.resolveDependencies(c.Context(), api, &spec); err != nil {
		return err
	}
	if s.upload != "" {
		if err := a.upload(c.Context(), api, s, &spec); err != nil {
			return err
		}
	}
	// Here means that the server is on this machine, so the task will see the same script files as this process.
	if api.Here() && spec.Image == "" && s.upload == "" {
		spec.Scripts = scriptDigests(spec.Command, spec.Dir)
	}
	// With shared home directories, a remote task can also use this shell's directory and environment.
	if !api.Here() && spec.Image == "" && spec.Shell == nil {
		spec.Shell = sharedHomeShell(c.Context(), api)
	}
	if detach {
		return a.runDetached(c.Context(), api, spec, s)
	}
	return a.runAttached(c.Context(), api, spec, s)
}
