package openai

import (
	"bufio"
	"bytes"
	"io"
	"sync"
	"sync/atomic"
)

// Server-wide limits on the memory for bodies. Exceeding them rejects nothing: a request is spooled to disk, and a
// response is relayed in pieces at the pace of its client.
const (
	maxTotalHeld   = 64 << 20 // requests and whole responses in memory
	maxTotalUnread = 64 << 20 // responses that their clients have not read yet

	// Long lines and documents get less, so that they leave the rest to other keys' ordinary requests.
	maxTotalStashed       = 8 << 20 // see stash
	maxUnreadForLongLines = maxTotalUnread / 4

	maxHeldBody   = 1 << 20 // A larger request is always spooled.
	maxHeldFields = 256     // So is one with more JSON fields: a parsed field takes more memory than its text.
)

// bodyMemory is what the bodies of all requests take together.
type bodyMemory struct {
	held, unread, stashed atomic.Int64
	wideReaders           atomic.Int64 // see maxWideReaders
	parsing               sync.Mutex   // Only one spooled request at a time is loaded for parsing.
	editing               sync.Mutex   // Likewise for the stashes of responses.
	editBuffers           sync.Pool    // of *editBuffers
}

// addWithin adds n to a counter, unless that would exceed a limit.
func addWithin(counter *atomic.Int64, n, limit int64) bool {
	if counter.Add(n) > limit {
		counter.Add(-n)
		return false
	}
	return true
}

// reserveMemory reserves memory for a body of n bytes and its rewritten copy, until the request ends. It reports false
// if that would exceed maxTotalHeld.
func (x *exchange) reserveMemory(n int64) bool {
	if !addWithin(&x.gateway.memory.held, 2*n, maxTotalHeld) {
		return false
	}
	x.reservedBytes += 2 * n
	return true
}

// reserveForResponse reports whether a response of n bytes may be read whole, and reserves the memory for it. A
// response that fits in one read buffer (maxRead) needs no reservation.
func (x *exchange) reserveForResponse(n int64) bool { return n <= maxRead || x.reserveMemory(n) }

// readJSON reads a body into memory if it is small, and otherwise into a file.
func (x *exchange) readJSON(body io.Reader) (err error) {
	length := x.r.ContentLength
	if length < 0 { // The length is unknown.
		length = maxHeldBody
	}
	head := &bytes.Buffer{}
	if length <= maxHeldBody && x.reserveMemory(length) {
		head.Grow(int(max(x.r.ContentLength, 0)) + bytes.MinRead)
		// Ask for one byte more than was reserved. If it arrives, the body goes to a file after all.
		if n, err := head.ReadFrom(io.LimitReader(body, length+1)); err != nil || n <= length {
			x.req.raw = head.Bytes()
			return err
		}
	}
	if x.req.spool, err = x.gateway.newSpoolFile(); err == nil {
		_, err = io.Copy(x.req.spool, io.MultiReader(head, body))
	}
	return x.uploadError(err)
}

// spill moves a large JSON body to disk for the rest of the request. Only the fields that are still read or rewritten
// later stay in memory.
//
// For example, {"model":"a","messages":[...]} leaves {"model":"a"} in x.req.json, and {"messages":[...]} in the file
// x.req.spool. spoolFile.joined puts the two together again when the request is sent.
func (x *exchange) spill() (err error) {
	const maxKept = 16 << 10
	req := &x.req
	switch {
	case req.spool == nil && len(req.json.fields) <= maxHeldFields: // The body is small enough for memory.
		return nil
	case req.json.fields == nil: // Not a JSON object, so it is forwarded unchanged.
		req.upload = req.spool
		req.spool = nil
		req.raw = nil
		return nil
	case req.spool == nil || req.sharesSpool: // The body is short but has too many fields, or its file is still needed.
		req.sharesSpool = false
		if req.spool, err = x.gateway.newSpoolFile(); err != nil {
			return x.uploadError(err)
		}
	}
	kept, _ := parseObject([]byte("{}"))
	names := []string{"model", "lora", "lora_path", "lora_id", "stream_options", "store", "cache_salt", "rid", "request_id", "id_slot"}
	if x.slotRequest.Size > 0 { // It is for llama.cpp.
		names = append(names, "chat_template_kwargs", "n_cache_reuse", "cache_prompt")
	}
	for _, name := range names {
		if value := req.json.fields[name]; len(value) > maxKept {
			return invalid("%s: expected at most %d bytes, got %d", name, maxKept, len(value))
		} else if value != nil {
			kept.fields[name] = bytes.Clone(value)
			delete(req.json.fields, name)
		}
	}
	// Overwrite the file with the remaining fields.
	if _, err := req.spool.file.Seek(0, io.SeekStart); err != nil {
		return x.uploadError(err)
	}
	req.spool.size = 0
	out := bufio.NewWriter(req.spool)
	req.json.writeTo(out)
	req.json, req.raw = kept, nil
	return x.uploadError(out.Flush())
}

// joined returns a JSON object with the fields that spill wrote, followed by those of another object.
func (f *spoolFile) joined(other []byte) payload {
	headSize, tail := f.size-1, other[1:] // without the braces between them
	if headSize > 1 && len(tail) > 1 {    // Both objects have fields.
		tail = append([]byte(","), tail...)
	}
	return payload{size: headSize + int64(len(tail)), open: func() io.Reader {
		return io.MultiReader(io.NewSectionReader(f.file, 0, headSize), bytes.NewReader(tail))
	}}
}
