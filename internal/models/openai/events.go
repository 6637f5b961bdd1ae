package openai

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"strings"
)

// eventFilter processes a stream of server-sent events line by line, on its way from the inference engine to the
// client. It counts tokens, rewrites the model's name, drops a usage event that the client did not request, and tracks
// whether the stream reached its final event.
//
// It holds back an incomplete line, so that the gateway can still send a well-formed error event if the engine dies in
// the middle of that line.
type eventFilter struct {
	exchange       *exchange // the request and its response
	closeDelimited bool      // the response ends with its connection, so a crash looks like its end

	// sendPart sends what is ready up to the middle of a line. It keeps a long line from being in memory at once.
	sendPart func([]byte) error
	err      error // A long line could not be relayed, so the stream must end.

	partial        []byte   // the incomplete line that is held back, while it is short
	long           *stash   // replaces partial
	passesData     bool     // the incomplete line is data that could not be held back
	pos            position // where the output stands within an event
	dropBlank      bool     // the blank line that follows belongs to a dropped event
	decoder        eventDecoder
	numbering      numbering
	tokens         int // passed on since the last takeTokens
	finishedTokens int // tokens of the choices that have ended, which llama.cpp reports one by one

	awaitsEvent bool // the stream must have an event, and has had none
	hasBegun    bool // it has had an event that Anthropic's SDKs act on
	expectsEnd  bool // the stream is of an API that marks its end
	ended       bool // a final event has been seen
}

// filter takes the next bytes from the engine, and appends to out those that are ready for the client.
func (f *eventFilter) filter(out, piece []byte) ([]byte, position) {
	for len(piece) > 0 {
		end := lineEnd(piece)
		if end < 0 {
			return f.holdPartial(out, piece), f.pos
		}
		line := piece[:end]
		piece = piece[end:]
		if f.long != nil {
			if out = f.holdLong(out, line); f.long != nil {
				out = f.releaseLong(out)
			} else { // Its end did not fit, and has been passed on with the rest.
				out = f.filterLine(out, nil)
			}
			continue
		}
		if f.partial != nil {
			line = append(f.partial, line...)
			f.partial = nil
		}
		out = f.filterLine(out, line)
	}
	return out, f.pos
}

// lineEnd is the length of the first line with its terminator, or -1.
func lineEnd(b []byte) int {
	if i := bytes.IndexByte(b, '\n'); i >= 0 {
		return i + 1
	}
	if bytes.HasSuffix(b, []byte("\r\r")) { // The format allows a bare CR; such events are passed on unread.
		return len(b)
	}
	return -1
}

// holdPartial buffers an incomplete line that may become a data field, an event field or a blank line. Any other line is
// passed on unparsed.
func (f *eventFilter) holdPartial(out, piece []byte) []byte {
	switch {
	case f.pos == withinLine:
		return append(out, piece...)
	case f.long != nil:
		return f.holdLong(out, piece)
	}
	line := f.partial
	line = append(line, piece...)
	f.partial = nil
	start := string(line[:min(len(line), len("data:"))])
	isField := strings.HasPrefix("data:", start) || strings.HasPrefix("event", start) || start == "\r" //nolint:gocritic // start may be only a prefix of the field name.
	switch {
	case !isField:
		f.noteOtherLine(line)
		f.pos = withinLine
		return append(out, line...)
	case len(line) > freeStashBytes:
		f.long = &stash{exchange: f.exchange}
		return f.holdLong(out, line)
	}
	f.partial = line
	return out
}

// holdLong adds to the long line. If its stash takes no more, the line is passed on unparsed, at the client's pace.
func (f *eventFilter) holdLong(out, piece []byte) []byte {
	if _, err := f.long.Write(piece); err == nil {
		return out
	}
	f.pos, f.passesData = withinLine, true
	return append(f.drainLong(out), piece...)
}

// releaseLong is filterLine for the long line, which is complete.
func (f *eventFilter) releaseLong(out []byte) []byte {
	f.editLong(f.filterLine)
	return f.drainLong(out)
}

func (f *eventFilter) editLong(change func(out, line []byte) []byte) {
	f.err = cmp.Or(f.err, f.exchange.uploadError(f.long.edit(change)))
	f.decoder = eventDecoder{} // It has the line's text.
}

func (f *eventFilter) drainLong(out []byte) []byte {
	if f.err == nil {
		out, f.err = f.long.drain(out, f.sendPart)
	}
	f.close()
	return out
}

