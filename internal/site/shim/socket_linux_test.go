package shim

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
	"github.com/gpupool/gpupool/internal/site/tasklog"
)

func execRequest(command ...string) protocol.Request {
	return protocol.Request{Op: protocol.OpExec, Exec: runner.Exec{Command: command}}
}

func TestRefusedRequests(t *testing.T) {
	t.Parallel()
	m := newMember(t, "echo up; exec sleep 1000").start().awaitOutput("up")
	for want, req := range map[string]protocol.Request{
		"it was started without standard input":                  {Op: protocol.OpInput},
		"its standard input is not a pipe, and cannot be closed": {Op: protocol.OpCloseInput},
		"it has no terminal":                                     {Op: protocol.OpResize},
		"it does not listen on port 0, nor on any other yet":     {Op: protocol.OpDial},
		"/no/such: not found":                                    execRequest("/no/such"),
		`the task's shim is from another release and does not support "new": restart the task`: {Op: "new"},
	} {
		expect(t, req.Op, m.call(req).Response.RefusalReason, want)
	}

	must(t, syscall.Kill(m.programPID(), syscall.SIGSTOP))
	eventually(t, "the program stops", func() bool { return proc.Stopped(m.programPID()) })
	expect(t, "exec while parked", m.call(execRequest("true")).Response.RefusalReason, "the task is parked or stopping: try again when it runs")
}

func TestInputResumes(t *testing.T) {
	t.Parallel()
	m := newMember(t, "cat; echo ' EOF'; exec sleep 1000")
	m.Spec.Stdin = true
	m.start()
	input := protocol.Request{Op: protocol.OpInput}
	fmt.Fprint(m.call(input), "one ") // This connection stays open, like that of a vanished client.
	second := m.call(input)
	expect(t, "second connection", second.Response, protocol.Response{BytesReceived: 4})
	fmt.Fprint(second, "two")
	must(t, second.CloseWrite())
	m.call(protocol.Request{Op: protocol.OpCloseInput})
	expect(t, "third connection", m.call(input).Response, protocol.Response{BytesReceived: 7, Closed: true})
	m.awaitOutput("one two EOF")
}

func TestTerminal(t *testing.T) {
	t.Parallel()
	m := newMember(t, "stty -echo; stty size </dev/tty; read line; echo $line $(stty size)")
	m.Spec.Terminal = work.Terminal{Cols: 80, Rows: 24}
	m.start().awaitOutput("\n")
	m.call(protocol.Request{Op: protocol.OpResize, Terminal: work.Terminal{Cols: 100, Rows: 30}})
	fmt.Fprintln(m.call(protocol.Request{Op: protocol.OpInput}), "resized")
	m.expectExit(0, "24 80\r\nresized 30 100\r\n")
}

func TestSeparateStderr(t *testing.T) {
	t.Parallel()
	m := newMember(t, "echo oops >&2")
	m.Spec.SeparateStderr = true
	m.start().expectExit(0, "oops\n")
	log, err := tasklog.Open(t.Context(), string(m.dir), runner.LogOptions{}, func(context.Context) error { return io.EOF })
	must(t, err)
	defer log.Close()
	_, err = log.Read(make([]byte, 1))
	must(t, err)
	_, stderr := log.LastReadPosition()
	expect(t, "is standard error", stderr, true)
}

func TestExec(t *testing.T) {
	t.Parallel()
	m := newMember(t, "exec sleep 1000").start()
	conn := m.call(execRequest("sh", "-c", "read line; echo $line $GPUPOOL_TASK; echo oops >&2; exit 5"))
	if len(conn.Files) != 3 {
		t.Fatalf("got %d descriptors with %+v, want 3", len(conn.Files), conn.Response)
	}
	fmt.Fprintln(conn.Files[0], "task")
	expect(t, "stdout", readAll(t, conn.Files[1]), "task 7\n")
	expect(t, "stderr", readAll(t, conn.Files[2]), "oops\n")
	var last protocol.Response
	must(t, conn.Decoder.Decode(&last))
	expect(t, "exit code", last.Exit.Code, 5)

	// A disconnect must reach both a process that cleared its environment and one that left the process group.
	for _, escape := range []string{"env -i", "setsid -w"} {
		conn = m.call(execRequest(append(strings.Fields(escape), "/bin/sh", "-c", "echo $$; read line")...))
		var pid int
		_, err := fmt.Fscan(conn.Files[1], &pid)
		must(t, err, conn.Close())
		eventually(t, "the command is hung up", func() bool { return !proc.Alive(pid) })
	}
}

func TestDial(t *testing.T) {
	t.Parallel()
	self, err := os.Executable()
	must(t, err)
	m := newMember(t, "")
	m.Spec.Command = []string{self, "__listen"}
	m.start().awaitOutput("\n")
	port, err := strconv.Atoi(strings.TrimSpace(readLog(t, m.dir)))
	must(t, err)
	// A read of /proc/net/tcp can miss an entry while other processes open and close sockets.
	eventually(t, "the shim connects", func() bool {
		conn := m.call(protocol.Request{Op: protocol.OpDial, Port: port})
		return len(conn.Files) == 1 && readAll(t, conn.Files[0]) == "hello"
	})
	eventually(t, "the shim names the right port", func() bool {
		return m.call(protocol.Request{Op: protocol.OpDial}).Response.RefusalReason == fmt.Sprint("it does not listen on port 0, but on ", port)
	})
}
