package protocol

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Request is the line of JSON that the server sends first on each connection to a shim, the process that supervises a
// task's program. The shim returns pipes, terminals and connections as file descriptors, so that their data bypasses
// it.
type Request struct {
	Op       string        `json:"do"`
	Signal   string        `json:"signal,omitempty"`
	Terminal work.Terminal `json:"terminal,omitzero"`
	Exec     runner.Exec   `json:"exec,omitzero"`
	Port     int           `json:"port,omitempty"`
	Text     string        `json:"text,omitempty"`
}

// The operations of a Request. All but OpWait and OpFollow are answered with a Response. "The member" is the gang
// member that the shim supervises.
const (
	OpWait       = "end"    // keeps the connection open until the shim exits
	OpFollow     = "news"   // sends a byte whenever there is more output
	OpInput      = "input"  // the rest of the connection is the program's standard input
	OpCloseInput = "close"  // closes the program's standard input
	OpResize     = "resize" // sets the size of its terminal
	OpSignal     = "signal" // signals its process group
	OpWarn       = "warn"   // adds Text to its standard error
	OpExec       = "exec"   // runs another command in the member; a second Response has its exit
	OpDial       = "dial"   // connects to a TCP port on which the member listens
)

// Response is a line of JSON with which a shim answers a Request.
type Response struct {
	RefusalReason string       `json:"refused,omitempty"` // empty on success
	BytesReceived int64        `json:"taken,omitempty"`   // OpInput: the bytes that the program has received so far
	Closed        bool         `json:"closed,omitempty"`  // OpInput: its input is closed
	Exit          *runner.Exit `json:"exit,omitempty"`    // OpExec
}

// socketAddress returns the address of the shim's socket, which is valid until done is called. A Unix socket's path is
// limited to about 100 bytes, so a longer one is reached through /proc/self/fd.
func (d Dir) socketAddress() (addr *net.UnixAddr, done func(), err error) {
	addr = &net.UnixAddr{Name: d.Path(FileSocket), Net: "unix"}
	if runtime.GOOS != "linux" || len(addr.Name) < 100 {
		return addr, func() {}, nil
	}
	f, err := os.Open(string(d))
	if err != nil {
		return nil, nil, err
	}
	addr.Name = fmt.Sprintf("/proc/self/fd/%d/%s", f.Fd(), FileSocket)
	return addr, func() { _ = f.Close() }, nil
}

// Listen creates the shim's socket. Never close the listener: Close unlinks its path, and a path through /proc/self/fd
// may by then refer to another directory.
func (d Dir) Listen() (*net.UnixListener, error) {
	addr, done, err := d.socketAddress()
	if err != nil {
		return nil, err
	}
	defer done()
	return net.ListenUnix("unix", addr)
}

// Dial connects to the shim's socket.
func (d Dir) Dial(ctx context.Context) (*net.UnixConn, error) {
	addr, done, err := d.socketAddress()
	if err != nil {
		return nil, err
	}
	defer done()
	return new(net.Dialer).DialUnix(ctx, "unix", nil, addr)
}

// Conn is the server's end of a connection on which a shim has answered.
type Conn struct {
	*net.UnixConn
	Response Response
	Files    []*os.File    // the descriptors that came with Response
	Decoder  *json.Decoder // for a later Response
}

// Call sends a request and reads the first response.
func Call(c *net.UnixConn, req Request) (*Conn, error) {
	if err := json.NewEncoder(c).Encode(req); err != nil {
		return nil, err
	}
	// The first byte of the response carries an SCM_RIGHTS message with up to three descriptors, of 4 bytes each.
	first := make([]byte, 1)
	rights := make([]byte, unix.CmsgSpace(3*4))
	n, rightsLen, _, _, err := c.ReadMsgUnix(first, rights)
	if err != nil || n == 0 {
		return nil, cmp.Or(err, io.EOF)
	}
	conn := &Conn{UnixConn: c, Decoder: json.NewDecoder(io.MultiReader(bytes.NewReader(first), c))}
	conn.Files, err = receivedFiles(rights[:rightsLen])
	if err == nil {
		err = conn.Decoder.Decode(&conn.Response)
	}
	return conn, err
}

// receivedFiles opens the descriptors in a socket's control messages.
func receivedFiles(rights []byte) (out []*os.File, err error) {
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil {
		return nil, err
	}
	for _, m := range messages {
		fds, err := unix.ParseUnixRights(&m)
		if err != nil {
			return nil, err
		}
		for _, fd := range fds {
			unix.CloseOnExec(fd)
			if err := unix.SetNonblock(fd, true); err != nil { // so that closing ends a read
				return nil, err
			}
			out = append(out, os.NewFile(uintptr(fd), "of a program"))
		}
	}
	return out, nil
}

// Respond sends a response with descriptors. It returns false if the server has disconnected.
func Respond(c *net.UnixConn, resp Response, files ...*os.File) (delivered bool) {
	b, err := json.Marshal(resp)
	if err != nil {
		return false
	}
	var fds []int
	for _, f := range files {
		fds = append(fds, int(f.Fd()))
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	_, _, err = c.WriteMsgUnix(append(b, '\n'), rights, nil)
	return err == nil
}

// Resize sets the size of a terminal, which signals the programs on it. The server calls it for the
// terminal of an OpExec, and the shim for the member's own.
func Resize(tty *os.File, s work.Terminal) error {
	c, err := tty.SyscallConn()
	if err != nil {
		return err
	}
	var ioctlErr error
	err = c.Control(func(fd uintptr) {
		ioctlErr = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: s.Cols, Row: s.Rows})
	})
	return errors.Join(err, ioctlErr)
}
