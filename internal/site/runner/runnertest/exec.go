package runnertest

import (
	"errors"

	"github.com/gpupool/gpupool/internal/core/work"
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
