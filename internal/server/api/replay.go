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

// maxReplay is how much of a terminal's output is shown again at most.
const maxReplay = 1 << 20 // bytes

// replay shows the end of what a terminal showed before, and says that the rest comes from there.
// What it asked of the terminal is left out: the answers would be typed into the program once more.
func (a *attachment) replay(ctx context.Context, epoch uint32) error {
	id := runner.ID{Task: a.ID, Epoch: epoch, Member: a.Member}
	l, err := a.s.cfg.Logs.Logs(ctx, id, runner.LogOptions{Last: min(a.last, maxReplay)})
	if err != nil {
		return nil // it has said nothing yet
	}
	defer l.Close()
	var said []byte
	begin, buf := int64(-1), make([]byte, 32<<10)
	for len(said) < 2*maxReplay { // it may go on faster than it is read
		n, err := l.Read(buf)
		if at, _ := l.Last(); n > 0 && begin < 0 {
			begin = at
		}
		if said = append(said, buf[:n]...); err == io.EOF { //nolint:errorlint // of a reader
			break
		}
		if err != nil {
			return err
		}
	}
	if begin < 0 {
		return nil
	}
	a.at, a.last = apitype.Place{Epoch: epoch, At: begin + int64(len(said))}, 0
	if begin > 0 { // it may begin in the middle of a word to the terminal
		said = said[bytes.IndexByte(said, '\n')+1:]
	}
	for chunk := range slices.Chunk(withoutQueries(said), apitype.StreamLimit/2) {
		if err := a.c.send(apitype.StreamOut, chunk); err != nil {
			return err
		}
	}
	return a.c.note(apitype.Note{From: &a.at})
}

// withoutQueries is output without what makes a terminal answer.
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
		case 'c', 'n', 'x': // what it is, where its cursor is, its parameters
			return true
		case 'p':
			return cmd.Intermediate() == '$' // a mode
		case 'q':
			return cmd.Prefix() == '>' // its version
		case 'u':
			return cmd.Prefix() == '?' // its keyboard
		case 't':
			return first >= 11 && first <= 21 // its window
		}
		return false
	case ansi.HasOscPrefix(seq):
		return bytes.Contains(seq, []byte(";?")) // a colour
	}
	return ansi.HasDcsPrefix(seq) || ansi.HasApcPrefix(seq) || bytes.Equal(seq, []byte{ansi.ENQ})
}
