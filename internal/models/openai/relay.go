package openai

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// maxBuffered is the largest JSON document, or line of an event stream, that is read whole before it is relayed.
const maxBuffered = 16 << 20

// relay passes an engine's response to the client, in one of three ways:
//   - Server-sent events are relayed as they arrive, through an eventFilter.
//   - An error, or JSON of a known and moderate length, is relayed in one piece by relayDocument.
//   - Anything else, such as audio, is relayed as it arrives, through a chunkFilter.
//
// A client that asked for a stream may have been sent keep-alives while it waited. Its response has then begun as an
// event stream, and relayDocument must convert any other kind of response.
func (x *exchange) relay(resp *http.Response) error {
	mediaType, _, _ := strings.Cut(strings.ToLower(resp.Header.Get("Content-Type")), ";")
	readable := resp.Header.Get("Content-Encoding") == "" && x.r.Method != http.MethodHead // There is an uncompressed body.
	if readable && mediaType == "text/event-stream" && resp.StatusCode < http.StatusMultipleChoices {
		x.client.keepAlive(nil) // With nil, keep-alives do not wait for an engine: there is one already.
		events := &eventFilter{exchange: x, closeDelimited: endsWithConnection(resp), awaitsEvent: x.claimsAnswer(resp)}
		return x.relayStream(resp, events, x.ticket.ShouldBuffer)
	}
	streamBegun := x.client.stopKeepAlive()
	if err := x.checkEnd(resp, mediaType); err != nil {
		return errors.Join(errEngineLost, err)
	}
	if streamBegun || readable && resp.StatusCode >= http.StatusBadRequest {
		return x.relayDocument(resp, streamBegun)
	}
	// Simple servers send JSON without a type, or as text.
	isJSON := readable && (strings.Contains(mediaType, "json") || mediaType == "" || mediaType == "text/plain")
	namesTarget := isJSON && x.rename.target != nil // That takes the whole document.
	if namesTarget && resp.ContentLength < 0 && !x.req.stream {
		if whole, err := x.readAhead(resp, maxHeldBody); err != nil {
			return errors.Join(errEngineLost, err)
		} else if whole != nil {
			resp.ContentLength = whole.size
		}
	}
	// The last clause reserves memory for the whole body. If there is too little, the body is streamed instead.
	isDocument := (namesTarget || isJSON && mediaType == "application/json" && !x.req.stream) &&
		resp.ContentLength >= 0 && resp.ContentLength <= maxBuffered &&
		x.reserveForResponse(resp.ContentLength)
	switch {
	case isDocument:
		return x.relayDocument(resp, streamBegun)
	case resp.StatusCode >= http.StatusBadRequest:
		x.usage.setError(&Error{Status: resp.StatusCode, fromEngine: true})
	}
	if !isJSON {
		x.rename = renamer{} // The model's name is replaced only in JSON.
	}
	if x.rename.from != nil { // Replacing the model's name changes the length.
		resp.Header.Del("Content-Length")
	}
	return x.relayStream(resp, &chunkFilter{exchange: x, isJSON: isJSON}, x.ticket.ShouldBuffer)
}

// relayDocument relays a response in one piece. If keep-alives have begun a stream, it becomes an event. Otherwise the
// caller has reserved memory for it, unless it is an error.
func (x *exchange) relayDocument(resp *http.Response, streamBegun bool) error {
	switch {
	case resp.StatusCode >= http.StatusBadRequest:
		return x.relayError(resp, streamBegun)
	case streamBegun:
		return x.relayAsEvent(resp)
	}
	buffer := bytes.NewBuffer(make([]byte, 0, resp.ContentLength+bytes.MinRead))
	if _, err := buffer.ReadFrom(resp.Body); err != nil {
		return errors.Join(errEngineLost, err)
	}
	x.release() // Tell the scheduler that the engine has finished the request.
	x.client.sendDocument(resp, x.observeDocument(buffer.Bytes()))
	return nil
}

