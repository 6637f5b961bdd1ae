package api

import (
	"bytes"
	"context"
	"io"
	"slices"

	"github.com/charmbracelet/x/ansi"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// maxReplay limits the scrollback that a client gets when it attaches to a terminal.
const maxReplay = 1 << 20 // bytes

// replay sends a terminal's recent output, followed by the offset of the live output. Terminal queries are
// removed, because the client's terminal would answer them again, as input to the program.
func (a *attachment) replay(ctx context.Context, epoch uint32) error {
	id := runner.ID{Task: uint64(a.ID), Epoch: epoch, Member: a.Member}
	l, err := a.s.Logs.Logs(ctx, id, runner.LogOptions{TailBytes: min(a.tailBytes, maxReplay)})
	if err != nil {
		return nil // There is no output yet.
	}
	defer l.Close()
	var history []byte
	begin := int64(-1) // the offset of history in the log; -1 until there is output
	buf := make([]byte, 32<<10)
	for len(history) < 2*maxReplay { // The program may write faster than this reads.
		n, err := l.Read(buf)
		if at, _ := l.LastReadPosition(); n > 0 && begin < 0 {
			begin = at
		}
		history = append(history, buf[:n]...)
		if err == io.EOF { //nolint:errorlint // Read returns io.EOF unwrapped.
			break
		}
		if err != nil {
			return err
		}
	}
	if begin < 0 {
		return nil
	}
	// Make the live stream continue where the history ends, without sending the tail again.
	a.resumeAt = apitype.Place{Epoch: epoch, At: begin + int64(len(history))}
	a.tailBytes = 0
	if begin > 0 { // The output may start inside an escape sequence, so drop its first line.
		history = history[bytes.IndexByte(history, '\n')+1:]
	}
	for chunk := range slices.Chunk(withoutQueries(history), apitype.StreamLimit/2) {
		if err := a.conn.send(apitype.StreamOut, chunk); err != nil {
			return err
		}
	}
	return a.conn.sendControl(apitype.Note{From: &a.resumeAt})
}

// withoutQueries removes the escape sequences that make a terminal respond.
func withoutQueries(b []byte) (out []byte) {
	p := ansi.NewParser()
	for state := byte(0); len(b) > 0; {
		seq, _, n, next := ansi.DecodeSequence(b, state, p)
		if n == 0 {
			break
		}
		if !isQuery(seq, p) {
			out = append(out, seq...)
		}
		b, state = b[n:], next
	}
	return out
}

func isQuery(seq []byte, p *ansi.Parser) bool {
	cmd := ansi.Cmd(p.Command())
	switch {
	case ansi.HasCsiPrefix(seq):
		first, _ := p.Param(0, 0)
		switch cmd.Final() {
		case 'c', 'n', 'x': // device attributes, cursor position, terminal parameters
			return true
		case 'p':
			return cmd.Intermediate() == '$' // mode
		case 'q':
			return cmd.Prefix() == '>' // version
		case 'u':
			return cmd.Prefix() == '?' // keyboard protocol
		case 't':
			return first >= 11 && first <= 21 // window reports
		}
		return false
	case ansi.HasOscPrefix(seq):
		return bytes.Contains(seq, []byte(";?")) // colour
	}
	return ansi.HasDcsPrefix(seq) || ansi.HasApcPrefix(seq) || bytes.Equal(seq, []byte{ansi.ENQ})
}
