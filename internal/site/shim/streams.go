package shim

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// streams are the standard files of a program, and our ends of them.
type streams struct {
	program  [3]*os.File // nil: nothing
	terminal bool        // all of them are one
	in       *os.File    // nil: it has no input
	out, err *os.File    // err is nil where both go into one, in the order in which they are written
}

// newStreams makes pipes, or a terminal where a size is given.
func newStreams(stdin, split bool, size work.Terminal, u *people.Person) (x *streams, err error) {
	x = &streams{}
	if size != (work.Terminal{}) {
		err = x.openTerminal(size, u)
		return x, err
	}
	if stdin {
		x.program[0], x.in, err = os.Pipe()
	}
	if err == nil {
		x.out, x.program[1], err = os.Pipe()
	}
	if x.program[2] = x.program[1]; err == nil && split {
		x.err, x.program[2], err = os.Pipe()
	}
	for _, f := range x.program { // a program may open them again, as /dev/stderr
		if err == nil && f != nil && u != nil {
			err = f.Chown(int(u.UID), int(u.GID))
		}
	}
	if err != nil {
		x.closeProgramEnds()
		x.close()
	}
	return x, err
}

func (x *streams) openTerminal(size work.Terminal, u *people.Person) error {
	ours, tty, err := pty.Open()
	if err != nil {
		return fmt.Errorf("cannot allocate a terminal: %w", err)
	}
	defer ours.Close()
	x.terminal, x.program = true, [3]*os.File{tty, tty, tty}
	if u != nil { // a program may open it again, by its name
		if err := tty.Chown(int(u.UID), -1); err != nil { // the group tty may write there, theirs may not
			tty.Close() //nolint:errcheck // of no use
			return err
		}
	}
	// The library leaves it in a mode in which closing does not end a read.
	fd, err := unix.FcntlInt(ours.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err == nil {
		err = unix.SetNonblock(fd, true)
	}
	if err != nil {
		tty.Close() //nolint:errcheck // of no use
		return err
	}
	x.in = os.NewFile(uintptr(fd), "terminal")
	x.out = x.in
	return protocol.Resize(x.in, size)
}

// closeProgramEnds lets go of what the program has now.
func (x *streams) closeProgramEnds() {
	for _, f := range x.program {
		if f != nil {
			f.Close() //nolint:errcheck // one may be there more than once
		}
	}
}

func (x *streams) close() {
	for _, f := range []*os.File{x.in, x.out, x.err} {
		if f != nil {
			f.Close() //nolint:errcheck // as above
		}
	}
}

// attach makes them the standard files of a command.
func (x *streams) attach(cmd *exec.Cmd) {
	if x.program[0] != nil {
		cmd.Stdin = x.program[0]
	}
	cmd.Stdout, cmd.Stderr = x.program[1], x.program[2]
	if x.terminal {
		a := cmd.SysProcAttr
		a.Setpgid, a.Setsid, a.Setctty, a.Ctty = false, true, true, 0
	}
}

// stderrTailSize is how much of the end of what a program says is known when it has ended.
const stderrTailSize = 512

// captureOutput moves what the program says into its output, until nothing is left that could write.
// It goes on where that cannot be kept: the program must not hang for it. The function that
// it returns waits for the end, and says what the last words on standard error were.
func (s *shim) captureOutput(std *streams) func() string {
	var all sync.WaitGroup
	var last []byte
	move := func(from *os.File, stderr bool) {
		all.Go(func() {
			to, buf := s.log.Stream(stderr), make([]byte, 32<<10)
			for {
				n, err := from.Read(buf)
				to(buf[:n]) //nolint:errcheck // never fails
				if stderr == (std.err != nil) {
					last = append(last, buf[max(0, n-stderrTailSize):n]...)
					last = last[max(0, len(last)-stderrTailSize):]
				}
				if err != nil {
					return
				}
			}
		})
	}
	move(std.out, false)
	if std.err != nil {
		move(std.err, true)
	}
	return func() string {
		done := make(chan struct{})
		go func() {
			defer close(done)
			all.Wait()
		}()
		select { // nothing is left that could write; only what was handed to a stranger
		case <-done:
			return string(last)
		case <-time.After(2 * time.Second):
			return ""
		}
	}
}