// observeDocument accounts for a whole response, and returns it as the client gets it.
func (x *exchange) observeDocument(body []byte) []byte {
	x.indexResponse(body) // For the Responses API, record the ID of this response.
	x.indexItems(body)
	x.usage.countDocument(body)
	return x.rename.document(body)
}

func (x *exchange) relayError(resp *http.Response, streamBegun bool) error {
	body, isCut, err := readError(resp.Body)
	if err != nil {
		return errors.Join(errEngineLost, err)
	}
	if resp.StatusCode == http.StatusServiceUnavailable && bytes.Contains(body, []byte("Loading model")) { // llama.cpp is restarting.
		x.deliveries--
		return errEngineLost
	}
	x.release()
	e := parseEngineError(resp.StatusCode, body)
	if streamBegun {
		return e
	}
	x.usage.setError(e)
	if isCut {
		body = restoreErrorType(body, e.typeIn(x.client.dialect))
	}
	x.client.sendDocument(resp, completeEngineError(body, e, x.client.dialect))
	return nil
}

// relayAsEvent relays a JSON document as the only event of a stream that keep-alives have begun.
func (x *exchange) relayAsEvent(resp *http.Response) error {
	whole, err := x.readAhead(resp, maxBuffered)
	if err != nil {
		return errors.Join(errEngineLost, err)
	}
	x.release()
	if whole == nil {
		return &Error{
			Status: http.StatusBadGateway,
			Message: fmt.Sprintf("expected an event stream from the engine of model %s, got a document that exceeds %d MiB "+
				"or this key's bytes in flight", x.model.Name, maxBuffered>>20),
		}
	}
	isEvent := false
	err = whole.edit(func(out, body []byte) []byte {
		line := bytes.NewBuffer(append(out, "data: "...))
		isEvent = json.Compact(line, x.observeDocument(body)) == nil && x.client.dialect == openAI
		return append(line.Bytes(), "\n\ndata: [DONE]\n\n"...)
	})
	if err != nil || !isEvent {
		return &Error{
			Status: http.StatusBadGateway,
			Message: fmt.Sprintf("expected an event stream from the engine of model %s, got %q",
				x.model.Name, resp.Header.Get("Content-Type")),
		}
	}
	last, err := whole.drain(nil, func(part []byte) error { return x.client.send(resp, part, withinLine) })
	if err != nil {
		return err
	}
	return x.client.send(resp, last, betweenEvents)
}

// streamFilter observes the pieces of a response on their way to the client.
type streamFilter interface {
	// filter appends to out what the client gets for a piece. It also returns where that output ends in the
	// server-sent event syntax, such as between two events.
	filter(out, piece []byte) ([]byte, position)
	// finish appends what was held back. It reports whether the response is complete.
	finish(out []byte) (_ []byte, complete bool)
	// takeTokens returns how many tokens were appended since the last call. Only those can be paced.
	takeTokens() int
}

