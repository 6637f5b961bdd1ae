package shim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cdi"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

// inContainer wraps the command in the process tree that protocol.Container requires: a runtime, whose child is
// an init that records its pid. The tests of package podman use the real runtime.
func (m *member) inContainer() *member {
	const initScript = `echo $$ >init.pid; "$@"; exit`
	m.Container = &protocol.Container{
		Run:     append([]string{"sh", "-c", `exec 2>/dev/null; sh -c "$0" init "$@"; exit`, initScript}, m.Spec.Command...),
		Exec:    []string{"sh", "-c", `grep ^GPUPOOL_TASK= "$1"; shift; echo "$@"`},
		Name:    "container1",
		PIDFile: m.dir.Path(protocol.FileInit),
		CDI:     m.dir.Path("cdi.json"),
		Devices: cdi.Spec{Devices: []cdi.Device{{Name: "gpu"}}},
	}
	return m
}

// mockMPS answers as NVIDIA's "Legacy MPS v2 Interface" specifies, for a server with two clients: process 1 and
// the pid in the file "client". It records each command. The real daemon starts no server without a GPU.
const mockMPS = `#!/bin/sh
cd "$CUDA_MPS_PIPE_DIRECTORY"
read -r command server client
echo $command $client >>commands
case $command in
get_server_list) echo 77 ;;
get_client_list) echo 1; cat client ;;
esac
`

// forEachKind runs a test on a script as a process and in a container.
func forEachKind(t *testing.T, script string, test func(*testing.T, *member)) {
	t.Parallel()
	t.Run("process", func(t *testing.T) { test(t, newMember(t, script)) })
	t.Run("container", func(t *testing.T) { test(t, newMember(t, script).inContainer()) })
}

func TestOnlyLeaderGetsStopSignal(t *testing.T) {
	// A child that got SIGUSR1 would exit with 138, and not from its parent's SIGTERM.
	const script = `exec 2>/dev/null; trap 'sleep 0.02; kill $!; wait $!; echo child $?; exit 0' USR1
sh -c 'echo up; exec sleep 1000' & wait`
	forEachKind(t, script, func(_ *testing.T, m *member) {
		m.Spec.SignalLeaderOnly = true
		m.start().awaitOutput("up")
		m.stop(time.Hour, "USR1")
		m.expectExit(0, "up\nchild 143\n")
	})
}

func TestHandlerStopsBeforeItsScript(t *testing.T) {
	// Under another name, a shell stands for any program. It needs the cat behind it to be heard.
	const script = `exec 2>/dev/null; bash -c 'exec -a train sh -c "trap \"sleep 0.1; echo saved; exit\" TERM; echo up
while :; do sleep 0.02; done"' | cat; echo went on`
	forEachKind(t, script, func(_ *testing.T, m *member) {
		m.start().awaitOutput("up")
		m.stop(time.Hour, "")
		m.expectExit(143, "up\nsaved\n")
	})
}

func TestNoDriverGoesOn(t *testing.T) {
	const prepare = `exec 2>/dev/null; ln -s /bin/sh train; ln -s /bin/sh driver
echo 'trap "echo saved; exit 0" TERM; echo up; while :; do sleep 0.02; done' >steps
`
	for name, script := range map[string]string{
		"any program":     `./driver -c './train steps; echo went on'`,
		"under a handler": `./driver -c 'trap : TERM; sh -c "./train steps; echo went on"; exit'`,
	} {
		t.Run(name, func(t *testing.T) {
			forEachKind(t, prepare+script+"; echo went on", func(_ *testing.T, m *member) {
				m.start().awaitOutput("up")
				m.stop(time.Hour, "")
				m.expectExit(143, "up\nsaved\n")
			})
		})
	}
}

func TestStopWaitsForAllProcesses(t *testing.T) {
	t.Parallel()
	m := newMember(t, `sh -c 'trap "sleep 0.1; echo saved; exit" TERM`+idle+`'; true`)
	m.Spec.SignalAll = true
	m.start().awaitOutput("up")
	m.stop(time.Hour, "")
	m.expectExit(143, "up\nsaved\n")
}

