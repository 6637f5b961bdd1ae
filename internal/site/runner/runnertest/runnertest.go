// Package runnertest is the conformance suite that every runner passes. A runner starts and supervises members: a member
// is the program of a task, or one of the programs of a gang.
//
// It runs real programs (a POSIX shell and the usual tools), a few dozen of them; its own cost does not matter.
package runnertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// deadline ends a test that hangs; no result depends on it. On an overloaded machine, starting forty containers can
// take over three minutes, and other tests wait behind them.
const deadline = 10 * time.Minute

// fullRunner is a runner with all optional interfaces. The suite tests them all.
type fullRunner interface {
	runner.Runner
	runner.Suspender
	runner.LogReader
	runner.TaskAccess
}

// suite is the fixture of one test.
type suite struct {
	*testing.T
	r        fullRunner
	open     func() fullRunner // opens another runner on the same state, as after a restart
	dir      string            // scratch
	lastTask uint64
	ctx      context.Context
}

// Run runs the conformance suite. For each test, setUp creates empty state and returns a function that opens a
// runner on it.
func Run(t *testing.T, setUp func(t *testing.T) (open func() runner.Runner)) {
	for _, x := range []struct {
		name string
		test func(*suite)
	}{
		{"ExitStatus", testExitStatus},
		{"NotExecutable", testNotExecutable},
		{"RepeatedStart", testRepeatedStart},
		{"ConcurrentStart", testConcurrentStart},
		{"StopSendsSIGTERM", testStopSendsSIGTERM},
		{"KillAfterGrace", testKillAfterGrace},
		{"ShorterGraceWins", testShorterGraceWins},
		{"LeaderOnlySignal", testLeaderOnlySignal},
		{"KillsDescendants", testKillsDescendants},
		{"KillsDaemons", testKillsDaemons},
		{"StopExitedOrUnknown", testStopExitedOrUnknown},
		{"Environment", testEnvironment},
		{"NoLeaksFromServer", testNoLeaksFromServer},
		{"Recovery", testRecovery},
		{"Forget", testForget},
		{"UnknownMember", testUnknownMember},
		{"CancelWait", testCancelWait},
		{"ManyMembers", testManyMembers},
		{"Logs", testLogs},
		{"FollowLogs", testFollowLogs},
		{"LargeOutput", testLargeOutput},
		{"SuspendAndResume", testSuspendAndResume},
		{"StopSuspended", testStopSuspended},
		{"SuspendExited", testSuspendExited},
		{"SuspendForking", testSuspendForking},
		{"StopSignals", testStopSignals},
		{"StopSignalSentOnce", testStopSignalSentOnce},
		{"StopSignalAfterRestart", testStopSignalAfterRestart},
		{"SeparateStderr", testSeparateStderr},
		{"Input", testInput},
		{"Terminal", testTerminal},
		{"ForwardSignal", testForwardSignal},
		{"Exec", testExec},
		{"ExecLosesItsOutputFirst", testExecLosesItsOutputFirst},
		{"ExecEndsWithItsCaller", testExecEndsWithItsCaller},
		{"ExecSparesDaemons", testExecSparesDaemons},
		{"Dial", testDial},
		{"InputTakeover", testInputTakeover},
	} {
		t.Run(x.name, func(t *testing.T) {
			t.Parallel()
			openAny := setUp(t)
			open := func() fullRunner { return openAny().(fullRunner) }
			ctx, cancel := context.WithTimeout(context.Background(), deadline)
			defer cancel()
			s := &suite{T: t, r: open(), open: open, dir: t.TempDir(), ctx: ctx}
			defer s.cleanUp()
			x.test(s)
		})
	}
}

// cleanUp ends whatever a test left running.
func (s *suite) cleanUp() {
	for _, st := range s.list() {
		s.stop(st.ID, 0, "")
		s.wait(st.ID)
	}
}

func (s *suite) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// path names a file in the scratch directory.
func (s *suite) path(name string) string { return filepath.Join(s.dir, name) }

func (s *suite) list() []runner.Status {
	s.Helper()
	all, err := s.r.List(s.ctx)
	s.must(err)
	return all
}

func (s *suite) stop(id runner.ID, grace time.Duration, signal string) {
	s.Helper()
	s.must(s.r.Stop(s.ctx, id, grace, signal))
}

func (s *suite) spec(script string) runner.Spec {
	s.lastTask++
	return runner.Spec{
		ID:      runner.ID{Task: s.lastTask, Epoch: 1},
		Tenant:  "a",
		Pool:    "main",
		Host:    "h1",
		Members: 1,
		Command: []string{"/bin/sh", "-c", script},
	}
}

