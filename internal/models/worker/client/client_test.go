package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// output is a worker's log, which is read one piece at a time.
type output struct {
	Programs
	pieces []piece
	last   piece
	at     int64
}

type piece struct {
	text   string
	stderr bool
}

func (o *output) Logs(context.Context, runner.ID, runner.LogOptions) (runner.Log, error) {
	return o, nil
}
func (o *output) LastReadPosition() (at int64, stderr bool) { return o.at, o.last.stderr }
func (o *output) Close() error                              { return nil }

func (o *output) Read(b []byte) (int, error) {
	if len(o.pieces) == 0 {
		return 0, io.EOF
	}
	o.at += int64(len(o.last.text))
	o.last, o.pieces = o.pieces[0], o.pieces[1:]
	return copy(b, o.last.text), nil
}

func TestScanLinesNeverResumesWithinAReport(t *testing.T) {
	for _, c := range []struct {
		pieces []piece
		lines  []piece
		next   int64
	}{
		{next: 100},
		{[]piece{{"a", false}, {"x\ny", true}, {"b\n", false}}, []piece{{"x\n", true}, {"ab\n", false}}, 106},
		{[]piece{{"a\n", false}, {"b", false}, {"x\n", true}}, []piece{{"a\n", false}, {"x\n", true}}, 102},
	} {
		var lines []piece
		next, err := ScanLines(t.Context(), &output{pieces: c.pieces, at: 100}, runner.ID{}, runner.LogOptions{From: 100}, func(line []byte, stderr bool) {
			lines = append(lines, piece{string(line), stderr})
		})
		if !errors.Is(err, io.EOF) || next != c.next || !slices.Equal(lines, c.lines) {
			t.Errorf("%v: got %v, the offset %d and %v; want %v and %d", c.pieces, lines, next, err, c.lines, c.next)
		}
	}
}

// channels is a worker that has a channel. Reading its log panics.
type channels struct {
	Programs
	accepted chan net.Conn
}

type unusedInput struct{ runner.Input }

func (unusedInput) Close() error { return nil }

func (channels) Input(context.Context, runner.ID) (runner.Input, error) { return unusedInput{}, nil }

func (c channels) Dial(context.Context, runner.ID, int) (net.Conn, error) {
	server, worker := net.Pipe()
	c.accepted <- worker
	return server, nil
}

func TestChannelNeedsNoLogAndRepeatsTheDesiredState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		worker, reports := channels{accepted: make(chan net.Conn)}, make(chan protocol.Report)
		c := Connect(t.Context(), worker, runner.ID{}, slog.New(slog.DiscardHandler), func(r protocol.Report) { reports <- r }, nil)
		defer c.Close()
		c.Send(protocol.DesiredState{Revision: 7})
		for range 2 {
			conn := <-worker.accepted
			var greeting, want protocol.DesiredState
			lines := json.NewDecoder(conn)
			if err := errors.Join(lines.Decode(&greeting), lines.Decode(&want)); err != nil {
				t.Fatal(err)
			}
			fmt.Fprintf(conn, "the tail of a line\n%s\n{\"revision\":%d,\"term\":%q}\n", `{"revision":1,"term":"earlier"}`, want.Revision, greeting.Term)
			if r := <-reports; r.Revision != 7 {
				t.Errorf("got %+v", r)
			}
			_ = conn.Close()
		}
	})
}

type deadEngine struct{ Programs }

func (deadEngine) Dial(context.Context, runner.ID, int) (net.Conn, error) {
	time.Sleep(time.Second)
	return nil, io.EOF
}

func TestDialsToADeadEngineFailTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, began := &Conn{programs: deadEngine{}, dials: make(chan struct{}, maxDials)}, time.Now()
		c.aborted = t.Context()
		var all sync.WaitGroup
		for range 100 {
			all.Go(func() {
				if _, err := c.dial(t.Context(), "tcp", "127.0.0.1:1"); err == nil || time.Since(began) > time.Second {
					t.Errorf("got %v after %s", err, time.Since(began))
				}
			})
		}
		all.Wait()
	})
}
