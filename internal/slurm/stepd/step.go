package stepd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// step is one run of srun inside an allocation. Options and Layout, from the embedded allocation, describe the whole
// job; srunOptions and stepLayout describe the step. A layout has the node and task counts, and the CPUs and GPUs per
// node.
type step struct {
	*allocation
	srunOptions job.Options
	command     []string
	env         []string
	dir         string
	limit       time.Duration // 0 = none

	stepLayout  job.Layout // GPUs is 0 unless the step gets GPUs of its own
	gpusPerTask int
	candidates  []int  // the nodes that it may run on
	onReserved  func() // optional; called once reserved is set

	number   int
	reserved []nodeReservation
}

// nodeReservation is a step's share of one node.
type nodeReservation struct {
	node  int
	gpus  []int // positions among the node's GPUs
	locks []*os.File
}

// planStep computes a step's size. Options that are not given default to the job's.
func (a *allocation) planStep(opts job.Options, command, env []string) (*step, error) {
	r, err := job.ParseResources(opts)
	if err != nil {
		return nil, err
	}
	s := &step{allocation: a, srunOptions: opts, command: command, env: env}
	s.limit, err = job.TimeLimit(opts)
	if err != nil {
		return nil, err
	}
	s.dir, err = filepath.Abs(opts.Get("chdir"))
	if err != nil {
		return nil, err
	}
	s.candidates, err = a.candidateNodes(opts)
	if err != nil {
		return nil, err
	}

	if r.Nodes == 0 {
		r.Nodes = len(s.candidates)
		if r.Tasks > 0 && r.TasksPerNode > 0 {
			r.Nodes = job.CeilDiv(r.Tasks, r.TasksPerNode)
		}
	}
	if r.Tasks+r.TasksPerNode+r.TasksPerGPU == 0 { // No option gives a task count.
		r.Tasks = min(a.Layout.Tasks, r.Nodes*a.Layout.TasksOn(0))
	}
	if opts.Last("gres", "gpus", "gpus-per-node", "gpus-per-task").Name == "" {
		r.GPUsPerTask = a.Request.GPUsPerTask
		// --exclusive may have given the job more GPUs than it asked for. A step defaults to the original request.
		if r.GPUsPerTask == 0 && a.StepGPUs < a.Layout.GPUs {
			r.GPUsPerNode = a.StepGPUs
		}
	}

	s.stepLayout = r.Layout()
	s.gpusPerTask = r.GPUsPerTask
	if opts.Has("overcommit") || a.Options.Has("overcommit") {
		s.stepLayout.CPUs = min(s.stepLayout.CPUs, a.Layout.CPUs)
	}
	switch {
	case r.Nodes > len(s.candidates):
		return nil, a.stepError(console.ImpossibleRequest+"%d nodes, and it can use %d", r.Nodes, len(s.candidates))
	case s.stepLayout.CPUs > a.Layout.CPUs:
		return nil, a.stepError("More processors requested than permitted: %d per node, and the job has %d",
			s.stepLayout.CPUs, a.Layout.CPUs)
	case s.stepLayout.GPUs > a.Layout.GPUs:
		return nil, a.stepError("Invalid generic resource (gres) specification: %d GPUs per node, and the job has %d",
			s.stepLayout.GPUs, a.Layout.GPUs)
	}
	return s, nil
}

func (a *allocation) stepError(format string, args ...any) error {
	return console.Failf("Unable to create step for job %d: %s", a.id, fmt.Sprintf(format, args...))
}

// candidateNodes applies --nodelist, --exclude and --relative.
func (a *allocation) candidateNodes(opts job.Options) ([]int, error) {
	wanted, err1 := hostlist.Expand(opts.Get("nodelist"))
	excluded, err2 := hostlist.Expand(opts.Get("exclude"))
	first, err3 := strconv.Atoi(cmp.Or(opts.Get("relative"), "0"))
	if err := cmp.Or(err1, err2, err3); err != nil {
		return nil, console.BadOption("%s", err)
	}
	var nodes []int
	for node, host := range a.hosts {
		if node >= first && (wanted == nil || slices.Contains(wanted, host)) && !slices.Contains(excluded, host) {
			nodes = append(nodes, node)
		}
	}
	if nodes == nil {
		return nil, a.stepError(console.ImpossibleRequest+"the job has %s", hostlist.Compress(a.hosts))
	}
	return nodes, nil
}