// start starts a member that runs a shell script. changes are applied to its spec first.
func (s *suite) start(script string, changes ...func(*runner.Spec)) runner.ID {
	s.Helper()
	x := s.spec(script)
	for _, change := range changes {
		change(&x)
	}
	s.must(s.r.Start(s.ctx, x))
	return x.ID
}

func (s *suite) wait(id runner.ID) runner.Exit {
	s.Helper()
	st, err := s.r.Wait(s.ctx, id)
	s.must(err)
	if st.State != runner.Exited || st.Exit == nil || st.ID != id {
		s.Fatalf("member %s: waited and got %+v", id, st)
	}
	return *st.Exit
}

func (s *suite) expectExit(id runner.ID, code int, signal string) {
	s.Helper()
	if x := s.wait(id); x.Code != code || x.Signal != signal || x.LostReason != "" || x.Ended.IsZero() {
		s.Fatalf("member %s ended with %+v, want code %d and signal %q", id, x, code, signal)
	}
}

// awaitFile waits until a member has written a line to a file, and returns the content.
func (s *suite) awaitFile(name string) string {
	s.Helper()
	var b []byte
	s.eventually("a member has written "+name, func() bool {
		b, _ = os.ReadFile(s.path(name))
		return bytes.HasSuffix(b, []byte("\n"))
	})
	return strings.TrimSpace(string(b))
}

// HostPIDs is implemented by runners whose members have their own pid namespace. HostPID translates a pid to the
// host's namespace, and returns 0 if there is no such process.
type HostPIDs interface {
	HostPID(id runner.ID, pid int) int
}

// awaitPID waits until a member has written a pid to a file, and translates it to the host's namespace.
func (s *suite) awaitPID(id runner.ID, name string) int {
	s.Helper()
	pid, err := strconv.Atoi(s.awaitFile(name))
	s.must(err)
	if translator, ok := s.r.(HostPIDs); ok {
		return translator.HostPID(id, pid)
	}
	return pid
}

// awaitGone waits until a process has been reaped.
func (s *suite) awaitGone(pid int) {
	s.Helper()
	s.eventually(fmt.Sprintf("process %d is gone", pid), func() bool { return pid == 0 || errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) })
}

func testExitStatus(s *suite) {
	s.expectExit(s.start("exit 0"), 0, "")
	s.expectExit(s.start("exit 3"), 3, "")
	s.expectExit(s.start("kill -9 $$"), 137, "SIGKILL")
	s.expectExit(s.start("kill -15 $$"), 143, "SIGTERM")
}

func testNotExecutable(s *suite) {
	plain := s.path("plain")
	s.must(os.WriteFile(plain, []byte("hello"), 0o600))
	for _, x := range []struct {
		command string
		dir     string
		code    int
		wantLog string
	}{
		{"no-such-program", "", 127, "not found"},
		{"/no/such/program", "", 127, "not found"},
		{plain, "", 126, "not executable"},
		{"/bin/sh", "/no/such/dir", 126, "working directory"},
	} {
		id := s.start("", func(spec *runner.Spec) { spec.Command, spec.Dir = []string{x.command}, x.dir })
		got := s.wait(id)
		tolerated := x.command == plain && got.Code == 127 // Some shells report a non-executable file as not found.
		if got.Code != x.code && !tolerated {
			s.Errorf("%s: got %+v, want code %d", x.command, got, x.code)
		}
		if !strings.Contains(s.readLog(id, runner.LogOptions{}), x.wantLog) {
			s.Errorf("%s: its log does not say %q", x.command, x.wantLog)
		}
	}
}

func testRepeatedStart(s *suite) {
	spec := s.spec("echo x >> " + s.path("runs"))
	for range 3 {
		s.must(s.r.Start(s.ctx, spec))
	}
	s.expectExit(spec.ID, 0, "")
	s.must(s.r.Start(s.ctx, spec))
	s.expectExit(spec.ID, 0, "")
	s.must(s.r.Forget(s.ctx, spec.ID))
	s.must(s.open().Start(s.ctx, spec)) // Even a restarted runner must not run a forgotten member again.
	s.expectOneRun()
}

// startConcurrently starts members in parallel, calling getRunner once for each.
func (s *suite) startConcurrently(getRunner func() fullRunner, specs []runner.Spec) {
	errs := make([]error, len(specs))
	var wg sync.WaitGroup
	for i, spec := range specs {
		r := getRunner()
		wg.Go(func() { errs[i] = r.Start(s.ctx, spec) })
	}
	wg.Wait()
	s.must(errors.Join(errs...))
}

func (s *suite) expectOneRun() {
	s.Helper()
	if got := s.awaitFile("runs"); got != "x" {
		s.Fatalf("it ran %d times", strings.Count(got, "x"))
	}
}

