package api

import (
	"bytes"
	"io"
	"slices"

	"github.com/charmbracelet/x/ansi"
)

// SearchQuery selects the lines of a log.
type SearchQuery struct {
	Search string `query:"search" maxLength:"256" doc:"Only the lines that have each of these words, in any case. The whole log is searched, and tail counts matches. Not with follow"`
}

// maxSearchedLine bounds the memory of a search. A longer line is searched in pieces.
const maxSearchedLine = 64 << 10

// maxFoundBytes bounds the matches that are kept for a tail.
const maxFoundBytes = 1 << 20

// searchLog passes on those lines of what write writes that have each word of search: the last tail, all if that is 0,
// and none if it is negative. A carriage return ends a line too, so that each state of a progress bar is one.
func searchLog(w io.Writer, search string, tail int, write func(io.Writer) error) error {
	if tail < 0 {
		return nil
	}
	f := &lineFinder{w: w, words: bytes.Fields(bytes.ToLower([]byte(search))), tail: tail}
	if err := write(f); err != nil {
		return err
	}
	if err := f.endLine(); err != nil {
		return err
	}
	_, err := w.Write(slices.Concat(f.found...))
	return err
}

type lineFinder struct {
	w     io.Writer
	words [][]byte
	tail  int

	line       []byte
	found      [][]byte
	foundBytes int
}

func (f *lineFinder) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; {
		end := bytes.IndexAny(rest, "\r\n")
		if end < 0 {
			f.line = append(f.line, rest...)
			break
		}
		f.line = append(f.line, rest[:end]...)
		rest = rest[end+1:]
		if err := f.endLine(); err != nil {
			return 0, err
		}
	}
	if len(f.line) < maxSearchedLine {
		return len(b), nil
	}
	const overlap = 1 << 10 // so that no word is lost at the cut
	end := slices.Clone(f.line[len(f.line)-overlap:])
	matched := f.matches()
	err := f.endLine()
	if !matched {
		f.line = append(f.line, end...)
	}
	return len(b), err
}

func (f *lineFinder) matches() bool {
	text := f.line
	if bytes.IndexByte(text, '\x1b') >= 0 {
		text = []byte(ansi.Strip(string(text))) // Its reader does not see what colours it or moves the cursor.
	}
	text = bytes.ToLower(text)
	return len(text) > 0 && !slices.ContainsFunc(f.words, func(word []byte) bool { return !bytes.Contains(text, word) })
}

func (f *lineFinder) endLine() error {
	defer func() { f.line = f.line[:0] }()
	if !f.matches() {
		return nil
	}
	line := slices.Concat(f.line, []byte("\n"))
	if f.tail == 0 {
		_, err := f.w.Write(line)
		return err
	}
	f.found = append(f.found, line)
	f.foundBytes += len(line)
	// At least maxFoundBytes stay, by which a client can tell that earlier matches are missing.
	for len(f.found) > f.tail || f.foundBytes-len(f.found[0]) >= maxFoundBytes {
		f.foundBytes -= len(f.found[0])
		f.found = f.found[1:]
	}
	return nil
}
