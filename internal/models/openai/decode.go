package openai

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
)

// maxPattern is the largest event that an eventDecoder remembers. Larger ones have logprobs, which never repeat.
const maxPattern = 1 << 10

// eventDecoder decodes the events of one stream. Nearly every event equals the one before it, apart from its generated
// text. Accounting asks only whether that text is empty, so such an event is compared instead of decoded.
type eventDecoder struct {
	last streamEvent
	// pattern is the JSON of last, without the characters of its text, which began at textAt. It is empty if last has no text.
	pattern []byte
	textAt  int
}

// decode returns nil if data is not JSON. The event is valid until the next call, and may have the text of an earlier one.
func (d *eventDecoder) decode(data []byte) *streamEvent {
	if d.repeats(data) {
		return &d.last
	}
	d.last, d.pattern = streamEvent{}, d.pattern[:0]
	if err := json.Unmarshal(data, &d.last); err != nil {
		// After a type mismatch, Unmarshal has still decoded the other fields, so the event is usable.
		if _, wrongType := errors.AsType[*json.UnmarshalTypeError](err); !wrongType {
			return nil
		}
	}
	if len(data) <= maxPattern {
		if start, end := findText(data); start < end {
			d.pattern, d.textAt = append(append(d.pattern, data[:start]...), data[end:]...), start
		}
	}
	return &d.last
}

// repeats reports whether data is the pattern with some text in it.
func (d *eventDecoder) repeats(data []byte) bool {
	if len(d.pattern) == 0 || len(data) <= len(d.pattern) {
		return false
	}
	if !bytes.HasPrefix(data, d.pattern[:d.textAt]) || !bytes.HasSuffix(data, d.pattern[d.textAt:]) {
		return false
	}
	start, end := d.textAt, d.textAt+len(data)-len(d.pattern)
	isPlain := !slices.ContainsFunc(data[start:end], func(c byte) bool { return c < ' ' || c == '"' || c == '\\' })
	return isPlain || json.Valid(data[start-1:end+1]) // With its quotes, it must be one string.
}

// findText locates the characters of the generated text in valid JSON. Without any, it returns an empty range.
//
// A search is enough, because a quote inside a string is escaped: `content":"` can only end a name and begin its value.
func findText(data []byte) (start, end int) {
	for _, field := range []string{
		`"content":"`, `"text":"`, `"reasoning":"`, `"reasoning_content":"`, `"arguments":"`, // OpenAI's API
		`"thinking":"`, `"partial_json":"`, // Anthropic's
	} {
		at := bytes.Index(data, []byte(field))
		if at < 0 {
			continue
		}
		start = at + len(field)
		end = closingQuote(data, start)
		if start < end {
			break
		}
	}
	return start, end
}
