//go:build linux && cgo

package cudahelper

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/fstest"
	"time"
	"unsafe"

	"github.com/gpupool/gpupool/internal/site/checkpoint/protocol"
	"github.com/gpupool/gpupool/internal/site/freeze"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/site/shim"
)

const (
	gpuA = "GPU-00112233-4455-6677-8899-aabbccddeeff"
	gpuB = "GPU-ffeeddcc-bbaa-9988-7766-554433221100"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "__shim":
			os.Exit(shim.Main(os.Args[2:]))
		case "__checkpoint":
			os.Exit(runIn(fixedMemory{}, os.Args[2:], os.Stdout, os.Stderr))
		}
	}
	os.Exit(m.Run())
}

// fixedMemory is the real /proc with 32 GiB available and no cgroup limits, so that other load cannot fail a test.
type fixedMemory struct{}

func (fixedMemory) Open(name string) (fs.File, error) {
	if name == "proc/meminfo" || strings.HasPrefix(name, "sys/") {
		return fstest.MapFS{"proc/meminfo": {Data: []byte("MemTotal: 67108864 kB\nMemAvailable: 33554432 kB\n")}}.Open(name)
	}
	return os.DirFS("/").Open(name)
}

// machine is a host with the mock driver library (see testdata/cuda).
type machine struct {
	*testing.T
	dir string
	exe string
}

func newMachine(t *testing.T) *machine {
	lib := hosttest.BuildMock(t, "cuda")
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	m := &machine{T: t, dir: t.TempDir(), exe: exe}
	t.Setenv("FAKE_CUDA", m.dir)
	t.Setenv("LD_LIBRARY_PATH", lib)
	t.Setenv("GORACE", "atexit_sleep_ms=0") // or each step takes a second under the race detector
	t.Setenv("CUDA_VISIBLE_DEVICES", "")    // The command must see every GPU, whatever the server's value is.
	m.write("gpus", gpuA+" 16\n"+gpuB+" 16\n")
	return m
}

func (m *machine) write(name, content string) {
	m.Helper()
	if err := os.WriteFile(filepath.Join(m.dir, name), []byte(content), 0o600); err != nil {
		m.Fatal(err)
	}
}

// injectFailures sets which library calls fail from now on.
func (m *machine) injectFailures(lines string) {
	m.Helper()
	counts, err := filepath.Glob(filepath.Join(m.dir, "count-*"))
	if err != nil {
		m.Fatal(err)
	}
	for _, f := range counts {
		os.Remove(f) //nolint:errcheck // it is there
	}
	m.write("fail", lines)
}

// expectCalls checks the mutating library calls since the last check. The pids appear as a, b and so on.
func (m *machine) expectCalls(pids []int, want ...string) {
	m.Helper()
	b, _ := os.ReadFile(filepath.Join(m.dir, "calls"))
	os.Remove(filepath.Join(m.dir, "calls")) //nolint:errcheck // read
	text := string(b)
	for i, pid := range pids {
		text = regexp.MustCompile(`(?m)^(\w+) `+strconv.Itoa(pid)+`\b`).ReplaceAllString(text, "$1 "+string(rune('a'+i)))
	}
	if got := strings.Split(strings.TrimSpace(text), "\n"); !slices.Equal(got, want) && (len(want) > 0 || len(b) > 0) {
		m.Errorf("the library was called for %q, want %q", got, want)
	}
}

// run does one step in a process of its own.
func (m *machine) run(args ...string) (code int, printed string) {
	m.Helper()
	cmd := exec.Command(m.exe, append([]string{"__checkpoint"}, args...)...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		m.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), strings.TrimSpace(string(out))
}

// program runs a process with an environment until the test is over.
func (m *machine) program(env ...string) (pid string) {
	m.Helper()
	cmd := exec.Command("sleep", "1000")
	cmd.Env = append(os.Environ(), env...)
	if err := cmd.Start(); err != nil {
		m.Fatal(err)
	}
	m.Cleanup(func() {
		cmd.Process.Kill() //nolint:errcheck // it runs
		cmd.Wait()         //nolint:errcheck // killed
	})
	return strconv.Itoa(cmd.Process.Pid)
}

