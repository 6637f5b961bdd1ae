package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"

	"github.com/coder/websocket"

	"github.com/gpupool/gpupool/client/apitype"
)

// dialWebSocket opens a WebSocket. Its errors are those of other calls.
// The result, an apitype.Line, is the connection with keepalives. The caller runs its Live method in a goroutine to
// send them, and its Silence field is the read timeout.
func (c *Client) dialWebSocket(ctx context.Context, path string, q url.Values) (*apitype.Line, error) {
	h := http.Header{}
	if err := c.setAuthHeaders(ctx, h); err != nil {
		return nil, err
	}
	conn, resp, err := websocket.Dial(ctx, c.url(path, q), &websocket.DialOptions{HTTPClient: &c.sockets, HTTPHeader: h}) //nolint:bodyclose // the library has read it
	switch {
	case err == nil:
		conn.SetReadLimit(apitype.StreamLimit + 1) // the payload and the channel byte
		return &apitype.Line{Conn: conn, Silence: apitype.Silence}, nil
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case resp != nil && resp.StatusCode != http.StatusSwitchingProtocols:
		return nil, c.decodeError(resp)
	}
	return nil, c.transportError(err, true /* idempotent */)
}

// connectionError returns the error for a connection that ended prematurely.
func (c *Client) connectionError(err error) error {
	return &Error{
		Code:   CodeUnreachable,
		Title:  "connection broken",
		Detail: "the connection to gpupool at " + c.Server() + " broke",
		cause:  err,
	}
}

// send writes one message. As in Kubernetes, its first byte (kind) selects the channel, such as standard input.
func send(ctx context.Context, conn *apitype.Line, kind byte, b []byte) error {
	return conn.Write(ctx, websocket.MessageBinary, append([]byte{kind}, b...))
}

func sendSize(ctx context.Context, conn *apitype.Line, s apitype.Size) error {
	b, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return send(ctx, conn, apitype.StreamResize, b)
}

// Signal sends "TERM", "INT", "HUP", "USR1" or "USR2" to the processes of a running task. They may
// handle or ignore it; to stop a task, use [Client.Cancel].
func (c *Client) Signal(ctx context.Context, id uint64, name string) error {
	return c.do(ctx, post(taskPath(id)+"/signal", apitype.Signal{Signal: name}), nil)
}

// Forward relays conn to a TCP port on which a member of a task listens, until both directions have
// ended. It does not reconnect.
func (c *Client) Forward(ctx context.Context, id uint64, member, port int, conn net.Conn) error {
	s, err := c.dialWebSocket(ctx, taskPath(id)+"/forward", values("port", strconv.Itoa(port), "member", strconv.Itoa(member)))
	if err != nil {
		return err
	}
	defer s.CloseNow() //nolint:errcheck // It is usually closed already.
	ctx, end := context.WithCancel(ctx)
	defer end()
	go s.Live(ctx) // Send keepalives.
	return apitype.Splice(ctx, s, conn)
}

// Streams are the local ends of a remote program's standard streams. A nil In provides no input, and a
// nil Out or Err discards that output.
type Streams struct {
	In       io.Reader
	Out, Err io.Writer
	Resized  <-chan apitype.Size // changes to the size of the local terminal
}

// Exec runs a command in the environment of a task's member, and returns its exit status. A nonzero
// exit code is not an error. If the command cannot be started, Exec returns an error together with the
// exit code that a shell would give. It does not reconnect.
func (c *Client) Exec(ctx context.Context, id uint64, member int, x apitype.Exec, s Streams) (apitype.Exit, error) {
	var exit apitype.Exit
	conn, err := c.dialWebSocket(ctx, taskPath(id)+"/exec", values("member", strconv.Itoa(member)))
	if err != nil {
		return exit, err
	}
	defer conn.CloseNow() //nolint:errcheck // It is usually closed already.
	ctx, end := context.WithCancel(ctx)
	defer end()
	go conn.Live(ctx) // Send keepalives.

	// Send the command, and then relay its streams until it ends.
	b, err := json.Marshal(x)
	if err == nil {
		err = conn.Write(ctx, websocket.MessageText, b)
	}
	if err != nil {
		return exit, err
	}
	go sendInput(ctx, conn, s)
	for {
		kind, b, err := receive(ctx, conn)
		if err != nil {
			return exit, c.connectionError(err)
		}
		if kind != apitype.StreamNote {
			s.write(kind, b)
			continue
		}

		// A note is a control message. Exec gets one, at the end: the exit status, and any error in starting the
		// command.
		var n apitype.Note
		if err := json.Unmarshal(b, &n); err != nil {
			return exit, err
		}
		if n.Exit != nil {
			exit = *n.Exit
		}
		if n.Why != "" { // The command could not be started.
			return exit, errors.New(n.Why)
		}
		return exit, nil
	}
}

// write writes output to its stream. It ignores write errors, which are not the remote program's fault.
func (s Streams) write(kind byte, b []byte) {
	to := s.Out
	if kind == apitype.StreamErr {
		to = s.Err
	}
	if to != nil {
		to.Write(b) //nolint:errcheck // as above
	}
}

// receive reads one message, and splits it into its channel byte and its payload.
func receive(ctx context.Context, conn *apitype.Line) (kind byte, b []byte, err error) {
	b, err = conn.Read(ctx)
	if err == nil && len(b) == 0 {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return 0, nil, err
	}
	return b[0], b[1:], nil
}

// sendInput sends input and terminal sizes until the connection ends.
func sendInput(ctx context.Context, conn *apitype.Line, s Streams) {
	go func() {
		for {
			select {
			case <-ctx.Done():
				return
			case size := <-s.Resized:
				sendSize(ctx, conn, size) //nolint:errcheck // The reader notices a broken connection.
			}
		}
	}()
	buf := make([]byte, apitype.StreamLimit/2)
	for s.In != nil {
		n, err := s.In.Read(buf)
		if n > 0 && send(ctx, conn, apitype.StreamIn, buf[:n]) != nil {
			return
		}
		if err != nil {
			break
		}
	}
	send(ctx, conn, apitype.StreamClose, []byte{apitype.StreamIn}) //nolint:errcheck // as above
}
