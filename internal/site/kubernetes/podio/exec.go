package podio

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/transport/spdy"
	"k8s.io/client-go/util/exec"
)

// sizeQueue passes the size of a terminal to an exec or attach stream.
type sizeQueue struct {
	updates chan work.Terminal
	closed  <-chan struct{} // the stream has ended
}

// Next implements remotecommand.TerminalSizeQueue.
func (s sizeQueue) Next() *remotecommand.TerminalSize {
	select {
	case x := <-s.updates:
		return &remotecommand.TerminalSize{Width: x.Cols, Height: x.Rows}
	case <-s.closed:
		return nil
	}
}

func (s sizeQueue) push(x work.Terminal) {
	select {
	case s.updates <- x:
	default: // The size changes faster than it can be sent.
	}
}

// WrapWithPeerEnv wraps an exec command so that it gets the addresses of the pod's gang as environment variables, which
// the pod's spec lacks.
func (rs *Recorders) WrapWithPeerEnv(id runner.ID, pod *corev1.Pod, command []string) []string {
	if peers, _ := rs.peers(id, wrapper.PeersNeeded(pod)); len(peers) > 0 {
		return append([]string{wrapper.Shell, "-c", wrapper.StartCommands(peers) + `; exec "$@"`, "gpupool"}, command...)
	}
	return command
}

// Exec starts a program in a pod's container.
func Exec(ctx context.Context, a *kubeapi.Client, pod *corev1.Pod, x runner.Exec) (*runner.Session, error) {
	tty := x.Terminal != work.Terminal{}
	executor, err := newExecutor(a, pod, "exec", &corev1.PodExecOptions{
		Container: podinfo.MainContainer(pod).Name,
		Command:   x.Command,
		Stdin:     true,
		Stdout:    true,
		Stderr:    !tty,
		TTY:       tty,
	})
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	in, stdinWriter := io.Pipe()
	out, stdoutWriter := io.Pipe()
	streams := remotecommand.StreamOptions{Stdin: in, Stdout: stdoutWriter, Tty: tty}
	// Without a terminal Resize stays nil, which lets the caller end the input.
	session := &runner.Session{In: stdinWriter, Out: out, Close: cancel}
	pipes := []io.Closer{stdoutWriter, stdinWriter}
	if tty {
		queue := sizeQueue{make(chan work.Terminal, 16), ctx.Done()}
		queue.push(x.Terminal)
		streams.TerminalSizeQueue = queue
		session.Resize = func(t work.Terminal) error {
			queue.push(t)
			return nil
		}
	} else {
		stderr, stderrWriter := io.Pipe()
		session.Err = stderr
		streams.Stderr = stderrWriter
		pipes = append(pipes, stderrWriter)
	}
	ended := make(chan error, 1)
	go func() {
		err := executor.StreamWithContext(ctx, streams)
		cancel()
		for _, pipe := range pipes {
			pipe.Close() //nolint:errcheck // never fails
		}
		ended <- withKubectlHint(err, pod, "exec -it "+pod.Name+" -c "+podinfo.MainContainer(pod).Name+" -- COMMAND")
	}()
	session.Wait = func() (runner.Exit, error) { return exitFromError(<-ended) }
	return session, nil
}

// forbidden reports whether RBAC refused a stream. A refused upgrade has its status only in the text.
func forbidden(err error) bool {
	return apierrors.IsForbidden(err) || err != nil && strings.Contains(err.Error(), " is forbidden: ")
}

// withKubectlHint replaces an RBAC denial with an error that suggests the equivalent kubectl command. The server has no
// permission to enter the pods of other namespaces, but the user may have.
func withKubectlHint(err error, p *corev1.Pod, command string) error {
	if !forbidden(err) {
		return err
	}
	return fmt.Errorf("the server lacks the permission to enter pod %s; use: kubectl -n %s %s", p.Name, p.Namespace, command)
}

// exitFromError converts the result of an exec stream.
func exitFromError(err error) (runner.Exit, error) {
	coded, exited := errors.AsType[exec.CodeExitError](err)
	if err != nil && !exited {
		return runner.Exit{}, err
	}
	return runner.Exit{Code: coded.Code, Ended: time.Now()}, nil
}

