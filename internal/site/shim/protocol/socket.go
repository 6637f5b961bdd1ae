package protocol

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Request is what a runner asks of a shim: one thing for each connection to the socket in the
// member's folder. Ends of pipes, terminals and connections come back as open files, so that
// bytes do not pass through the shim.
type Request struct {
	Op       string        `json:"do"`
	Signal   string        `json:"signal,omitempty"`
	Terminal work.Terminal `json:"terminal,omitzero"`
	Exec     runner.Exec   `json:"exec,omitzero"`
	Port     int           `json:"port,omitempty"`
	Text     string        `json:"text,omitempty"`
}

const (
	OpEnd        = "end"    // the connection ends when the shim does
	OpFollow     = "news"   // a byte comes whenever there is more output
	OpInput      = "input"  // what follows is input of the program
	OpCloseInput = "close"  // its input ends
	OpResize     = "resize" // its terminal
	OpSignal     = "signal"
	OpWarn       = "warn" // a line for its standard error
	OpExec       = "exec" // start another program beside it; how it ends comes as a second answer
	OpDial       = "dial" // a connection to a port that it listens on
)

// Response is what a shim says.
type Response struct {
	Refused string       `json:"refused,omitempty"`
	Taken   int64        `json:"taken,omitempty"`  // bytes of input so far
	Closed  bool         `json:"closed,omitempty"` // its input has ended
	Exit    *runner.Exit `json:"exit,omitempty"`
}

// SocketPath is the path of a socket in a folder. A path of a socket must be short, and a folder
// may lie deep: so it is named by an open file.
func (f Dir) SocketPath() (path string, done func(), err error) {
	path = f.Path(FileSocket)
	if runtime.GOOS != "linux" || len(path) < 100 {
		return path, func() {}, nil
	}
	d, err := os.Open(string(f))
	if err != nil {
		return "", nil, err
	}
	return fmt.Sprintf("/proc/self/fd/%d/%s", d.Fd(), FileSocket), func() { d.Close() }, nil //nolint:errcheck // only held open
}

func (f Dir) Dial(ctx context.Context) (*net.UnixConn, error) {
	path, done, err := f.SocketPath()
	if err != nil {
		return nil, err
	}
	defer done()
	c, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	return c.(*net.UnixConn), nil //nolint:forcetypeassert // of that network
}

// Conn is a connection to a shim that has answered.
type Conn struct {
	*net.UnixConn
	Response Response
	Files    []*os.File
	Rest     *json.Decoder // of further answers
}

func Call(c *net.UnixConn, a Request) (*Conn, error) {
	if err := json.NewEncoder(c).Encode(a); err != nil {
		return nil, err
	}
	first, rights := make([]byte, 1), make([]byte, unix.CmsgSpace(3*4)) // files come with the first byte
	n, got, _, _, err := c.ReadMsgUnix(first, rights)
	if err == nil && n == 0 {
		err = io.EOF
	}
	if err != nil {
		return nil, err
	}
	l := &Conn{UnixConn: c, Rest: json.NewDecoder(io.MultiReader(strings.NewReader(string(first)), c))}
	if l.Files, err = receivedFiles(rights[:got]); err == nil {
		err = l.Rest.Decode(&l.Response)
	}
	return l, err
}

// receivedFiles takes the files out of what came beside a message.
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

func Respond(c *net.UnixConn, a Response, files ...*os.File) {
	b, err := json.Marshal(a)
	if err != nil {
		return
	}
	fds := make([]int, len(files))
	for i, f := range files {
		fds[i] = int(f.Fd())
	}
	var rights []byte
	if len(fds) > 0 {
		rights = unix.UnixRights(fds...)
	}
	c.WriteMsgUnix(append(b, '\n'), rights, nil) //nolint:errcheck // whoever asked has left
}

// Resize tells a terminal its size, and the programs on it.
func Resize(tty *os.File, s work.Terminal) error {
	c, err := tty.SyscallConn()
	if err != nil {
		return err
	}
	var failed error
	err = c.Control(func(fd uintptr) {
		failed = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: s.Cols, Row: s.Rows})
	})
	return errors.Join(err, failed)
}