// relayStream relays a response piece by piece. The status is held back until the first piece, so that
// another engine can take over until then. The pieces go through a pacer, which may hold tokens back so that the
// client keeps receiving some while the scheduler pauses the engine. Otherwise, a busy gateway lets tokens gather between
// the pieces of an event stream.
func (x *exchange) relayStream(resp *http.Response, f streamFilter, shouldBuffer func() bool) error {
	events, isEvents := f.(*eventFilter)
	g := gatherer{conn: x.engineConn}
	in := pieceReader{body: resp.Body, buffer: make([]byte, minRead), allWide: &x.gateway.memory.wideReaders}
	defer in.close()
	out := []byte(nil)
	sent := false
	p := &pacer{exchange: x, resp: resp}
	defer p.flush() //nolint:errcheck // What is held goes before the error that ends the response.
	if isEvents {
		defer events.close()
		events.sendPart = func(part []byte) error {
			sent = true
			return p.add(piece{data: part, pos: withinLine}, false /* hold */)
		}
	}
	for {
		in.fill()
		readAt, hold := time.Now(), shouldBuffer()
		data, err := in.take(isEvents && hold) // The pacer sends a piece whole, and its buffer lasts only token by token.
		var pos position
		out, pos = f.filter(out, data)
		complete := false
		if errors.Is(err, io.EOF) || err != nil && x.sawDone { // Many clients hang up as soon as they read [DONE].
			out, complete = f.finish(out)
		}
		if isEvents && events.err != nil {
			return events.err
		}
		if complete {
			x.release()
		}
		tokens := f.takeTokens()
		// Until the first event has its data, another engine can take over. Only comments need not wait for that.
		mustWait := isEvents && !sent && events.awaitsEvent && (pos == beforeData || err != nil) && len(out) <= maxRead
		if len(out) > 0 && !mustWait || complete {
			sent = true
			if err := p.add(piece{out, pos, tokens}, hold); err != nil {
				return err
			}
			out = out[:0]
		}
		switch {
		case complete:
			return p.flush()
		case err != nil && !sent:
			return errors.Join(errEngineLost, err)
		case err != nil:
			return Refusal(work.CodeUnavailable,
				"the engine of model "+x.model.Name+" ended in the middle of this response: retry the request", time.Second)
		}
		p.report()
		if x.claim != nil {
			x.claim.Progress(x.usage.OutputTokens)
		}
		if busy := isEvents && x.gateway.load.add(tokens, readAt); busy && !events.ended {
			if allSent := !hold && p.isEmpty() && !in.mayHaveMore(); allSent {
				g.wait(&x.usage, tokens, readAt)
			}
		}
	}
}

// chunkFilter observes a response that is not an event stream: audio, NDJSON, or a document of unknown length.
type chunkFilter struct {
	exchange  *exchange
	isJSON    bool
	held      []byte // the possible start of a model field
	tail      []byte // the end of the response, where its usage is
	truncated bool   // tail no longer starts at the beginning of the response
}

const tailBytes = 64 << 10

func (f *chunkFilter) filter(out, piece []byte) ([]byte, position) {
	if len(piece) > 0 {
		f.exchange.unreportedTokens++ // Each piece counts as one token of progress for the scheduler.
		// f.tail is nil at the first piece, whose first byte shows whether the body can be JSON.
		f.isJSON = f.isJSON && (f.tail != nil || bytes.ContainsAny(piece[:1], "{[ \t\r\n"))
	}
	if !f.isJSON {
		return append(out, piece...), notSSE
	}
	if f.truncated || len(f.tail) > 2*tailBytes {
		f.trimTail()
	}
	f.tail = append(f.tail, piece...)
	if !f.truncated {
		f.exchange.indexResponse(f.tail)
	}
	// Replace the engine's name for the model with the requested one, everywhere (-1). A name may be split between two
	// pieces, so an ending that could begin one is held back for the next call.
	out = f.exchange.rename.apply(append(append(out, f.held...), piece...), -1)
	ready := len(out) - f.exchange.rename.partialMatch(out)
	f.held = append(f.held[:0], out[ready:]...)
	return out[:ready], notSSE
}

// trimTail keeps the last tailBytes if they mention the usage, and otherwise only what may be the start of its name.
func (f *chunkFilter) trimTail() {
	const name = `"usage":`
	kept := f.tail[max(len(f.tail)-tailBytes, 0):]
	if !bytes.Contains(kept, []byte(name)) {
		kept = kept[max(len(kept)-len(name), 0):]
	}
	if !f.truncated { // Give up the large buffer.
		f.tail, f.truncated = nil, true
	}
	f.tail = append(f.tail[:0], kept...)
}

func (*chunkFilter) takeTokens() int { return 0 }

// finish also records the token usage of a JSON response. It parses the whole document if that was kept and is valid,
// and otherwise searches the tail for a usage field.
func (f *chunkFilter) finish(out []byte) ([]byte, bool) {
	if f.isJSON && !f.truncated {
		f.exchange.indexItems(f.tail)
	}
	if f.isJSON && (f.truncated || !f.exchange.usage.countDocument(f.tail)) {
		f.exchange.usage.countTail(f.tail)
	}
	return append(out, f.held...), true
}
