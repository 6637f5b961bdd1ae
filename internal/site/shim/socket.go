package shim

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// inputTimeout is how long a program waits for who sent its input, and left without a word: then it
// has come to its end, as in a shell.
const inputTimeout = 10 * time.Minute

// requestTimeout is the time in which it must be said what is asked.
const requestTimeout = 10 * time.Second

// listen lets the runner ask. What the program must answer waits until that runs.
func (s *shim) listen() error {
	path, done, err := s.dir.SocketPath()
	if err != nil {
		return err
	}
	defer done()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return err
	}
	l.SetUnlinkOnClose(false) // it goes with the folder
	go func() {
		for {
			c, err := l.AcceptUnix()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				if err := s.serve(c); err != nil {
					protocol.Respond(c, protocol.Response{Refused: err.Error()})
				}
			}()
		}
	}()
	return nil
}

func (s *shim) serve(c *net.UnixConn) error {
	if err := c.SetReadDeadline(time.Now().Add(requestTimeout)); err != nil {
		return err
	}
	in := bufio.NewReader(c)
	text, err := in.ReadBytes('\n')
	if err != nil {
		return err
	}
	var a protocol.Request
	if err := json.Unmarshal(text, &a); err != nil {
		return err
	}
	if err := c.SetReadDeadline(time.Time{}); err != nil {
		return err
	}
	switch a.Op {
	case protocol.OpEnd:
		io.Copy(io.Discard, in) //nolint:errcheck // until one of the two is gone
		return nil
	case protocol.OpFollow:
		s.notifyOutput(c)
		return nil
	case protocol.OpInput:
		return s.forwardInput(c, in)
	case protocol.OpCloseInput:
		err = s.stdin.closePipe()
	case protocol.OpResize:
		if s.stdin == nil || !s.stdin.terminal {
			return errors.New("it has no terminal")
		}
		err = protocol.Resize(s.stdin.to, a.Terminal)
	case protocol.OpSignal:
		err = s.signal(a.Signal)
	case protocol.OpWarn:
		s.log.Printf("warning: %s", a.Text)
	case protocol.OpExec:
		return s.exec(c, in, a.Exec)
	case protocol.OpDial:
		to, err := s.dial(a.Port)
		if err != nil {
			return err
		}
		defer to.Close()
		protocol.Respond(c, protocol.Response{}, to)
		return nil
	default:
		err = fmt.Errorf("%q is not known to its shim, which is of another version: start the task again", a.Op)
	}
	if err == nil {
		protocol.Respond(c, protocol.Response{})
	}
	return err
}

// inLoop has the loop that watches the member do something, and waits for it.
func (s *shim) inLoop(f func()) {
	done := make(chan struct{})
	s.calls <- func() { defer close(done); f() }
	<-done
}

// notifyOutput writes a byte whenever there is more output.
func (s *shim) notifyOutput(c *net.UnixConn) {
	more, stop := s.log.Subscribe()
	defer stop()
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		io.Copy(io.Discard, c) //nolint:errcheck // until it has left
	}()
	for {
		select {
		case <-gone:
			return
		case <-more:
			if _, err := c.Write([]byte{'\n'}); err != nil {
				return
			}
		}
	}
}

// signal gives the program a signal, as a terminal does: to all in its group.
func (s *shim) signal(name string) error {
	sig, err := protocol.ParseSignal(name)
	for err == nil {
		given := true
		s.inLoop(func() {
			s.terminateMPSClients(sig, s.signalRecipients)
			if s.launch.Container != nil {
				given = s.signalContainer(sig)
			} else {
				err = syscall.Kill(-s.pid, sig)
			}
		})
		if given {
			break
		}
		time.Sleep(10 * time.Millisecond) // its container is being made
	}
	return err
}

// inputSink is where a program's input goes in.
type inputSink struct {
	terminal bool
	to       *os.File

	from atomic.Pointer[net.UnixConn] // whose input a pipe takes; those of a terminal all may type

	mu    sync.Mutex // held by that one
	taken int64      // bytes that a pipe has taken
	ended bool
}

// forwardInput passes input on. That of a pipe is counted, so that whoever sends it can go on after
// a connection broke, without a byte lost or doubled.
func (s *shim) forwardInput(c *net.UnixConn, from io.Reader) error {
	in := s.stdin
	switch {
	case in == nil:
		return errors.New("it takes no input: it was started without")
	case in.terminal:
		protocol.Respond(c, protocol.Response{})
		io.Copy(in.to, from) //nolint:errcheck // until one of the two is gone
		return nil
	}
	if before := in.from.Swap(c); before != nil {
		before.CloseRead() //nolint:errcheck // it may have left without a word; what it has sent is taken still
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	protocol.Respond(c, protocol.Response{Taken: in.taken, Closed: in.ended})
	buf := make([]byte, 32<<10)
	for !in.ended {
		n, err := from.Read(buf)
		if n > 0 {
			done, broken := in.to.Write(buf[:n])
			in.taken += int64(done)
			in.ended = broken != nil // the program has closed it
		}
		if err != nil {
			time.AfterFunc(inputTimeout, func() {
				if in.from.Load() == c { // nobody came after it
					in.closePipe() //nolint:errcheck // a pipe can be closed
				}
			})
			return nil // it has left, for now
		}
	}
	return nil
}

// closePipe ends a program's input once all of it was taken.
func (in *inputSink) closePipe() error {
	if in == nil || in.terminal {
		return errors.New("its input is no pipe that could be closed")
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.ended = true
	in.to.Close() //nolint:errcheck // the program has read what there was, or is gone
	return nil
}
