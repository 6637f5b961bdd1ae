package openai

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"slices"
)

// freeStashBytes is how much of a response each request may hold back without any accounting.
const freeStashBytes = 16 << 10

// stash holds a part of an engine's response that must be complete before it is relayed, such as a long line of an event
// stream. It is in memory while that can be reserved, and otherwise on disk. Either way it counts against its key's bytes
// in flight.
type stash struct {
	exchange *exchange
	size     int64
	memory   []byte
	file     *spoolFile // replaces memory

	reserved int64 // of maxTotalStashed
	counted  int   // against the key
}

var errStashFull = errors.New("it is too long to be held back")

// Write appends all of p or nothing. A key that is at its limit can still hold back maxHeldBody, so that its ordinary
// answers are relayed as always.
func (s *stash) Write(p []byte) (int, error) {
	x, size := s.exchange, s.size+int64(len(p))
	if size > maxBuffered {
		return 0, errStashFull
	}
	if size > freeStashBytes {
		if err := x.admitted.reserveBytes(len(p), false /* onDisk */); err == nil {
			s.counted += len(p)
		} else if size > maxHeldBody {
			return 0, err
		}
	}
	if s.file == nil && (size <= freeStashBytes || size <= maxHeldBody && s.reserve(size)) {
		s.memory, s.size = append(s.memory, p...), size
		return len(p), nil
	}
	if err := s.moveToDisk(); err != nil {
		return 0, err
	}
	if _, err := s.file.Write(p); err != nil {
		return 0, err
	}
	s.size = size
	return len(p), nil
}

// reserve raises the reservation to n bytes, if there is room.
func (s *stash) reserve(n int64) bool {
	if !addWithin(&s.exchange.gateway.memory.stashed, n-s.reserved, maxTotalStashed) {
		return false
	}
	s.reserved = n
	return true
}

func (s *stash) freeMemory() {
	if s.reserved > 0 {
		s.exchange.gateway.memory.stashed.Add(-s.reserved)
	}
	s.memory, s.reserved = nil, 0
}

func (s *stash) moveToDisk() error {
	if s.file != nil {
		return nil
	}
	file, err := s.exchange.gateway.newSpoolFile()
	if err == nil {
		_, err = file.Write(s.memory)
	}
	if err != nil {
		file.close()
		return err
	}
	s.file = file
	s.freeMemory()
	return nil
}

// editBuffers are reused, or each long line would leave twice its size as garbage.
type editBuffers struct{ content, changed []byte }

// edit replaces the content by what change appends to out. change must keep neither, and nothing may be written afterwards.
//
// Only one stash at a time is loaded from disk. Each key queues with one, so it delays another key by no more than that.
func (s *stash) edit(change func(out, content []byte) []byte) error {
	if s.file == nil {
		s.memory = change(nil, s.memory)
		s.size = int64(len(s.memory))
		return nil
	}
	keysTurn, turn := &s.exchange.admitted.ofKey.editing, &s.exchange.gateway.memory.editing
	keysTurn.Lock()
	defer keysTurn.Unlock()
	turn.Lock()
	defer turn.Unlock()
	pool := &s.exchange.gateway.memory.editBuffers
	b, ok := pool.Get().(*editBuffers)
	if !ok {
		b = &editBuffers{}
	}
	defer pool.Put(b)
	b.content = slices.Grow(b.content[:0], int(s.size))[:s.size]
	if _, err := s.file.file.ReadAt(b.content, 0); err != nil {
		return err
	}
	if b.changed = change(b.changed[:0], b.content); bytes.Equal(b.changed, b.content) {
		return nil
	}
	s.size = int64(len(b.changed))
	_, err := s.file.file.WriteAt(b.changed, 0)
	return err
}

func (s *stash) open() io.Reader {
	if s.file == nil {
		return bytes.NewReader(s.memory)
	}
	return io.NewSectionReader(s.file.file, 0, s.size)
}

// drain passes the content to send in pieces, behind what is in out. It returns the last piece instead of sending it.
func (s *stash) drain(out []byte, send func([]byte) error) (last []byte, _ error) {
	content := s.open()
	for left := s.size; ; {
		n := int(min(left, narrowRead))
		out = append(out, make([]byte, n)...)
		if _, err := io.ReadFull(content, out[len(out)-n:]); err != nil {
			return nil, err
		}
		if left -= int64(n); left == 0 {
			return out, nil
		}
		if err := send(out); err != nil {
			return nil, err
		}
		out = out[:0]
	}
}

// close frees all that the stash holds. s may be nil.
func (s *stash) close() {
	if s == nil {
		return
	}
	s.freeMemory()
	s.file.close()
	if s.counted > 0 {
		s.exchange.admitted.releaseBytes(s.counted, false /* onDisk */)
	}
	*s = stash{exchange: s.exchange}
}

// readAhead stashes a response until it ends or has over limit bytes. It returns nil unless it got the whole. The
// response's body can still be read from its start, and closing that frees the stash.
func (x *exchange) readAhead(resp *http.Response, limit int64) (whole *stash, err error) {
	s, buffer := &stash{exchange: x}, make([]byte, 2*minRead)
	var unstashed []byte
	for err == nil && unstashed == nil && s.size <= limit {
		var n int
		n, err = resp.Body.Read(buffer)
		if _, full := s.Write(buffer[:n]); full != nil {
			unstashed = buffer[:n]
		}
	}
	resp.Body = &stashedBody{Reader: io.MultiReader(s.open(), bytes.NewReader(unstashed), resp.Body), stash: s, rest: resp.Body}
	switch {
	case !errors.Is(err, io.EOF):
		return nil, err
	case unstashed != nil || s.size > limit:
		return nil, nil
	}
	return s, nil
}

type stashedBody struct {
	io.Reader
	stash *stash
	rest  io.Closer
}

// Close implements io.Closer.
func (b *stashedBody) Close() error {
	b.stash.close()
	return b.rest.Close()
}
