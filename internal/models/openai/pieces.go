package openai

import (
	"bytes"
	"io"
	"sync/atomic"
)

// Read sizes of a stream. Tokens come in small pieces, so the buffer grows only when a read fills it.
// Each piece is also copied on its way, so only maxWideReaders streams at a time grow beyond narrowRead.
const (
	minRead    = 2 << 10
	narrowRead = 16 << 10
	maxRead    = 64 << 10

	maxWideReaders = 64
)

// pieceReader reads an engine's response as it arrives.
type pieceReader struct {
	body   io.Reader
	buffer []byte
	rest   []byte // of the last read
	filled bool   // that read has filled the buffer
	err    error  // follows rest

	allWide *atomic.Int64 // counts the readers whose buffers exceed narrowRead
}

// grow doubles the buffer if it may.
func (r *pieceReader) grow() {
	if len(r.buffer) != narrowRead || addWithin(r.allWide, 1, maxWideReaders) {
		r.buffer = make([]byte, 2*len(r.buffer))
	}
}

func (r *pieceReader) close() {
	if len(r.buffer) > narrowRead {
		r.allWide.Add(-1)
	}
}

// fill waits for the engine, unless something is left of the last read.
func (r *pieceReader) fill() {
	if len(r.rest) > 0 {
		return
	}
	if r.filled && len(r.buffer) < maxRead {
		r.grow()
	}
	var n int
	n, r.err = r.body.Read(r.buffer)
	r.rest, r.filled = r.buffer[:n], n == len(r.buffer)
}

// take returns what has been read, or only its first server-sent event. The error comes with the last of the data, which
// is valid until the next fill.
func (r *pieceReader) take(oneEvent bool) (data []byte, _ error) {
	end := len(r.rest)
	if oneEvent {
		end = eventEnd(r.rest)
	}
	if data, r.rest = r.rest[:end], r.rest[end:]; len(r.rest) > 0 {
		return data, nil
	}
	return data, r.err
}

// mayHaveMore reports whether the next fill could return at once, although the engine's socket is empty.
func (r *pieceReader) mayHaveMore() bool { return len(r.rest) > 0 || r.filled }

// eventEnd returns the offset after the first blank line, or len(b).
func eventEnd(b []byte) (end int) {
	for line := range bytes.Lines(b) {
		if end += len(line); len(bytes.TrimRight(line, "\r\n")) == 0 {
			break
		}
	}
	return end
}
