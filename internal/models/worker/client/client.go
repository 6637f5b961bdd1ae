// Package client is the server's connection to a model worker: it sends the desired state, follows the reports,
// and dials the engines. It reconnects until it is closed, and costs three goroutines for each worker.
package client

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/cenkalti/backoff/v5"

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
// go to the worker's standard input, and reports are read from its standard output.
type Conn struct {
	HTTP *http.Transport // to its engines

	liveness
	programs Programs
	id       runner.ID
	term     string // see protocol.DesiredState
	log      *slog.Logger
	onReport func(protocol.Report)
	onUsage  func(protocol.Usage)
	stop     context.CancelFunc
	pending  chan protocol.DesiredState // holds the newest desired state until it is transmitted
	newest   []byte                     // the desired state that was transmitted last
	dials    chan struct{}              // has an element for each dial in progress
	failures sync.Map                   // the last dialFailure, by port
}

type dialFailure struct {
	at  time.Time
	err error
}

// Connect follows a worker until ctx ends or the connection is closed. It calls onReport with each report, beginning
// with the latest, and onUsage with each new Usage.
func Connect(ctx context.Context, p Programs, id runner.ID, log *slog.Logger, onReport func(protocol.Report), onUsage func(protocol.Usage)) *Conn {
	c := &Conn{programs: p, id: id, term: rand.Text(), log: log, onReport: onReport, onUsage: onUsage}
	c.pending, c.dials = make(chan protocol.DesiredState, 1), make(chan struct{}, maxDials)
	c.HTTP = &http.Transport{
		MaxIdleConnsPerHost: 256, IdleConnTimeout: time.Minute, DisableCompression: true, DialContext: c.dial,
		MaxResponseHeaderBytes: 64 << 10, // The default would let an engine take 10 MiB for each request.
	}
	ctx, c.stop = context.WithCancel(ctx)
	c.closed = ctx.Done()
	c.aborted, c.abort = context.WithCancelCause(context.WithoutCancel(ctx))
	go c.retry(ctx, func() error { return c.session(ctx) })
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

// Close closes the connection. The worker keeps running, and so do the requests that its engines have.
func (c *Conn) Close() {
	c.stop()
	c.HTTP.CloseIdleConnections()
}

// maxDials bounds the dials in progress, because the first to each engine searches for its socket.
const maxDials = 4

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
	began := time.Now()
	c.dials <- struct{}{}
	defer func() { <-c.dials }()
	// When an engine dies, all its requests dial at once. Those that waited share a failure, which took a search.
	if last, ok := c.failures.Load(port); ok && last.(dialFailure).at.After(began) {
		return nil, last.(dialFailure).err
	}
	conn, err := c.dialWatched(ctx, port)
	if err != nil && ctx.Err() == nil {
		c.failures.Store(port, dialFailure{time.Now(), err})
	}
	return conn, err
}

// reconnectPause is the wait before a failed connection to a worker is tried again.
const reconnectPause = time.Second

// retry calls f until ctx ends.
func (c *Conn) retry(ctx context.Context, f func() error) {
	_, _ = backoff.Retry(ctx, func() (struct{}, error) { return struct{}{}, cmp.Or(f(), io.EOF) }, // The worker may hang up.
		backoff.WithBackOff(backoff.NewConstantBackOff(reconnectPause)), backoff.WithMaxElapsedTime(0),
		backoff.WithNotify(func(err error, _ time.Duration) {
			c.log.Debug("the connection to a worker failed", "task", c.id.Task, "err", err)
		}))
}

// session exchanges messages until the connection fails. The worker's channel needs neither a disk nor the Kubernetes
// API. If only the worker's input can be reached, as for a pod behind a firewall, its reports are read from its log.
func (c *Conn) session(ctx context.Context) error {
	in, err := c.programs.Input(ctx, c.id)
	if err != nil {
		return err
	}
	defer in.Close()
	var reader sync.WaitGroup
	defer reader.Wait() // Reports of two sessions must not overtake each other.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	channel, err := c.programs.Dial(ctx, c.id, runner.ChannelPort)
	if err != nil {
		from := int64(-1)
		reader.Go(func() { c.retry(ctx, func() error { return c.readLog(ctx, &from) }) })
		return c.transmit(ctx, in)
	}
	defer channel.Close()
	defer context.AfterFunc(ctx, func() { _ = channel.Close() })() // A write to a dead node blocks.
	reader.Go(func() {
		defer cancel()
		lines := bufio.NewScanner(channel)
		greeted := false // An earlier report would not count the requests of the last leader.
		for lines.Buffer(nil, 64<<20); lines.Scan(); {
			if !greeted {
				r, ok := protocol.ParseReport(lines.Bytes())
				greeted = ok && (r.Term == "" || r.Term == c.term)
			}
			if greeted {
				c.receive(lines.Bytes(), false /* stderr */)
			}
		}
	})
	_, _ = io.WriteString(channel, "\n") // It ends any half-written line. If it fails, so does the next write.
	if err := json.NewEncoder(channel).Encode(protocol.DesiredState{Term: c.term}); err != nil {
		return err
	}
	return c.transmit(ctx, channel)
}

func (c *Conn) receive(line []byte, stderr bool) {
	if r, ok := protocol.ParseReport(line); ok && !stderr {
		c.onReport(r)
	} else if u, ok := protocol.ParseUsage(line); ok && !stderr {
		c.onUsage(u)
	}
}

// tailBytes is how much of an existing worker's output is searched for its latest report. It reports
// again on each new connection, so nothing is lost if that report is further back.
const tailBytes = 1 << 20

// readLog follows reports from an offset in the output, or from the latest one if the offset is negative. It advances
// *from, so that the next call continues where this one stopped.
func (c *Conn) readLog(ctx context.Context, from *int64) (err error) {
	if *from < 0 {
		var last *protocol.Report
		end, err := ScanLines(ctx, c.programs, c.id, runner.LogOptions{TailBytes: tailBytes}, func(line []byte, stderr bool) {
			if r, ok := protocol.ParseReport(line); ok && !stderr {
				last = &r
			}
		})
		if !errors.Is(err, io.EOF) {
			return err
		}
		*from = end
		if last != nil {
			c.onReport(*last)
		}
	}
	*from, err = ScanLines(ctx, c.programs, c.id, runner.LogOptions{Follow: true, From: *from}, c.receive)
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
func (c *Conn) transmit(ctx context.Context, to io.Writer) (err error) {
	prefix := "\n" // An empty line asks for a report.
	for err == nil {
		if _, err = to.Write(append([]byte(prefix), c.newest...)); err != nil {
			break
		}
		select {
		case <-ctx.Done():
			return nil
		case w := <-c.pending:
			c.newest, err = json.Marshal(w)
			c.newest, prefix = append(c.newest, '\n'), ""
		case <-time.After(keepAlive): // A pod's input can lose a line without an error.
			prefix = "\n"
		}
	}
	return err
}