func testConcurrentStart(s *suite) {
	spec := s.spec("echo x >> " + s.path("runs"))
	s.startConcurrently(s.open, []runner.Spec{spec, spec, spec, spec})
	s.expectExit(spec.ID, 0, "")
	s.expectOneRun()
}

// startSleeper starts a member that runs until it is stopped, and returns once its shell traps are set. The member
// writes its pid to the scratch file "ready".
func (s *suite) startSleeper(traps string, changes ...func(*runner.Spec)) runner.ID {
	s.Helper()
	s.must(os.RemoveAll(s.path("ready")))
	id := s.start(traps+"; echo $$ > "+s.path("ready")+"; while :; do sleep 0.05; done", changes...)
	s.awaitFile("ready")
	return id
}

func testStopSendsSIGTERM(s *suite) {
	id := s.startSleeper("trap 'exit 7' TERM")
	s.stop(id, time.Hour, "")
	s.expectExit(id, 7, "")
	// The shell must not fork. dash blocks signals meanwhile, so its child could miss this one and outlast the test.
	id = s.start("exec sleep 1000")
	s.stop(id, time.Hour, "") // perhaps before it began
	if x := s.wait(id); x.Code != 143 {
		s.Fatalf("got %+v, want code 143", x)
	}
}

// With SignalLeaderOnly, only the first process gets the stop signal, so it can use its children while it shuts down.
func testLeaderOnlySignal(s *suite) {
	child := "(trap 'echo told > " + s.path("child") + "' TERM; while [ ! -e " + s.path("over") + " ]; do sleep 0.05; done) & "
	id := s.startSleeper(child+"trap 'touch "+s.path("over")+"; wait $!; exit 7' TERM", func(x *runner.Spec) { x.SignalLeaderOnly = true })
	s.stop(id, time.Hour, "")
	s.expectExit(id, 7, "")
	if _, err := os.Stat(s.path("child")); err == nil {
		s.Error("a child of the first process got the signal too")
	}
}

func testKillAfterGrace(s *suite) {
	id := s.startSleeper("trap '' TERM")
	s.stop(id, 50*time.Millisecond, "")
	s.expectExit(id, 137, "SIGKILL")
}

func testShorterGraceWins(s *suite) {
	id := s.startSleeper("trap '' TERM")
	s.stop(id, time.Hour, "")
	s.stop(id, 10*time.Millisecond, "")
	s.stop(id, time.Hour, "") // This must not extend the grace period again.
	s.expectExit(id, 137, "SIGKILL")
}

func testKillsDescendants(s *suite) {
	child := s.path("child") // The subshell writes its pid here. It uses a child's $PPID, since $$ is its parent's pid.
	id := s.start("(trap '' TERM; echo $(exec sh -c 'echo $PPID') > " + child + "; sleep 1000) & wait")
	pid := s.awaitPID(id, "child")
	s.stop(id, 20*time.Millisecond, "")
	s.wait(id)
	s.awaitGone(pid)
	// Children are also killed when the program exits by itself.
	id = s.start("sleep 1000 & echo $! > " + s.path("child2") + "; exit 4")
	s.expectExit(id, 4, "")
	s.awaitGone(s.awaitPID(id, "child2"))
}

func testKillsDaemons(s *suite) {
	if _, err := os.Stat("/proc/self/stat"); err != nil {
		s.Skip("needs Linux: elsewhere a daemon leaves the group for good")
	}
	id := s.start("setsid sh -c 'echo $$ > " + s.path("daemon") + "; exec sleep 1000' & exec sleep 1000")
	pid := s.awaitPID(id, "daemon")
	s.stop(id, 20*time.Millisecond, "")
	s.wait(id)
	s.awaitGone(pid)
}

func testStopExitedOrUnknown(s *suite) {
	s.stop(runner.ID{Task: 999, Epoch: 1}, 0, "")
	id := s.start("exit 5")
	s.wait(id)
	s.stop(id, 0, "")
	s.expectExit(id, 5, "")
}