// Signal sends a signal to a pod's program. Kubernetes has no call for that, so the container's own kill does it.
func Signal(ctx context.Context, a *kubeapi.Client, pod *corev1.Pod, name string) error {
	signalName := strings.TrimPrefix(name, "SIG")
	command := []string{"kill", "-s", signalName, "1"}
	if pod.Annotations[podinfo.AnnotationSharedHome] != "" {
		// With kubernetes.shared_home, PID 1 is the node's init. The pod has written the program's PID to /tmp/pid.
		command = []string{"sh", "-c", `kill -s "$0" "$(cat /tmp/pid)"`, signalName}
	} else if wrapper.IsWrapped(pod) {
		// The pod runs gpupool's startup script, so it has a shell. Use the builtin, as slim images lack kill.
		// The PID -1 means all processes but the sandbox and this shell.
		command = []string{wrapper.Shell, "-c", `kill -s "$0" -1`, signalName}
	}
	s, err := Exec(ctx, a, pod, runner.Exec{Command: command})
	if err != nil {
		return err
	}
	defer s.Close()
	go io.Copy(io.Discard, s.Out)  //nolint:errcheck // kill prints nothing
	stderr, _ := io.ReadAll(s.Err) // Wait reports a broken stream
	if x, err := s.Wait(); err != nil || x.Code != 0 {
		return errors.Join(fmt.Errorf("the container's kill ended with code %d: %s", x.Code, stderr), err)
	}
	return nil
}

// protocolForward is the subprotocol of port forwarding.
const protocolForward = "portforward.k8s.io"

// PortForward connects to a port of a pod through the API server.
func PortForward(a *kubeapi.Client, pod *corev1.Pod, port int) (net.Conn, error) {
	transport, upgrader, err := spdy.RoundTripperFor(a.Config)
	if err != nil {
		return nil, err
	}
	url := a.PodRequest(http.MethodPost, pod, "portforward").URL()
	conn, _, err := spdy.NewDialer(upgrader, &http.Client{Transport: transport}, http.MethodPost, url).Dial(protocolForward)
	if err != nil {
		return nil, withKubectlHint(err, pod, fmt.Sprintf("port-forward %s %d", pod.Name, port))
	}
	// The protocol requires two streams with the same request ID: one for errors, and one for the data.
	h := http.Header{}
	h.Set(corev1.PortHeader, strconv.Itoa(port))
	h.Set(corev1.PortForwardRequestIDHeader, "0")
	h.Set(corev1.StreamType, corev1.StreamTypeError)
	errorStream, err := conn.CreateStream(h)
	if err == nil {
		errorStream.Close() //nolint:errcheck // the error stream is only read
		h.Set(corev1.StreamType, corev1.StreamTypeData)
		var data io.ReadWriteCloser
		if data, err = conn.CreateStream(h); err == nil {
			return &forwardedConn{ReadWriteCloser: data, conn: conn}, nil
		}
	}
	return nil, errors.Join(err, conn.Close())
}

// forwardedConn is a connection to a port of a pod.
type forwardedConn struct {
	io.ReadWriteCloser
	conn io.Closer
}

// CloseWrite half-closes the connection.
func (f *forwardedConn) CloseWrite() error { return f.ReadWriteCloser.Close() }

// Close implements net.Conn.
func (f *forwardedConn) Close() error { return f.conn.Close() }

// LocalAddr implements net.Conn, as do the methods below. A stream has no addresses or deadlines.
func (f *forwardedConn) LocalAddr() net.Addr              { return &net.TCPAddr{} }
func (f *forwardedConn) RemoteAddr() net.Addr             { return &net.TCPAddr{} } // see LocalAddr
func (f *forwardedConn) SetDeadline(time.Time) error      { return nil }            // see LocalAddr
func (f *forwardedConn) SetReadDeadline(time.Time) error  { return nil }            // see LocalAddr
func (f *forwardedConn) SetWriteDeadline(time.Time) error { return nil }            // see LocalAddr
