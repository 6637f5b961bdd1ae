package endpoint

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// dial reaches an engine, which listens in the network of its worker.
func (l *link) dial(ctx context.Context, _, address string) (net.Conn, error) {
	_, text, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	port, err := strconv.Atoi(text)
	if err != nil {
		return nil, err
	}
	return l.e.Programs.Dial(ctx, l.id, port)
}

// reconnectPause is the wait before a failed connection to a worker is tried again.
const reconnectPause = time.Second

// receive passes a worker's reports to the loop, beginning with its latest.
func (l *link) receive(ctx context.Context) {
	from := int64(-1)
	for ctx.Err() == nil {
		err := l.read(ctx, &from)
		if ctx.Err() == nil && err != nil && !errors.Is(err, io.EOF) {
			l.e.Log.Debug("cannot read a worker's reports", "task", l.id.Task, "err", err)
		}
		select {
		case <-ctx.Done():
		case <-time.After(reconnectPause):
		}
	}
}

// tailBytes is how much of an existing worker's output is searched for its latest report. It reports
// again on each new connection, so nothing is lost if that report is further back.
const tailBytes = 1 << 20

// read follows reports from an offset in the output, or from the latest one if the offset is negative.
func (l *link) read(ctx context.Context, from *int64) error {
	if *from < 0 {
		*from = 0
		var last *protocol.Report
		err := l.reports(ctx, runner.LogOptions{Last: tailBytes}, from, func(r protocol.Report) { last = &r })
		if err != nil && !errors.Is(err, io.EOF) {
			*from = -1
			return err
		}
		if last != nil {
			l.e.do(func() { l.applyReport(*last) })
		}
	}
	return l.reports(ctx, runner.LogOptions{Follow: true, From: *from}, from, func(r protocol.Report) { l.e.do(func() { l.applyReport(r) }) })
}

// reports reads the output to its end, and advances from past each complete line.
func (l *link) reports(ctx context.Context, o runner.LogOptions, from *int64, handle func(protocol.Report)) error {
	output, err := l.e.Programs.Logs(ctx, l.id, o)
	if err != nil {
		return err
	}
	defer output.Close()
	var rest []byte
	buffer := make([]byte, 64<<10)
	for {
		n, err := output.Read(buffer)
		if err != nil {
			return err
		}
		at, stderr := output.Last()
		if stderr { // the engines' logs
			if len(rest) == 0 {
				*from = at + int64(n)
			}
			continue
		}
		rest = append(rest, buffer[:n]...)
		for {
			line, more, whole := bytes.Cut(rest, []byte("\n"))
			if !whole {
				break
			}
			var r protocol.Report
			if bytes.HasPrefix(line, []byte(`{"revision":`)) && json.Unmarshal(line, &r) == nil { // Otherwise it is the tail of a line.
				handle(r)
			}
			rest = more
		}
		if len(rest) == 0 {
			*from = at + int64(n)
		}
	}
}

// keepAlive is how often a worker is shown that its endpoint exists. It exits after long without one.
const keepAlive = time.Minute

// transmit sends the newest desired state, and repeats it on each new connection, because the old one
// may have lost it.
func (l *link) transmit(ctx context.Context) {
	var in runner.Input
	var newest, line []byte
	for ctx.Err() == nil {
		var err error
		if in == nil {
			in, err = l.e.Programs.Input(ctx, l.id)
			line = slices.Concat([]byte("\n"), newest) // The newline ends any half-written line.
		}
		if err == nil {
			_, err = in.Write(line)
		}
		wait := keepAlive
		if err != nil {
			l.e.Log.Debug("cannot write to a worker", "task", l.id.Task, "err", err)
			wait = reconnectPause
			if in != nil {
				in.Close() //nolint:errcheck // it failed already
				in = nil
			}
		}
		line = []byte("\n")
		select {
		case <-ctx.Done():
		case w := <-l.wants:
			if b, err := json.Marshal(w); err == nil {
				b = append(b, '\n')
				newest, line = b, b
			}
		case <-time.After(wait):
		}
	}
	if in != nil {
		in.Close() //nolint:errcheck // nothing is left to say
	}
}
