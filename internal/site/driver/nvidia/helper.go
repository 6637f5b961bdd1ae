package nvidia

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// nvmlClient is the driver's access to NVML. helper implements it, and tests substitute a simulation.
type nvmlClient interface {
	// call performs one operation. It returns a *protocol.Error if NVML rejected it, and a *noResponseError if the
	// outcome is unknown.
	call(ctx context.Context, r protocol.Request) (protocol.Response, error)
	close()
}

// noResponseError means that the helper died or hung during a call.
type noResponseError struct {
	op     string
	gpu    string
	hung   bool // this call timed out, as opposed to a concurrent one
	reason string
}

func (e *noResponseError) Error() string {
	return fmt.Sprintf("the NVML helper did not answer %s for GPU %s: %s", e.op, e.gpu, e.reason)
}

// helper manages the NVML helper process. It is started on demand, killed when a call hangs, and restarted with
// exponential backoff.
type helper struct {
	opts   Options
	starts atomic.Int64

	mu        sync.Mutex
	current   *session
	nextStart time.Time
	backoff   time.Duration
	closed    bool
}

const (
	minRestartBackoff = 20 * time.Millisecond
	maxRestartBackoff = 5 * time.Second
)

// call implements nvmlClient. A read-only call is retried once if the helper died, unless this call hung it.
func (h *helper) call(ctx context.Context, r protocol.Request) (protocol.Response, error) {
	// The scheduler plans no such call, but a plan from before the setting may be resumed.
	if h.opts.KeepMIG && protocol.Mutates(r.Op) {
		return protocol.Response{}, driver.ErrMode.Errorf("MIG stays as it is on GPU %s, because %s", r.GPU, whyKept)
	}
	for retried := false; ; retried = true {
		s, err := h.session(ctx)
		if err != nil {
			return protocol.Response{}, err
		}
		resp, err := s.call(ctx, r, h.timeoutFor(r.Op))
		noResponse, unanswered := errors.AsType[*noResponseError](err)
		switch {
		case err == nil && resp.Err != nil:
			return protocol.Response{}, resp.Err
		case err == nil:
			h.resetBackoff()
			return resp, nil
		case !unanswered || noResponse.hung || protocol.Mutates(r.Op) || retried:
			return protocol.Response{}, err
		}
		// The helper died during a read-only call, so try again with a new one.
	}
}

// timeoutFor returns the timeout of an operation. A change of MIG mode may reset the GPU, and takes longest.
func (h *helper) timeoutFor(op string) time.Duration {
	switch op {
	case protocol.OpSetMIG:
		return 6 * h.opts.Timeout
	case protocol.OpCreateGI, protocol.OpCreateCI, protocol.OpDestroyCI, protocol.OpDestroyGI:
		return 3 * h.opts.Timeout
	}
	return h.opts.Timeout
}

func (h *helper) resetBackoff() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.backoff = 0
}

// session returns the running helper process, starting one if necessary.
func (h *helper) session(ctx context.Context) (*session, error) {
	for {
		h.mu.Lock()
		if h.closed {
			h.mu.Unlock()
			return nil, errors.New("the NVIDIA driver is closed")
		}
		if s := h.current; s != nil && !isClosed(s.done) {
			h.mu.Unlock()
			return s, nil
		}
		old := h.current
		pause := time.Until(h.nextStart)
		if pause <= 0 && (old == nil || old.reaped()) {
			s, err := h.start()
			h.mu.Unlock()
			return s, err
		}
		h.mu.Unlock()
		if err := h.awaitRestart(ctx, old, pause); err != nil {
			return nil, err
		}
	}
}

// awaitRestart waits for the backoff or for the previous process to exit. A process that is stuck in the kernel is not
// replaced, because its call may still take effect.
func (h *helper) awaitRestart(ctx context.Context, old *session, backoff time.Duration) error {
	giveUp := time.After(max(backoff, h.opts.Timeout))
	// Only one of these two channels is replaced below. The other never becomes ready.
	exited := make(<-chan struct{})
	backoffElapsed := make(<-chan time.Time)
	if old != nil && !old.reaped() {
		exited = old.exited
	} else {
		backoffElapsed = time.After(backoff)
	}
	select {
	case <-backoffElapsed:
	case <-exited:
	case <-giveUp:
		return &noResponseError{
			op:     "a call",
			reason: "the previous helper was killed but is stuck in the NVIDIA kernel driver; if that persists, reboot the machine",
		}
	case <-ctx.Done():
		return ctx.Err()
	}
	return nil
}

// start starts a helper process. h.mu is held.
func (h *helper) start() (*session, error) {
	if h.current != nil {
		h.opts.Log.Warn("restarting the NVML helper", "why", h.current.endReason(), "restarts", h.starts.Load())
	}
	h.backoff = min(max(2*h.backoff, minRestartBackoff), maxRestartBackoff)
	h.nextStart = time.Now().Add(h.backoff)
	s, err := startSession(h.opts)
	if err != nil {
		return nil, err
	}
	h.starts.Add(1)
	h.current = s
	return s, nil
}