func testEnvironment(s *suite) {
	spec := s.spec("env > " + s.path("env") + "; pwd > " + s.path("pwd"))
	spec.ID.Member = 2
	spec.ID.Epoch = 3
	spec.Members = 4
	spec.Slices = "1g.10gb at 3 of GPU 2"
	spec.Name = "job"
	spec.Dir = s.dir
	spec.Devices = []string{"MIG-1", "MIG-2"}
	spec.Env = []string{"MINE=yes", "CUDA_VISIBLE_DEVICES=all", "PATH=/usr/bin:/bin"}
	s.must(s.r.Start(s.ctx, spec))
	s.expectExit(spec.ID, 0, "")
	env := "\n" + s.awaitFile("env") + "\n"
	for _, want := range []string{"CUDA_VISIBLE_DEVICES=MIG-1,MIG-2", "NVIDIA_VISIBLE_DEVICES=MIG-1,MIG-2", "GPUPOOL_TASK=1", "GPUPOOL_EPOCH=3",
		"GPUPOOL_MEMBER=2", "GPUPOOL_MEMBERS=4", "GPUPOOL_TENANT=a", "GPUPOOL_POOL=main", "GPUPOOL_HOST=h1",
		"GPUPOOL_SLICES=1g.10gb at 3 of GPU 2", "MINE=yes", "PATH=/usr/bin:/bin"} {
		if !strings.Contains(env, "\n"+want+"\n") {
			s.Errorf("%s is not set in %s", want, env)
		}
	}
	resolved, err := filepath.EvalSymlinks(s.dir)
	s.must(err)
	if got := s.awaitFile("pwd"); got != s.dir && got != resolved {
		s.Errorf("it runs in %s, want %s", got, s.dir)
	}
	s.start("echo \"[$CUDA_VISIBLE_DEVICES]\" > " + s.path("none"))
	if got := s.awaitFile("none"); got != "[]" {
		s.Errorf("without devices CUDA_VISIBLE_DEVICES is %s, want it empty, which hides all", got)
	}
}

func testNoLeaksFromServer(s *suite) {
	s.must(os.Setenv("GPUPOOL_TEST_SECRET", "secret")) // Parallel tests cannot use t.Setenv, and no other test reads this variable.
	id := s.start("env > " + s.path("env") + "; exec ls /proc/self/fd")
	x := s.wait(id)
	if strings.Contains(s.awaitFile("env"), "secret") {
		s.Error("a variable of the server reached the program")
	}
	if x.Code != 0 {
		return // no /proc here
	}
	if got := strings.Fields(s.readLog(id, runner.LogOptions{})); len(got) != 4 { // The fourth is the directory that ls reads.
		s.Errorf("files %v are open in the program, want the three standard ones", got)
	}
}

func testRecovery(s *suite) {
	id := s.startSleeper("trap 'exit 9' TERM")
	pid := s.awaitPID(id, "ready")
	restarted := s.open()
	all, err := restarted.List(s.ctx)
	s.must(err)
	if len(all) != 1 || all[0].ID != id || all[0].State != runner.Running || pid == 0 || all[0].PID != pid {
		s.Fatalf("another runner sees %+v, want member %s running as %d", all, id, pid)
	}
	s.must(restarted.Stop(s.ctx, id, time.Hour, ""))
	s.expectExit(id, 9, "")
}

func testForget(s *suite) {
	id := s.startSleeper("trap 'exit 0' TERM")
	if err := s.r.Forget(s.ctx, id); err == nil {
		s.Fatal("a running member was forgotten")
	}
	s.stop(id, time.Hour, "")
	s.expectExit(id, 0, "")
	if all := s.list(); len(all) != 1 || all[0].State != runner.Exited {
		s.Fatalf("after its end the list is %+v", all)
	}
	s.must(s.r.Forget(s.ctx, id))
	s.must(s.r.Forget(s.ctx, id))
	if all := s.list(); len(all) != 0 {
		s.Fatalf("after forgetting the list is %+v", all)
	}
	if x := s.wait(id); x.LostReason == "" {
		s.Fatalf("a forgotten member is known: %+v", x)
	}
}

func testUnknownMember(s *suite) {
	id := runner.ID{Task: 12345, Epoch: 6}
	if x := s.wait(id); x.LostReason == "" {
		s.Fatalf("got %+v, want it lost", x)
	}
	s.must(s.r.Forget(s.ctx, id))
	if _, err := s.r.Logs(s.ctx, id, runner.LogOptions{}); !errors.Is(err, fs.ErrNotExist) {
		s.Fatalf("its logs: got %v, want fs.ErrNotExist", err)
	}
}

func testCancelWait(s *suite) {
	id := s.start("sleep 1000")
	ctx, cancel := context.WithCancel(s.ctx)
	cancel()
	if _, err := s.r.Wait(ctx, id); !errors.Is(err, context.Canceled) {
		s.Fatalf("got %v, want it cancelled", err)
	}
}

func testManyMembers(s *suite) {
	n := 40
	if testing.Short() {
		n = 8 // Each container takes half a second of CPU.
	}
	var specs []runner.Spec
	for i := range n {
		specs = append(specs, s.spec(fmt.Sprintf("exit %d", i)))
	}
	s.startConcurrently(func() fullRunner { return s.r }, specs)
	for i, spec := range specs {
		s.expectExit(spec.ID, i, "")
	}
}