// reserve assigns the step's number, and waits until enough of the job's CPUs and GPUs are free. Each CPU and GPU is
// represented by a lock file, so a step that is killed releases its share.
func (s *step) reserve(ctx context.Context) error {
	if err := os.MkdirAll(s.stateDir, 0o700); err != nil { // On the job's other hosts it does not exist yet.
		return err
	}
	// Take the first unused step number. Mkdir is atomic, so concurrent steps get different ones.
	for {
		err := os.Mkdir(filepath.Join(s.stateDir, "step."+strconv.Itoa(s.number)), 0o700)
		if err == nil {
			break
		}
		if !errors.Is(err, fs.ErrExist) {
			return err
		}
		s.number++
	}
	for {
		placed, err := s.tryReserve()
		if placed || err != nil {
			return err
		}
		s.release()
		if !console.Sleep(ctx, 200*time.Millisecond) {
			return ctx.Err()
		}
	}
}

// tryReserve locks the step's CPUs and GPUs on one node after another, and reports whether it found enough nodes. If
// not, s.reserved holds a partial reservation.
func (s *step) tryReserve() (bool, error) {
	// Serialize reservations, or two steps could each lock part of their slots and both back off.
	lock, err := fsutil.Lock(filepath.Join(s.stateDir, "turn"), os.O_RDWR|os.O_CREATE, syscall.LOCK_EX)
	if err != nil {
		return false, err
	}
	defer lock.Close()
	for _, node := range s.idleFirst() {
		p := nodeReservation{node: node}
		_, haveCPUs, err1 := s.lockSlots(&p, "cpu", s.stepLayout.CPUs, s.Layout.CPUs)
		gpus, haveGPUs, err2 := s.lockSlots(&p, "gpu", s.stepLayout.GPUs, s.Layout.GPUs)
		if !haveCPUs || !haveGPUs {
			closeAll(p.locks)
			if err := cmp.Or(err1, err2); err != nil {
				return false, err
			}
			continue
		}
		p.gpus = gpus
		s.reserved = append(s.reserved, p)
		if len(s.reserved) == s.stepLayout.Nodes {
			slices.SortFunc(s.reserved, func(a, b nodeReservation) int { return cmp.Compare(a.node, b.node) })
			return true, nil
		}
	}
	return false, nil
}

// idleFirst returns the candidate nodes, those without a running step first. A step that requests no GPUs sees all GPUs
// of its node, so two steps must not share a node while another node is idle.
func (s *step) idleFirst() []int {
	if len(s.candidates) == s.stepLayout.Nodes {
		return s.candidates
	}
	var idle, busy []int
	for _, node := range s.candidates {
		// A node is idle if all of its CPUs can be locked.
		probe := nodeReservation{node: node}
		if _, free, _ := s.lockSlots(&probe, "cpu", s.Layout.CPUs, s.Layout.CPUs); free {
			idle = append(idle, node)
		} else {
			busy = append(busy, node)
		}
		closeAll(probe.locks)
	}
	return append(idle, busy...)
}

// lockSlots takes count of a node's total CPUs or GPUs, and returns their positions.
func (s *step) lockSlots(p *nodeReservation, kind string, count, total int) (slots []int, ok bool, err error) {
	// An overlapping step takes no locks. A step inside a step must overlap, or it would wait for its own parent.
	insideStep := program.Getenv(s.env, "SLURM_STEP_ID") != "" && job.InsideJob()
	overlap := s.srunOptions.Has("overlap") || insideStep
	for slot := 0; slot < total && len(slots) < count; slot++ {
		if !overlap {
			lock, err := fsutil.Lock(filepath.Join(s.stateDir, fmt.Sprintf("%s.%d.%d", kind, p.node, slot)),
				os.O_RDWR|os.O_CREATE, syscall.LOCK_EX|syscall.LOCK_NB)
			if errors.Is(err, syscall.EWOULDBLOCK) {
				continue
			}
			if err != nil {
				return nil, false, err
			}
			p.locks = append(p.locks, lock)
		}
		slots = append(slots, slot)
	}
	return slots, len(slots) == count, nil
}