// The argument structs have the same sizes as in cuda.h.
func TestLayout(t *testing.T) {
	for name, n := range map[string]uintptr{"lock": unsafe.Sizeof(lockArgs{}), "checkpoint": unsafe.Sizeof(noArgs{}), "restore": unsafe.Sizeof(restoreArgs{})} {
		if n != 64 {
			t.Errorf("the arguments of %s have %d bytes, want 64", name, n)
		}
	}
}

// An unsupported action is not attempted, and the error gives the reason.
func TestRefusals(t *testing.T) {
	m := newMachine(t)
	whole, mig, mps := m.program("CUDA_VISIBLE_DEVICES="+gpuA), m.program("CUDA_VISIBLE_DEVICES=MIG-1"), m.program("CUDA_MPS_PIPE_DIRECTORY=/x")
	other, unnamed := m.program("CUDA_VISIBLE_DEVICES=GPU-gone"), m.program("CUDA_VISIBLE_DEVICES=")
	lib := hosttest.BuildMock(t, "cuda")
	const huge = gpuA + " 16\n" + gpuB + " 1000000000\n"
	for name, c := range map[string]struct {
		lib     string
		file    []string // name and content
		args    []string
		code    int
		printed string
	}{
		"it can":                     {args: []string{"--probe"}, printed: "serves CUDA 13.0"},
		"no driver":                  {lib: t.TempDir(), args: []string{"--probe"}, code: protocol.ExitRefused, printed: "cannot be loaded: libcuda.so.1"},
		"get-state without a driver": {lib: t.TempDir(), args: []string{"--get-state", "--pid", whole}, code: protocol.ExitRefused, printed: "cannot be loaded"},
		"no checkpoint API":          {lib: filepath.Join(lib, "old"), args: []string{"--get-state", "--pid", whole}, code: protocol.ExitRefused, printed: "no cuCheckpointProcessGetState: checkpointing GPU memory needs driver 570"},
		"an older version":           {file: []string{"version", "12040"}, args: []string{"--action", "lock", "--pid", whole}, code: protocol.ExitRefused, printed: "serves CUDA 12.4: checkpointing GPU memory needs CUDA 12.8, which is driver 570"},
		"other GPUs on driver 570":   {file: []string{"version", "12080"}, args: []string{"--action", "restore", "--pid", whole, "--device-map", gpuA + "=" + gpuB}, code: protocol.ExitRefused, printed: "needs driver 580"},
		"MIG":                        {args: []string{"--action", "checkpoint", "--pid", mig}, code: protocol.ExitRefused, printed: "MIG instance MIG-1"},
		"MPS":                        {args: []string{"--action", "checkpoint", "--pid", mps}, code: protocol.ExitRefused, printed: "shares its GPU through MPS"},
		"no GPU":                     {file: []string{"gpus", ""}, args: []string{"--action", "checkpoint", "--pid", whole}, code: protocol.ExitRefused, printed: "cuInit: the driver finds no GPU"},
		"not a CUDA process":         {args: []string{"--get-state", "--pid", strconv.Itoa(os.Getpid())}, code: protocol.ExitFailed, printed: "uses no GPU"},
		"state query fails":          {file: []string{"fail", "state 304"}, args: []string{"--get-state", "--pid", whole}, code: protocol.ExitRefused, printed: "CAP_SYS_PTRACE"},
		"unknown GPU too large":      {file: []string{"gpus", huge}, args: []string{"--action", "checkpoint", "--pid", other}, code: protocol.ExitRefused, printed: "holds up to 1000000016 MiB"},
		"all GPUs too large":         {file: []string{"gpus", huge}, args: []string{"--action", "checkpoint", "--pid", unnamed}, code: protocol.ExitRefused, printed: "holds up to 1000000016 MiB"},
		"only another GPU too large": {file: []string{"gpus", huge}, args: []string{"--action", "checkpoint", "--pid", whole}, code: protocol.ExitFailed, printed: "in the wrong state"}, // as it was not locked
		"unknown action":             {args: []string{"--action", "toggle", "--pid", whole}, code: protocol.ExitUsage, printed: "expected one of"},
	} {
		m.T = t
		t.Run(name, func(t *testing.T) {
			if c.lib != "" {
				t.Setenv("LD_LIBRARY_PATH", c.lib)
			}
			if c.file != nil {
				old, _ := os.ReadFile(filepath.Join(m.dir, c.file[0]))
				m.write(c.file[0], c.file[1])
				defer func() {
					m.write(c.file[0], string(old))
					if old == nil {
						os.Remove(filepath.Join(m.dir, c.file[0])) //nolint:errcheck // it is there
					}
				}()
			}
			code, printed := m.run(c.args...)
			if code != c.code || !strings.Contains(printed, c.printed) {
				t.Errorf("got exit %d and %q, want %d and %q", code, printed, c.code, c.printed)
			}
		})
	}
	calls, err := os.ReadFile(filepath.Join(m.dir, "calls"))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(calls)) {
		if line != "init\n" && line != "checkpoint "+whole+"\n" {
			t.Errorf("a step was tried although it was refused: %q", line)
		}
	}
}

