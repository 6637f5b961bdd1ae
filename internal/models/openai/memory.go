package openai

import (
	"bufio"
	"bytes"
	"io"
	"sync"
	"sync/atomic"
)

// Bounds on the memory that bodies take, for the whole server. What exceeds them is never refused: a
// request waits on disk, and a response is relayed in pieces at the pace of its client.
const (
	totalHeld   = 64 << 20 // requests and whole responses in memory
	totalUnread = 64 << 20 // responses that their clients have not read yet

	maxHeldBody   = 1 << 20
	maxHeldFields = 256 // A field takes more memory parsed than written.
)

// bodyMemory is what the bodies of all requests take together.
type bodyMemory struct {
	held, unread atomic.Int64
	parsing      sync.Mutex // Of the bodies on disk, one at a time is in memory.
}

// hold books memory for a body of n bytes and its rewritten copy, until the request ends. It reports
// whether there was that much.
func (x *exchange) hold(n int64) bool {
	if x.g.memory.held.Add(2*n) > totalHeld {
		x.g.memory.held.Add(-2 * n)
		return false
	}
	x.held += 2 * n
	return true
}

// holdResponse reports whether a response of n bytes may be read whole.
func (x *exchange) holdResponse(n int64) bool { return n <= maxRead || x.hold(n) }

// readJSON reads a body into memory if it is small, and otherwise into a file.
func (x *exchange) readJSON(body io.Reader) (err error) {
	length := x.r.ContentLength
	if length < 0 {
		length = maxHeldBody
	}
	head := &bytes.Buffer{}
	if length <= maxHeldBody && x.hold(length) {
		head.Grow(int(max(x.r.ContentLength, 0)) + bytes.MinRead)
		if n, err := head.ReadFrom(io.LimitReader(body, length+1)); err != nil || n <= length {
			x.req.raw = head.Bytes()
			return err
		}
	}
	if x.req.spool, err = newUpload(x.g.Dir); err == nil {
		_, err = io.Copy(x.req.spool, io.MultiReader(head, body))
	}
	return x.uploadError(err)
}

// spill moves a large body out of memory, for the time that it waits and is answered. Only the fields
// that are read or changed from here on stay.
func (x *exchange) spill() (err error) {
	const maxKept = 16 << 10
	q := &x.req
	switch {
	case q.spool == nil && len(q.json.fields) <= maxHeldFields:
		return nil
	case q.json.fields == nil: // It is passed on as it came.
		q.upload = q.spool
		q.spool = nil
		q.raw = nil
		return nil
	case q.spool == nil:
		if q.spool, err = newUpload(x.g.Dir); err != nil {
			return x.uploadError(err)
		}
	}
	kept, _ := parseObject([]byte("{}"))
	for _, name := range []string{"model", "lora", "lora_path", "lora_id", "stream_options", "store"} {
		if value := q.json.fields[name]; len(value) > maxKept {
			return invalid("%s: expected at most %d bytes, got %d", name, maxKept, len(value))
		} else if value != nil {
			kept.fields[name] = bytes.Clone(value)
			delete(q.json.fields, name)
		}
	}
	if _, err := q.spool.file.Seek(0, io.SeekStart); err != nil {
		return x.uploadError(err)
	}
	q.spool.size = 0
	out := bufio.NewWriter(q.spool)
	q.json.writeTo(out)
	q.json, q.raw = kept, nil
	return x.uploadError(out.Flush())
}

// joined returns a JSON object with the fields that spill wrote, followed by those of another object.
func (u *upload) joined(other []byte) payload {
	head, tail := u.size-1, other[1:] // without the braces between them
	if head > 1 && len(tail) > 1 {
		tail = append([]byte(","), tail...)
	}
	return payload{size: head + int64(len(tail)), open: func() io.Reader {
		return io.MultiReader(io.NewSectionReader(u.file, 0, head), bytes.NewReader(tail))
	}}
}