func (h *helper) close() {
	h.mu.Lock()
	s := h.current
	h.closed = true
	h.mu.Unlock()
	if s != nil {
		s.kill("the driver was closed")
		select {
		case <-s.exited:
		case <-time.After(h.opts.Timeout):
		}
	}
}

// session is one helper process and its pending calls.
type session struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	output *proc.Tail
	done   chan struct{} // closed when no more responses will arrive
	exited chan struct{} // closed when the process has been reaped

	writeMu sync.Mutex

	mu      sync.Mutex
	lastID  uint64
	pending map[uint64]chan protocol.Response // by request ID; nil once done is closed
	reason  string
}

// startSession starts a helper process, which serves requests from its standard input until that is closed.
// Responses use a separate pipe, because NVML may write to standard output.
func startSession(o Options) (*session, error) {
	responses, out, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("cannot start the NVML helper: %w", err)
	}
	defer out.Close()
	s := &session{
		done:    make(chan struct{}),
		exited:  make(chan struct{}),
		pending: map[uint64]chan protocol.Response{},
		output:  &proc.Tail{},
	}
	s.cmd = exec.Command(o.Helper[0], o.Helper[1:]...) //nolint:noctx // It outlives the call that starts it.
	s.cmd.Env = append(os.Environ(), o.Env...)
	s.cmd.ExtraFiles = []*os.File{out}
	s.cmd.Stdout = s.output
	s.cmd.Stderr = s.output
	s.cmd.WaitDelay = time.Second
	// A separate process group shields the helper from terminal signals. It exits when its standard input closes.
	// Pdeathsig is unsuitable: it fires when the parent thread exits, which may be long before the server does.
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	s.stdin, err = s.cmd.StdinPipe()
	if err == nil {
		err = s.cmd.Start()
	}
	if err != nil {
		_ = responses.Close()
		return nil, fmt.Errorf("cannot start the NVML helper %s: %w", o.Helper[0], err)
	}
	go s.readResponses(responses)
	return s, nil
}

// readResponses delivers responses to their callers until the helper exits, and then reaps it.
func (s *session) readResponses(responses *os.File) {
	defer responses.Close()
	var err error
	for {
		var r protocol.Response
		if err = protocol.ReadFrame(responses, &r); err != nil {
			break
		}
		s.mu.Lock()
		caller := s.pending[r.ID]
		delete(s.pending, r.ID)
		s.mu.Unlock()
		if caller != nil {
			caller <- r
		}
	}
	if !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrClosed) {
		s.kill(err.Error())
	}
	_ = s.stdin.Close()
	reason := "it exited"
	if err = s.cmd.Wait(); err != nil {
		reason += " with " + err.Error()
	}
	if output := s.output.String(); output != "" {
		reason += ": " + output
	}
	s.finish(reason)
	close(s.exited)
}

func (s *session) reaped() bool { return isClosed(s.exited) }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (s *session) endReason() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reason
}

// finish fails all pending and future calls. Only the first reason is kept.
func (s *session) finish(reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending != nil {
		s.reason, s.pending = reason, nil
		close(s.done)
	}
}

func (s *session) kill(reason string) {
	s.finish(reason)
	_ = s.cmd.Process.Kill() // It may have exited already.
}

// call sends a request and waits for the response. It kills the helper on timeout.
func (s *session) call(ctx context.Context, r protocol.Request, timeout time.Duration) (protocol.Response, error) {
	response := make(chan protocol.Response, 1)
	s.mu.Lock()
	if s.pending == nil {
		s.mu.Unlock()
		return protocol.Response{}, &noResponseError{op: r.Op, gpu: r.GPU, reason: s.endReason()}
	}
	s.lastID++
	r.ID = s.lastID
	s.pending[r.ID] = response
	s.mu.Unlock()
	s.writeMu.Lock()
	err := protocol.WriteFrame(s.stdin, r)
	s.writeMu.Unlock()
	if err != nil {
		_ = s.cmd.Process.Kill() // readResponses reports the cause.
	}
	select {
	case resp := <-response:
		return resp, nil
	case <-time.After(timeout):
		reason := fmt.Sprintf("the call did not return within %s", timeout)
		s.kill(fmt.Sprintf("%s: %s of GPU %s", reason, r.Op, r.GPU))
		return protocol.Response{}, &noResponseError{op: r.Op, gpu: r.GPU, hung: true, reason: reason}
	case <-s.done:
		select { // Prefer a response that arrived just before the exit.
		case resp := <-response:
			return resp, nil
		default:
			return protocol.Response{}, &noResponseError{op: r.Op, gpu: r.GPU, reason: s.endReason()}
		}
	case <-ctx.Done():
		return protocol.Response{}, ctx.Err()
	}
}
