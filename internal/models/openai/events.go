package openai

import (
	"bytes"
	"encoding/json"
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

	partial        []byte   // the incomplete line that is held back
	pos            position // where the output stands within an event
	dropBlank      bool     // the blank line that follows belongs to a dropped event
	decoder        eventDecoder
	numbering      numbering
	tokens         int // passed on since the last takeTokens
	finishedTokens int // tokens of the choices that have ended, which llama.cpp reports one by one

	expectsEnd bool // the stream is of an API that marks its end
	ended      bool // a final event has been seen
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

// holdPartial buffers an incomplete line that may become a data field, an event field or a blank line. Any other line,
// or one that outgrows maxBuffered, is passed on unparsed.
func (f *eventFilter) holdPartial(out, piece []byte) []byte {
	f.partial = append(f.partial, piece...)
	start := string(f.partial[:min(len(f.partial), len("data:"))])
	isField := strings.HasPrefix("data:", start) || strings.HasPrefix("event", start) || start == "\r" //nolint:gocritic // start may be only a prefix of the field name.
	if isField && f.pos != withinLine && len(f.partial) <= maxBuffered {
		return out
	}
	out = append(out, f.partial...)
	f.partial = nil
	f.pos = withinLine
	return out
}

// filterLine appends one line to out, possibly rewritten, unless it belongs to a dropped event.
func (f *eventFilter) filterLine(out, line []byte) []byte {
	data, isData := bytes.CutPrefix(line, []byte("data:"))
	text := bytes.TrimRight(line, "\r\n")
	dropBlank := f.dropBlank
	f.dropBlank = false
	switch {
	case f.pos == withinLine: // This is the rest of a line that holdPartial has passed on.
		f.pos = afterData
	case len(text) == 0:
		f.pos = betweenEvents
		if dropBlank {
			return out
		}
	case isData:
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
		f.ended = f.ended || string(bytes.TrimSpace(text[len("event:"):])) == "error"
		// An event's name may come before or after its data. The positions are ordered, so this advances betweenEvents
		// to beforeData, and leaves afterData as it is.
		f.pos = max(f.pos, beforeData)
	}
	return append(out, line...)
}

// finish reports whether the stream was complete. If so, it also appends the line that was held back.
func (f *eventFilter) finish(out []byte) ([]byte, bool) {
	if f.partial != nil {
		last := f.filterLine(nil, f.partial)
		if f.ended || !f.expectsEnd {
			out = append(out, last...)
		}
	}
	return out, f.ended || !f.expectsEnd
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
	case "message_start", "content_block_start": // llama.cpp omits the former if its first token is part of a character.
		f.expectsEnd = true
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