// close frees the long line.
func (f *eventFilter) close() {
	f.long.close()
	f.long = nil
}

// noteOtherLine observes a line, or its start, that is neither data nor an event's name. Some programs send plain text or
// NDJSON as an event stream, which is then their answer.
func (f *eventFilter) noteOtherLine(line []byte) {
	isSyntax := line[0] == ':' || bytes.HasPrefix(line, []byte("id:")) || bytes.HasPrefix(line, []byte("retry:"))
	f.awaitsEvent = f.awaitsEvent && isSyntax
}

// filterLine appends one line to out, possibly rewritten, unless it belongs to a dropped event.
func (f *eventFilter) filterLine(out, line []byte) []byte {
	data, isData := bytes.CutPrefix(line, []byte("data:"))
	text := bytes.TrimRight(line, "\r\n")
	dropBlank := f.dropBlank
	f.dropBlank = false
	switch {
	case f.pos == withinLine: // This is the rest of a line that holdPartial has passed on.
		f.pos, f.awaitsEvent, f.passesData = afterData, f.awaitsEvent && !f.passesData, false
	case len(text) == 0:
		f.pos = betweenEvents
		if dropBlank {
			return out
		}
	case isData:
		f.awaitsEvent = false
		forward := f.observe(bytes.TrimSpace(data))
		if !forward && f.pos == betweenEvents { // An event can be dropped only if none of it has been sent.
			f.dropBlank = true
			return out
		}
		if f.exchange.engineDialect.UnnumberedEvents && isResponsesPath(f.exchange.path) {
			// This engine omits the sequence numbers and indexes of OpenAI's Responses API, so add them.
			line = f.numbering.add(line)
		}
		f.pos = afterData
		return f.exchange.rename.appendRenamed(out, line)
	case bytes.HasPrefix(line, []byte("event:")):
		name := bytes.TrimSpace(text[len("event:"):])
		f.ended = f.ended || string(name) == "error"
		out = f.appendMissingStart(out, name)
		// An event's name may come before or after its data. The positions are ordered, so this advances betweenEvents
		// to beforeData, and leaves afterData as it is.
		f.pos = max(f.pos, beforeData)
	default:
		f.noteOtherLine(line)
	}
	return append(out, line...)
}

// appendMissingStart is called before an event's name. Anthropic's SDKs fail without message_start, which llama.cpp omits if
// its first token is only a part of a character. The stream then has no count of its prompt, so this one is an estimate.
func (f *eventFilter) appendMissingStart(out, name []byte) []byte {
	x := f.exchange
	if f.hasBegun || x.client.dialect != anthropic || string(name) == "ping" {
		return out
	}
	f.hasBegun = true
	if f.pos != betweenEvents || string(name) != "content_block_start" && string(name) != "message_delta" {
		return out
	}
	return fmt.Appendf(out, "event: message_start\n"+`data: {"type":"message_start","message":{"id":"msg_%s","type":"message",`+
		`"role":"assistant","content":[],"model":%s,"stop_reason":null,"stop_sequence":null,`+
		`"usage":{"input_tokens":%d,"output_tokens":0}}}`+"\n\n", rand.Text(), jsonString(cmp.Or(x.req.model, x.model.Name)), x.promptEstimate)
}

// finish reports whether the stream was complete. If so, it also appends the line that was held back.
func (f *eventFilter) finish(out []byte) (_ []byte, complete bool) {
	isCut := f.passesData && (f.closeDelimited || f.awaitsEvent)
	isComplete := func() bool { return !isCut && !f.awaitsEvent && (f.ended || !f.expectsEnd) }
	filterLast := func(before, line []byte) []byte {
		if isCut = f.isCut(line); isCut {
			return before
		}
		if withLast := f.filterLine(before, line); isComplete() {
			return withLast
		}
		return before
	}
	if f.long != nil {
		f.editLong(filterLast)
		out = f.drainLong(out)
	} else if f.partial != nil {
		out = filterLast(out, f.partial)
	}
	return out, isComplete()
}

// isCut reports whether a last line that lacks its terminator also lacks some of its data. It assumes so for a first event,
// unless the data show otherwise.
func (f *eventFilter) isCut(line []byte) bool {
	data, isData := bytes.CutPrefix(line, []byte("data:"))
	if data = bytes.TrimSpace(data); isData && (json.Valid(data) || string(data) == "[DONE]" || bytes.HasSuffix(line, []byte("\r"))) {
		return false
	}
	return f.awaitsEvent || f.closeDelimited && !f.ended && isData && bytes.HasPrefix(data, []byte("{"))
}

