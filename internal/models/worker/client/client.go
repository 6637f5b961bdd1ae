// Package client is the server's connection to a model worker: it sends the desired state, follows the reports,
// and dials the engines. It reconnects until it is closed, and costs two goroutines for each worker.
package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// Programs gives access to a running worker process: its output, its input and its ports.
type Programs interface {
	Logs(ctx context.Context, id runner.ID, o runner.LogOptions) (runner.Log, error)
	Input(ctx context.Context, id runner.ID) (runner.Input, error)
	Dial(ctx context.Context, id runner.ID, port int) (net.Conn, error)
}

// Conn is the connection to one worker, a task that runs inference engines. The protocol is JSON lines: desired states
// go to the worker's standard input, and reports are read from its standard output, through the task's log.
type Conn struct {
	HTTP *http.Transport // to its engines

	programs Programs
	id       runner.ID
	log      *slog.Logger
	onUsage  func(protocol.Usage)
	stop     context.CancelFunc
	pending  chan protocol.DesiredState // holds the newest desired state until it is transmitted
}

// Connect follows a worker until ctx ends or the connection is closed. It calls onReport with each report, beginning
// with the latest, and onUsage with each new Usage.
func Connect(ctx context.Context, p Programs, id runner.ID, log *slog.Logger, onReport func(protocol.Report), onUsage func(protocol.Usage)) *Conn {
	c := &Conn{programs: p, id: id, log: log, onUsage: onUsage, pending: make(chan protocol.DesiredState, 1)}
	c.HTTP = &http.Transport{MaxIdleConnsPerHost: 256, IdleConnTimeout: time.Minute, DisableCompression: true, DialContext: c.dial}
	ctx, c.stop = context.WithCancel(ctx)
	go c.receive(ctx, onReport)
	go c.transmit(ctx)
	return c
}

// Send queues the desired state without waiting. Calls must not overlap.
func (c *Conn) Send(w protocol.DesiredState) {
	select {
	case <-c.pending: // It is superseded.
	default:
	}
	c.pending <- w
}

// Close closes the connection. The worker keeps running.
func (c *Conn) Close() {
	c.stop()
	c.HTTP.CloseIdleConnections()
}

// dial reaches an engine, which listens in the network of its worker.
func (c *Conn) dial(ctx context.Context, _, address string) (net.Conn, error) {
	_, text, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	port, err := strconv.Atoi(text)
	if err != nil {
		return nil, err
	}
	return c.programs.Dial(ctx, c.id, port)
}

// reconnectPause is the wait before a failed connection to a worker is tried again.
const reconnectPause = time.Second

func (c *Conn) receive(ctx context.Context, handle func(protocol.Report)) {
	from := int64(-1) // A negative offset begins at the latest report.
	for ctx.Err() == nil {
		err := c.read(ctx, &from, handle)
		if ctx.Err() == nil && err != nil && !errors.Is(err, io.EOF) {
			c.log.Debug("cannot read a worker's reports", "task", c.id.Task, "err", err)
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

// read follows reports from an offset in the output, or from the latest one if the offset is negative. It advances
// *from, so that the next call continues where this one stopped.
func (c *Conn) read(ctx context.Context, from *int64, handle func(protocol.Report)) (err error) {
	scanReports := func(o runner.LogOptions, handle func(protocol.Report)) (int64, error) {
		return ScanLines(ctx, c.programs, c.id, o, func(line []byte, stderr bool) {
			if r, ok := protocol.ParseReport(line); ok && !stderr {
				handle(r)
			} else if u, ok := protocol.ParseUsage(line); ok && !stderr && o.Follow {
				c.onUsage(u)
			}
		})
	}
	if *from < 0 {
		var last *protocol.Report
		end, err := scanReports(runner.LogOptions{TailBytes: tailBytes}, func(r protocol.Report) { last = &r })
		if !errors.Is(err, io.EOF) {
			return err
		}
		*from = end
		if last != nil {
			handle(*last)
		}
	}
	*from, err = scanReports(runner.LogOptions{Follow: true, From: *from}, handle)
	return err
}

// ScanLines passes on each line of a worker's output: reports, and on standard error the engines' logs. A line is
// valid only during the call. It returns the offset from which to go on, which is never within a report, and
// io.EOF or the error that stopped it.
func ScanLines(ctx context.Context, p Programs, id runner.ID, o runner.LogOptions, handle func(line []byte, stderr bool)) (next int64, _ error) {
	next = o.From
	output, err := p.Logs(ctx, id, o)
	if err != nil {
		return next, err
	}
	defer output.Close()
	partial := map[bool][]byte{} // incomplete lines; the key is true for stderr
	for buffer := make([]byte, 64<<10); ; {
		n, err := output.Read(buffer)
		if err != nil {
			return next, err
		}
		at, stderr := output.LastReadPosition()
		text := slices.Concat(partial[stderr], buffer[:n])
		end := bytes.LastIndexByte(text, '\n') + 1
		for line := range bytes.Lines(text[:end]) {
			handle(line, stderr)
		}
		partial[stderr] = text[end:]
		if len(partial[false]) == 0 { // Standard output is at the end of a line.
			next = at + int64(n)
		}
	}
}

// keepAlive is the interval at which the desired state is resent. A worker exits after a long time without a connected
// server.
const keepAlive = time.Minute

// transmit sends the newest desired state, and repeats it on each new connection, because the old one
// may have lost it.
func (c *Conn) transmit(ctx context.Context) {
	var in runner.Input
	var newest, line []byte // the newest desired state, and what to write next
	for ctx.Err() == nil {
		var err error
		if in == nil {
			in, err = c.programs.Input(ctx, c.id)
			line = slices.Concat([]byte("\n"), newest) // The newline ends any half-written line.
		}
		if err == nil {
			_, err = in.Write(line)
		}
		wait := keepAlive
		if err != nil {
			c.log.Debug("cannot write to a worker", "task", c.id.Task, "err", err)
			wait = reconnectPause
			if in != nil {
				in.Close() //nolint:errcheck // it failed already
				in = nil
			}
		}
		// Unless a newer state arrives, repeat this one, because a pod's input can lose a line without an error.
		line = slices.Concat([]byte("\n"), newest)
		select {
		case <-ctx.Done():
		case w := <-c.pending:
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