func (s *step) release() {
	for _, p := range s.reserved {
		closeAll(p.locks)
	}
	s.reserved = nil
}

func closeAll(files []*os.File) {
	for _, f := range files {
		_ = f.Close() // Nothing is buffered.
	}
}

// nodeSteps describes what each of the step's nodes has to run.
func (s *step) nodeSteps() []nodeStep {
	hosts := make([]string, len(s.reserved))
	for i, p := range s.reserved {
		hosts[i] = s.hosts[p.node]
	}
	env := slices.Clone(s.env)
	set := func(value any, names ...string) {
		for _, name := range names {
			env = append(env, fmt.Sprintf("SLURM_%s=%v", name, value))
		}
	}
	set(s.number, "STEP_ID", "STEPID")
	set(hostlist.Compress(hosts), "STEP_NODELIST")
	set(s.stepLayout.Nodes, "STEP_NUM_NODES")
	set(s.stepLayout.Tasks, "STEP_NUM_TASKS")
	set(s.stepLayout.TasksPerNode(), "STEP_TASKS_PER_NODE")
	if !s.srunOptions.Has("preserve-env") {
		set(s.stepLayout.Nodes, "NNODES")
		set(s.stepLayout.Tasks, "NTASKS", "NPROCS")
		set(s.stepLayout.TasksPerNode(), "TASKS_PER_NODE")
	}
	for _, name := range []string{"cpus-per-task", "job-name"} {
		if s.srunOptions.Has(name) {
			set(s.srunOptions.Get(name), variableOf(name))
		}
	}

	steps := make([]nodeStep, len(s.reserved))
	rank := 0
	for i, p := range s.reserved {
		steps[i] = nodeStep{
			Number:        s.number,
			Command:       s.command,
			Dir:           s.dir,
			Host:          hosts[i],
			Label:         s.srunOptions.Has("label"),
			KillOnBadExit: s.killOnBadExit(),
			Env:           env,
		}
		for local := range s.stepLayout.TasksOn(i) {
			steps[i].Tasks = append(steps[i].Tasks, s.task(p, i, rank, local))
			rank++
		}
	}
	return steps
}

func (s *step) killOnBadExit() bool {
	return s.srunOptions.Has("kill-on-bad-exit") && s.srunOptions.Get("kill-on-bad-exit") != "0"
}

// task describes one process of the step. index is its node's position within the step.
func (s *step) task(p nodeReservation, index, rank, local int) stepTask {
	// With RestrictGPUs, the task sees only t.GPUs. That list is empty for --gres=none.
	t := stepTask{Rank: rank, Local: local, Node: index, GPUs: p.gpus, RestrictGPUs: s.stepLayout.GPUs > 0 || s.srunOptions.Has("gres")}
	if s.gpusPerTask > 0 {
		t.GPUs = p.gpus[local*s.gpusPerTask : (local+1)*s.gpusPerTask]
	}

	// Fill in the step's part of Slurm's filename patterns: %s, %n, %t and %J.
	values := s.patternValues(p.node)
	values['s'] = strconv.Itoa(s.number)
	values['n'] = strconv.Itoa(index)
	values['t'] = strconv.Itoa(rank)
	values['J'] += "." + values['s']

	// path returns the file for --input, --output or --error, or "" for srun's own stream.
	path := func(option string) string {
		pattern := s.srunOptions.Get(option)
		// A task's rank in place of a file selects the only task that keeps the stream.
		only, err := strconv.Atoi(pattern)
		switch {
		case pattern == "" || pattern == "all" || (err == nil && only == rank):
			return ""
		case err == nil:
			return os.DevNull
		}
		return values.Expand(pattern, s.dir)
	}
	t.Stdin = path("input")
	t.Stdout = path("output")
	t.Stderr = path("error")
	if !s.srunOptions.Has("error") {
		t.Stderr = t.Stdout
	}
	if s.srunOptions.Has("pty") && rank > 0 {
		t.Stdin = os.DevNull
		t.Stdout = os.DevNull
		t.Stderr = os.DevNull
	}
	return t
}