// member is a task that runs two programs which use GPUs below a shell, which does not.
type member struct {
	*machine
	r    *process.Runner
	id   runner.ID
	pids []int
}

func newMember(t *testing.T, spec runner.Spec) *member {
	m := &member{machine: newMachine(t), id: runner.ID{Task: 1, Epoch: 1}}
	var err error
	m.r, err = process.New(t.TempDir(), process.Options{ShimCommand: []string{m.exe, "__shim"}, CheckpointCommand: []string{m.exe, "__checkpoint"}})
	if err != nil {
		t.Fatal(err)
	}
	spec.ID, spec.Members, spec.Dir = m.id, 1, t.TempDir()
	spec.Command = []string{"sh", "-c", "sleep 1000 & echo $! > a; sleep 1000 & echo $! > b; wait"}
	if err := m.r.Start(t.Context(), spec); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		m.r.Stop(ctx, m.id, 0, "") //nolint:errcheck // the test is over
		m.r.Wait(ctx, m.id)        //nolint:errcheck // the test is over
	})
	for _, name := range []string{"a", "b"} {
		pid := 0
		for pid == 0 || m.comm(pid) != "sleep" { // until the shell has written it, and the program is there
			if t.Context().Err() != nil {
				t.Fatal("the programs of the member did not start")
			}
			b, _ := os.ReadFile(filepath.Join(spec.Dir, name))
			pid, _ = strconv.Atoi(strings.TrimSpace(string(b)))
			time.Sleep(time.Millisecond)
		}
		m.pids = append(m.pids, pid)
	}
	slices.Sort(m.pids) // The runner lists siblings by pid, and pids wrap around.
	return m
}

func (m *member) comm(pid int) string {
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", pid))
	return strings.TrimSpace(string(b))
}

// expectStates checks the programs' checkpoint states, and whether they are stopped.
func (m *member) expectStates(stopped bool, states ...string) {
	m.Helper()
	m.injectFailures("")
	for i, pid := range m.pids {
		if _, printed := m.run("--get-state", "--pid", strconv.Itoa(pid)); printed != states[i] {
			m.Errorf("program %c is %q to the driver, want %q", 'a'+i, printed, states[i])
		}
		for stopped && proc.HasActiveThread(pid) { // SIGSTOP takes effect only once the process is scheduled.
			time.Sleep(time.Millisecond)
		}
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			m.Fatal(err)
		}
		if is := strings.Contains(string(b), ") T "); is != stopped {
			m.Errorf("program %c: stopped is %v, want %v", 'a'+i, is, stopped)
		}
	}
}

// A member with two CUDA processes is checkpointed in order, and restored on another GPU.
func TestParkAndWake(t *testing.T) {
	m := newMember(t, runner.Spec{Devices: []string{gpuA}})
	if err := m.r.Suspend(t.Context(), m.id); err != nil {
		t.Fatal(err)
	}
	m.expectCalls(m.pids, "lock a 30000", "lock b 30000", "init", "checkpoint a", "init", "checkpoint b")
	m.expectStates(true, "checkpointed", "checkpointed")
	if err := m.r.Suspend(t.Context(), m.id); err != nil {
		t.Errorf("suspended again: %v", err)
	}
	m.expectCalls(m.pids)
	if err := m.r.Resume(t.Context(), m.id, []string{gpuA}, []string{gpuB}); err != nil {
		t.Fatal(err)
	}
	moves := " " + gpuA + "=" + gpuB + " " + gpuB + "=" + gpuA
	m.expectCalls(m.pids, "init", "restore a"+moves, "unlock a", "init", "restore b"+moves, "unlock b")
	m.expectStates(false, "running", "running")
}