func TestStopSignalIsSentOnce(t *testing.T) {
	const script = `trap 'echo USR1' USR1; trap 'echo HUP' HUP; trap 'exit 0' TERM` + idle
	forEachKind(t, script, func(_ *testing.T, m *member) {
		m.start().awaitOutput("up")
		m.stop(time.Hour, "USR1")
		m.awaitOutput("USR1")
		m.stop(time.Hour, "USR1")
		m.call(protocol.Request{Op: protocol.OpSignal, Signal: "HUP"})
		m.awaitOutput("HUP")
		m.stop(time.Hour, "FROM-A-NEWER-RELEASE")
		m.expectExit(0, "up\nUSR1\nHUP\n")
	})
}

func TestKillAfterGracePeriod(t *testing.T) {
	t.Parallel()
	m := newMember(t, "trap '' TERM"+idle).start().awaitOutput("up")
	m.stop(0, "")
	exit := m.wait()
	expect(t, "signal", exit.Signal, "SIGKILL")
	expect(t, "exit code", exit.Code, 137)
	expect(t, "cut short", exit.CutShort, true)
}

func TestMPSClientIsTerminatedBeforeFatalSignal(t *testing.T) {
	// No test runs in parallel yet, so no fork can hold the script open for writing.
	control := filepath.Join(t.TempDir(), "control")
	must(t, os.WriteFile(control, []byte(mockMPS), 0o700))
	forEachKind(t, "echo $$; exec sleep 1000", func(t *testing.T, m *member) {
		m.Spec.MPS = &driver.MPS{Control: control, Pipe: string(m.dir)}
		pid := readLog(t, m.start().awaitOutput("\n").dir)
		writeFile(t, m.dir.Path("client"), pid)
		m.stop(time.Hour, "")
		expect(t, "signal", m.wait().Signal, "SIGTERM")
		expect(t, "commands", readFile(m.dir.Path("commands")), "get_server_list\nget_client_list\nterminate_client "+pid)
	})
}

func TestShutdown(t *testing.T) {
	t.Parallel()
	m := newMember(t, "trap 'echo saving' USR1; trap 'exit 0' TERM"+idle)
	m.Spec.Signal = "USR1"
	m.Spec.Grace = time.Hour
	m.start().awaitOutput("up")
	root := filepath.Dir(string(m.dir))

	expired, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Shutdown(expired, root); !errors.Is(err, context.Canceled) {
		t.Errorf("while the task runs: got %v, want a cancellation", err)
	}
	m.awaitOutput("saving")
	m.stop(time.Hour, "")
	expect(t, "down", m.wait().KilledExternally, true)

	for dir, want := range map[string]string{
		root:                          "tasks preempted for the shutdown: 0",
		m.dir.Path("none"):            "tasks preempted for the shutdown: 0",
		m.dir.Path(protocol.FileExit): "open " + m.dir.Path(protocol.FileExit) + ": not a directory",
	} {
		expect(t, dir, firstLine(shimCommand(shutdownCommand, dir)), want)
	}
}

func TestSIGTERMJustAfterExitMeansShutdown(t *testing.T) {
	for delay, want := range map[time.Duration]bool{0: true, 90 * time.Millisecond: true, time.Second: false} {
		synctest.Test(t, func(t *testing.T) {
			signals := make(chan os.Signal, 1)
			defer time.AfterFunc(delay, func() { signals <- syscall.SIGTERM }).Stop()
			expect(t, delay.String(), receivesSIGTERM(signals), want)
		})
	}
}

func TestStopWhileContainerIsCreated(t *testing.T) {
	t.Parallel()
	m := newMember(t, "").inContainer()
	m.Container.Run = []string{"sh", "-c", "echo pulling; exec sleep 1000"}
	m.start().awaitOutput("pulling")
	expect(t, "dial", m.call(protocol.Request{Op: protocol.OpDial}).Response.RefusalReason, "its container is not running")
	m.stop(time.Hour, "USR1")
	expect(t, "signal", m.wait().Signal, "SIGTERM")
}

