package runnertest

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"syscall"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// A command started with Exec has the member's environment, and ends with the member.
func testExec(s *suite) {
	id := s.start("echo ready > "+s.dir+"/ready; exec sleep 1000", func(x *runner.Spec) { x.Devices = []string{"GPU-1"} })
	s.awaitFile("ready")
	p, err := s.r.Exec(s.ctx, id, runner.Exec{
		Command: []string{"/bin/sh", "-c", "echo $CUDA_VISIBLE_DEVICES $MORE; cat; echo no >&2; exit 5"},
		Env:     []string{"MORE=more"},
	})
	s.must(err)
	s.write(p.In, "input")
	s.must(p.In.Close())
	out := s.readAll(p.Out)
	errOut := s.readAll(p.Err)
	exit, err := p.Wait()
	s.must(err)
	if out != "GPU-1 more\ninput" || errOut != "no\n" || exit.Code != 5 {
		s.Errorf("it printed %q and %q and ended with %+v", out, errOut, exit)
	}
	p.Close()

	// Closing a terminal session sends SIGHUP.
	_, inContainer := s.r.(HostPIDs)
	printSize := "stty size"
	if inContainer { // Podman may set the size after the start, with a SIGWINCH (its issue 10710).
		printSize = `until [ "$(stty size 2>/dev/null)" = "20 90" ]; do sleep 0.02; done; ` + printSize
	}
	p, err = s.r.Exec(s.ctx, id, runner.Exec{
		Terminal: work.Terminal{Cols: 90, Rows: 20},
		Command:  []string{"/bin/sh", "-c", "trap 'echo gone > " + s.dir + "/gone; exit' HUP; " + printSize + "; while :; do sleep 0.02; done"},
	})
	s.must(err)
	s.expectText(p.Out, "20 90\r\n")
	p.Close()
	s.awaitFile("gone")

	_, err = s.r.Exec(s.ctx, id, runner.Exec{Command: []string{"/no/such"}})
	// In a container, Exec cannot detect a missing program in advance.
	if notExecuted, ok := errors.AsType[*runner.NotExecutedError](err); !inContainer && (!ok || notExecuted.Code != 127) {
		s.Errorf("a missing program: %v", err)
	}
	p, err = s.r.Exec(s.ctx, id, runner.Exec{Command: []string{"/bin/sh", "-c", "echo; exec sleep 1000"}})
	s.must(err)
	defer p.Close()
	s.expectText(p.Out, "\n")
	s.stop(id, 0, "")
	s.wait(id)
	if _, err := s.r.Exec(s.ctx, id, runner.Exec{Command: []string{"/bin/true"}}); !errors.Is(err, runner.ErrNotRunning) {
		s.Errorf("exec in an exited member: %v", err)
	}
}

// startScript runs a shell script in a member, and returns once the script has printed "up".
func (s *suite) startScript(id runner.ID, terminal work.Terminal, script string) *runner.Session {
	s.Helper()
	p, err := s.r.Exec(s.ctx, id, runner.Exec{Terminal: terminal, Command: []string{"/bin/sh", "-c", script}})
	s.must(err)
	s.expectText(p.Out, "up")
	return p
}

// A caller that goes away closes the command's output too. That kills a container's runtime, but not the command.
func testExecLosesItsOutputFirst(s *suite) {
	id := s.startSleeper(":")
	for _, terminal := range []work.Terminal{{}, {Cols: 80, Rows: 24}} {
		p := s.startScript(id, terminal, "echo $$ > "+s.path("pid")+"; printf up; while sleep 0.02; do echo; done")
		command := s.awaitPID(id, "pid")
		s.must(p.Out.(io.Closer).Close())
		_, err := p.Wait()
		s.must(err)
		p.Close()
		s.awaitGone(command)
	}
}

// A supervisor that gets no CPU for a while learns of the caller's departure and of the command's exit at once.
func testExecEndsWithItsCaller(s *suite) {
	if runtime.GOOS != "linux" {
		s.Skip("finding a command's processes needs /proc")
	}
	id := s.startSleeper(":")
	supervisor := s.awaitPID(id, "ready")
	for !strings.Contains(proc.Read(supervisor, "cmdline"), "__shim") {
		if supervisor, _ = proc.Parent(supervisor); supervisor == 0 {
			s.Fatal("the member has no supervisor")
		}
	}
	defer proc.Signal(syscall.SIGCONT, supervisor)
	for range 10 { // It may notice either first.
		p := s.startScript(id, work.Terminal{}, "echo $$ > "+s.path("command")+
			"; sh -c 'echo $$ > "+s.path("child")+"; printf up; while sleep 0.02; do :; done' & read x")
		command, child := s.awaitPID(id, "command"), s.awaitPID(id, "child")
		s.must(syscall.Kill(supervisor, syscall.SIGSTOP))
		s.eventually("the supervisor has stopped", func() bool { return proc.State(supervisor) == "T" })
		s.write(p.In, "\n") // EOF may not come, because the supervisor may still hold the pipe.
		p.Close()
		s.eventually("the command has exited", func() bool { return !proc.Alive(command) })
		s.must(syscall.Kill(supervisor, syscall.SIGCONT))
		s.awaitGone(child)
	}
}

// What a command leaves running on purpose lives on, whether the command exits, dies of SIGHUP or is killed.
func testExecSparesDaemons(s *suite) {
	hosttest.Long(s.T)
	if runtime.GOOS != "linux" {
		s.Skip("it needs the command setsid")
	}
	id := s.startSleeper(":")
	var daemons []string
	// launch runs a command that starts several daemons. Each writes a file of its name once the file "ask" exists.
	launch := func(ending, prefix, rest string) *runner.Session {
		script, first := "", len(daemons)
		for i := range 5 {
			name := fmt.Sprint(ending, i)
			daemons = append(daemons, name)
			script += fmt.Sprintf("(%[1]s sh -c 'echo > %[2]s.up; until [ -e %[3]s ]; do sleep 0.5; done; echo > %[2]s') >/dev/null 2>&1 & ",
				prefix, s.path(name), s.path("ask"))
		}
		p := s.startScript(id, work.Terminal{}, script+rest)
		for _, name := range daemons[first:] {
			s.awaitFile(name + ".up")
		}
		return p
	}
	p := launch("exited", "exec", "printf up; kill $$")
	_, err := p.Wait()
	s.must(err)
	p.Close()

	nohup := "trap '' HUP; exec"
	launch("hung-up", nohup, "printf up; wait").Close()

	if _, inContainer := s.r.(HostPIDs); !inContainer { // A plain process is killed with its group.
		nohup += " setsid"
	}
	p = launch("killed", nohup, "trap '' HUP; echo $$ > "+s.path("command")+"; printf up; wait")
	command := s.awaitPID(id, "command")
	p.Close()
	s.awaitGone(command)

	s.must(os.WriteFile(s.path("ask"), nil, 0o600))
	for _, name := range daemons {
		s.awaitFile(name)
	}
}