// A member that cannot move stays parked, and can still resume on its own GPU.
func TestRefusedMove(t *testing.T) {
	m := newMember(t, runner.Spec{Devices: []string{gpuA}})
	if err := m.r.Suspend(t.Context(), m.id); err != nil {
		t.Fatal(err)
	}
	for _, version := range []string{"12080", "13000"} { // Driver 570 does not support moves at all.
		m.write("version", version)
		m.injectFailures("restore 1")
		if err := m.r.Resume(t.Context(), m.id, []string{gpuA}, []string{gpuB}); !errors.Is(err, freeze.ErrCannotMove) || strings.Contains(err.Error(), "ended") {
			t.Errorf("on another GPU, CUDA %s: got %v", version, err)
		}
		m.expectStates(true, "checkpointed", "checkpointed")
	}
	if err := m.r.Resume(t.Context(), m.id, nil, []string{gpuA}); err != nil {
		t.Error(err)
	}
	m.expectStates(false, "running", "running")
}

// A chain of moves is closed into a cycle.
func TestCompleteDeviceMap(t *testing.T) {
	a, b, c, d := uuid{1}, uuid{2}, uuid{3}, uuid{4}
	got := completeDeviceMap([]gpuPair{{a, b}, {b, c}}, []uuid{a, b, c, d})
	if want := []gpuPair{{a, b}, {b, c}, {c, a}, {d, d}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A failure at any step rolls back the earlier steps.
func TestUndo(t *testing.T) {
	hosttest.Long(t)
	m := newMember(t, runner.Spec{Devices: []string{gpuA}})
	for name, c := range map[string]struct {
		fail    string
		printed string
		calls   []string
		states  []string // all running when empty
	}{
		"the first lock":  {fail: "lock 600", printed: "could not be locked within 30s", calls: []string{"lock a 30000"}},
		"the second lock": {fail: "lock:2 801", printed: "not supported by the driver", calls: []string{"lock a 30000", "lock b 30000", "unlock a"}},
		"the first checkpoint": {fail: "checkpoint 801", printed: "managed memory",
			calls: []string{"lock a 30000", "lock b 30000", "init", "checkpoint a", "unlock a", "unlock b"}},
		"the second checkpoint": {fail: "checkpoint:2 2", printed: "memory ran out",
			calls: []string{"lock a 30000", "lock b 30000", "init", "checkpoint a", "init", "checkpoint b", "init", "restore a", "unlock a", "unlock b"}},
		"cuInit before a checkpoint":    {fail: "init 999", printed: "cuInit: CUDA error 999", calls: []string{"lock a 30000", "lock b 30000", "init", "unlock a", "unlock b"}},
		"the second state query":        {fail: "state:3 304", printed: "does not report the state"},
		"helper crash in a state query": {fail: "state:3 0 crash", printed: "SIGABRT"},
		"helper crash after locking":    {fail: "lock 0 crash", printed: "SIGABRT", calls: []string{"lock a 30000", "unlock a"}},
		"helper crash after a checkpoint": {fail: "checkpoint:2 0 crash", printed: "SIGABRT",
			calls: []string{"lock a 30000", "lock b 30000", "init", "checkpoint a", "init", "checkpoint b", "init", "restore a", "unlock a", "init", "restore b", "unlock b"}},
		"the rollback too": {fail: "checkpoint:2 2\nrestore 2", printed: "stays locked and may be unusable",
			calls:  []string{"lock a 30000", "lock b 30000", "init", "checkpoint a", "init", "checkpoint b", "init", "restore a", "unlock b"},
			states: []string{"checkpointed", "running"}},
		"a checkpoint that breaks a process": {fail: "checkpoint 801 failed", printed: "it cannot be used any more and must be ended",
			calls: []string{"lock a 30000", "lock b 30000", "init", "checkpoint a", "unlock b"}, states: []string{"failed", "running"}},
	} {
		m.T = t
		t.Run(name, func(t *testing.T) {
			m.T = t
			for _, pid := range m.pids {
				os.Remove(filepath.Join(m.dir, fmt.Sprintf("state-%d", pid))) //nolint:errcheck // as new
			}
			m.injectFailures(c.fail)
			if err := m.r.Suspend(t.Context(), m.id); err == nil || !strings.Contains(err.Error(), c.printed) || !strings.Contains(err.Error(), "was not suspended") {
				t.Errorf("got %v, want an error with %q", err, c.printed)
			}
			m.expectCalls(m.pids, c.calls...)
			if c.states == nil {
				c.states = []string{"running", "running"}
			}
			m.expectStates(false, c.states...)
		})
	}
}

// A process stays locked after a failed restore, and a failed process can be neither suspended nor resumed.
func TestBroken(t *testing.T) {
	m := newMember(t, runner.Spec{Devices: []string{gpuA}})
	if err := m.r.Suspend(t.Context(), m.id); err != nil {
		t.Fatal(err)
	}
	m.expectCalls(m.pids, "lock a 30000", "lock b 30000", "init", "checkpoint a", "init", "checkpoint b")
	m.injectFailures("restore:1 2")
	err := m.r.Resume(t.Context(), m.id, nil, []string{gpuA})
	if err == nil || !strings.Contains(err.Error(), fmt.Sprintf("process %d stays locked and may be unusable", m.pids[0])) || !strings.Contains(err.Error(), "memory ran out") {
		t.Errorf("a restore that fails: got %v", err)
	}
	m.expectCalls(m.pids, "init", "restore a", "init", "restore b", "unlock b")
	m.expectStates(false, "checkpointed", "running")
	m.write(fmt.Sprintf("state-%d", m.pids[0]), "3")
	for name, err := range map[string]error{"suspend": m.r.Suspend(t.Context(), m.id), "resume": m.r.Resume(t.Context(), m.id, nil, []string{gpuA})} {
		if err == nil || !strings.Contains(err.Error(), "as failed") {
			t.Errorf("%s of a broken member: got %v", name, err)
		}
	}
}

// If a server is killed between lock and checkpoint, the next one can finish the suspend or unlock the member.
func TestLeftLocked(t *testing.T) {
	m := newMember(t, runner.Spec{Devices: []string{gpuA}})
	left := func() { m.run("--action", "lock", "--pid", strconv.Itoa(m.pids[0]), "--timeout", "7") }
	left()
	if err := m.r.Resume(t.Context(), m.id, nil, []string{gpuA}); err != nil {
		t.Error(err)
	}
	m.expectCalls(m.pids, "lock a 7", "unlock a")
	left()
	if err := m.r.Suspend(t.Context(), m.id); err != nil {
		t.Error(err)
	}
	m.expectCalls(m.pids, "lock a 7", "lock b 30000", "init", "checkpoint a", "init", "checkpoint b")
	m.expectStates(true, "checkpointed", "checkpointed")
}

// Unsupported members are rejected before any process is locked.
func TestUnsupportedMembers(t *testing.T) {
	for name, c := range map[string]struct {
		spec    runner.Spec
		lib     string
		printed string
	}{
		"MIG":       {spec: runner.Spec{Devices: []string{"MIG-1"}, Slices: "1g.10gb at 0 of GPU 0", Fractional: true}, printed: "it has the MIG instance MIG-1, and"},
		"a share":   {spec: runner.Spec{Devices: []string{gpuA}, Slices: "50% and 20 GiB of GPU 0", Fractional: true}, printed: "it has 50% and 20 GiB of GPU 0, and"},
		"NCCL":      {spec: runner.Spec{Devices: []string{gpuA, gpuB}}, printed: "2 CUDA processes on 2 GPUs"},
		"no driver": {spec: runner.Spec{Devices: []string{gpuA}}, lib: t.TempDir(), printed: "cannot be loaded"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMember(t, c.spec)
			lib := os.Getenv("LD_LIBRARY_PATH")
			if c.lib != "" {
				t.Setenv("LD_LIBRARY_PATH", c.lib)
			}
			if err := m.r.Suspend(t.Context(), m.id); err == nil || !strings.Contains(err.Error(), c.printed) || !strings.Contains(err.Error(), "was not suspended") {
				t.Errorf("got %v, want an error with %q", err, c.printed)
			}
			t.Setenv("LD_LIBRARY_PATH", lib)
			m.expectCalls(m.pids)
			m.expectStates(false, "running", "running")
		})
	}
}