func TestRuntimeSuccessWithoutContainer(t *testing.T) {
	t.Parallel()
	m := newMember(t, "").inContainer()
	m.Container.Run = []string{"true"}
	m.start().expectExit(143, "")
}

func TestExecInContainer(t *testing.T) {
	t.Parallel()
	m := newMember(t, "echo up; exec sleep 1000").inContainer().start().awaitOutput("up")
	req := execRequest("top")
	req.Exec.Terminal = work.Terminal{Cols: 80, Rows: 24}
	output, _ := io.ReadAll(m.call(req).Files[0]) // A terminal ends with EIO.
	expect(t, "output", string(output), "GPUPOOL_TASK=7\r\n--tty container1 top\r\n")
	m.stop(time.Hour, "")
	m.wait()
}

func TestContainerExit(t *testing.T) {
	const initError = "ERROR (catatonit:2): failed to exec pid1: "
	for name, c := range map[string]struct {
		exit, want runner.Exit
		stderr     string
		log        string
	}{
		"failure":        {exit: runner.Exit{Code: 1}, want: runner.Exit{Code: 1}},
		"signal":         {exit: runner.Exit{Code: 139}, want: runner.Exit{Code: 139, Signal: "SIGSEGV"}},
		"runtime killed": {exit: runner.Exit{Code: 129, Signal: "SIGHUP"}, want: runner.Exit{Code: 129, Signal: "SIGHUP", LostReason: "its container runtime was killed by SIGHUP"}},
		"not found":      {exit: runner.Exit{Code: 1}, stderr: initError + "No such file", want: runner.Exit{Code: 127}, log: "gpupool: sh: not found in the image\n"},
		"not executable": {exit: runner.Exit{Code: 1}, stderr: initError + "Permission denied", want: runner.Exit{Code: 126}, log: "gpupool: sh: not executable in the image\n"},
		"out of memory": {
			exit: runner.Exit{Code: 137}, want: runner.Exit{Code: 137, Signal: "SIGKILL", OOM: true},
			log: "gpupool: the host ran out of memory, and the kernel killed this task: reserve what it needs with --memory\n",
		},
	} {
		m := newMember(t, "").inContainer()
		m.Container.InspectOOM = []string{"echo", "true"}
		writeFile(t, m.Container.PIDFile, strconv.Itoa(1<<30))
		s := &shim{dir: m.dir, launch: m.Launch, log: tasklog.NewWriter(string(m.dir), 1<<20, 1)}
		expect(t, name, s.completeExit(c.exit, func() string { return c.stderr }), c.want)
		s.log.Close()
		expect(t, name, readLog(t, m.dir), c.log)
	}
}

// This test must not be parallel: it changes the OOM score of every child of the test process.
func TestOOMScoreFollowsMemoryUse(t *testing.T) {
	if proc.ReadInt("/proc/self/oom_score_adj") >= 999 {
		t.Skip("the tests already run with the highest OOM score")
	}
	child := exec.Command("sleep", "1000")
	must(t, child.Start())
	defer func() {
		_ = child.Process.Kill()
		_ = child.Wait()
	}()
	s := &shim{launch: protocol.Launch{Spec: runner.Spec{MemoryMiB: 64}, Confinement: protocol.Confinement{Cgroup: t.TempDir(), OOMScoreAdj: 999}}}
	var err error
	s.cgroup, err = createCgroup(s.launch)
	must(t, err)
	score := proc.Path(child.Process.Pid, "oom_score_adj")
	for _, step := range []struct{ usedMiB, want int }{{64, proc.ReadInt(score)}, {65, 1000}, {10, 999}} {
		writeFile(t, s.launch.Cgroup+"/memory.stat", fmt.Sprint("anon ", step.usedMiB<<20))
		s.updateOOMScore()
		expect(t, fmt.Sprint("score at ", step.usedMiB, " MiB"), proc.ReadInt(score), step.want)
	}
}
