package podio

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync/atomic"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// input is the standard input of a pod's program. It belongs to the pod's recorder and outlives
// clients, because the runtime closes a container's input when the first attach stream ends.
//
// The recorder is the goroutine that stores the pod's output. An event is a one-time signal: fire closes its channel c.
type input struct {
	chunks        chan []byte
	sizes         chan work.Terminal
	eof           event // a client has ended the input
	broken        event // input can no longer reach the container
	bytesAccepted atomic.Int64
}

func newInput() *input {
	return &input{chunks: make(chan []byte), sizes: make(chan work.Terminal, 16), eof: newEvent(), broken: newEvent()}
}

// forward copies input to one attach stream, and closes that at the end of the input.
func (in *input) forward(ctx context.Context, to io.WriteCloser) {
	for {
		select {
		case b := <-in.chunks:
			if _, err := to.Write(b); err != nil {
				return
			}
		case <-in.eof.c:
			to.Close() //nolint:errcheck // a pipe
			return
		case <-ctx.Done():
			return
		}
	}
}

// Write implements runner.Input.
func (in *input) Write(b []byte) (int, error) {
	select {
	case in.chunks <- bytes.Clone(b):
	case <-in.eof.c:
		return 0, io.ErrClosedPipe
	case <-in.broken.c:
		return 0, runner.ErrNotRunning
	}
	in.bytesAccepted.Add(int64(len(b)))
	return len(b), nil
}

// BytesWritten implements runner.Input.
func (in *input) BytesWritten() (int64, bool) {
	closed := in.eof.fired() || in.broken.fired() // It is read first, so that the count is then final.
	return in.bytesAccepted.Load(), closed
}

// End implements runner.Input.
func (in *input) End(context.Context) error {
	in.eof.fire()
	return nil
}

// Close implements runner.Input. It leaves the container's stdin open for the next client.
func (in *input) Close() error { return nil }

// Input returns the standard input of a member, once it has started.
func (rs *Recorders) Input(ctx context.Context, id runner.ID) (runner.Input, error) {
	r, err := rs.recorderWithInput(id)
	if err != nil {
		return nil, err
	}
	select {
	case <-r.commandStarted.c:
		return r.input, nil
	case <-r.recordingDone.c:
		return nil, runner.ErrNotRunning
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Resize tells a member's terminal its size.
func (rs *Recorders) Resize(id runner.ID, size work.Terminal) error {
	r, err := rs.recorderWithInput(id)
	if err == nil {
		sizeQueue{updates: r.input.sizes}.push(size)
	}
	return err
}

func (rs *Recorders) recorderWithInput(id runner.ID) (*recorder, error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := rs.active[id]
	hasEnded := r == nil || r.containerEnded.fired()
	switch {
	case hasEnded && rs.archive != nil && rs.archive.InputWasCut(id):
		return nil, runner.ErrInputCut
	case hasEnded:
		return nil, runner.ErrNotRunning
	case !podinfo.TaskContainer(r.pod.Load()).Stdin:
		return nil, errors.New("it has no input")
	}
	return r, nil
}

// StreamsOf returns the stdin and terminal settings of a task's member. In a gang, only member 0 has them.
func StreamsOf(s runner.Spec) work.Streams {
	if s.ID.Member > 0 {
		return work.Streams{}
	}
	return s.Streams
}

// handshake is a writer that consumes the replies of the pod's startup script (package wrapper), and forwards the
// output that follows wrapper.LineStarting.
type handshake struct {
	to       io.Writer
	attached event
	started  event
	pending  []byte
}

func newHandshake(to io.Writer) *handshake {
	return &handshake{to: to, attached: newEvent(), started: newEvent()}
}

// Write implements io.Writer.
func (h *handshake) Write(b []byte) (int, error) {
	if h.started.fired() {
		return h.to.Write(b)
	}
	h.pending = append(h.pending, b...)
	for !h.started.fired() {
		line, rest, complete := bytes.Cut(h.pending, []byte("\n"))
		if !complete {
			return len(b), nil
		}
		h.pending = rest
		switch string(bytes.TrimSuffix(line, []byte("\r"))) { // other lines are a terminal's echo
		case wrapper.LineAttached:
			h.attached.fire()
		case wrapper.LineStarting:
			h.started.fire()
		}
	}
	if len(h.pending) > 0 {
		if _, err := h.to.Write(h.pending); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}