func (f *eventFilter) takeTokens() (n int) {
	n, f.tokens = f.tokens, 0
	return n
}

// streamEvent is what accounting needs of an event, in any of the APIs. Of its texts, use only whether they are empty: see
// eventDecoder.
type streamEvent struct {
	Type    string `json:"type"` // Anthropic's API and /v1/responses
	Choices []struct {
		Text  string `json:"text"`
		Delta struct {
			Content          string          `json:"content"`
			Reasoning        string          `json:"reasoning"`
			ReasoningContent string          `json:"reasoning_content"`
			ToolCalls        json.RawMessage `json:"tool_calls"`
		} `json:"delta"`
		FinishReason string `json:"finish_reason"`
	} `json:"choices"`
	Error *struct{} `json:"error"`
	tokenCounts
	Message  tokenCounts `json:"message"`
	Response struct {
		ID string `json:"id"`
		tokenCounts
	} `json:"response"`
}

func (e *streamEvent) hasToken() bool {
	for _, c := range e.Choices {
		if c.Text != "" || c.Delta.Content != "" || c.Delta.Reasoning != "" || c.Delta.ReasoningContent != "" ||
			len(c.Delta.ToolCalls) > len("null") { // The raw JSON is neither absent, null nor [].
			return true
		}
	}
	return strings.HasSuffix(e.Type, ".delta") || e.Type == "content_block_delta"
}

// observe accounts for the data of an event, and reports whether the client should get it.
//
// An event with content counts as one token in three counters. x.usage.OutputTokens is for accounting, and is corrected
// by any counts that the engine sends. f.tokens counts the tokens passed on since the last takeTokens.
// x.unreportedTokens is the progress that the scheduler has not been told about yet.
func (f *eventFilter) observe(data []byte) bool {
	x := f.exchange
	e := f.decoder.decode(data)
	if e == nil { // The data is not JSON, like OpenAI's final [DONE].
		x.sawDone = string(data) == "[DONE]"
		f.ended = f.ended || x.sawDone
		x.unreportedTokens++
		return true
	}

	switch {
	case e.hasToken():
		x.usage.OutputTokens++
		f.tokens++
		x.unreportedTokens++
	case e.Type == "" && e.Choices == nil: // In an engine's own format, any event is progress.
		x.unreportedTokens++
	}

	x.usage.count(e.tokenCounts)
	x.usage.count(e.Message)
	x.usage.count(e.Response.tokenCounts)
	x.indexResponseID(e.Response.ID)
	if e.Type == "response.completed" || e.Type == "response.incomplete" {
		x.indexItems(skimField(data, `"response"`))
	}
	f.trackEnd(e)
	// llama.cpp reports each choice's token count when that choice ends. Add them up.
	if f.ended && e.Choices != nil {
		f.finishedTokens += e.Timings.Predicted
		x.usage.OutputTokens = max(x.usage.OutputTokens, f.finishedTokens)
	}

	usageOnly := e.Usage != nil && len(e.Choices) == 0 && e.Type == "" && e.Error == nil
	return !x.hideUsage || !usageOnly
}

// trackEnd notes whether the stream has sent its final event. SDKs treat any end of a stream as success, so the gateway
// must detect truncation.
//
// Anthropic's streams (message_start) must always have a final event. OpenAI's need one only if the response is
// close-delimited, because otherwise HTTP's own framing reveals a crash.
func (f *eventFilter) trackEnd(e *streamEvent) {
	switch e.Type {
	case "message_start", "content_block_start": // See appendMissingStart.
		f.hasBegun, f.expectsEnd = true, true
	case "response.created":
		f.expectsEnd = f.closeDelimited
	case "message_stop", "response.completed", "response.incomplete", "response.failed":
		f.ended = true
	}
	for _, c := range e.Choices {
		f.expectsEnd = f.closeDelimited
		f.ended = c.FinishReason != ""
	}
	if e.Error != nil || e.Type == "error" {
		f.exchange.usage.Error = typeServer
		// Anthropic's SDKs ignore an event that is not named error. Unless one was seen, leave their stream
		// incomplete, so that the gateway appends its own.
		f.expectsEnd = true
		f.ended = f.ended || f.exchange.client.dialect != anthropic
	}
}
