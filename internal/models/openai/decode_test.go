package openai

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// eventsWithText has an event of each API, with %s for its generated text.
func eventsWithText() []string {
	return []string{
		`{"id":"c","created":1,"model":"m","choices":[{"index":0,"delta":{"content":"%s"},"logprobs":null,"finish_reason":null}]}`,
		`{"choices":[{"delta":{"content":"","reasoning_content":"%s"}}],"usage":null}`,
		`{"choices":[{"delta":{"reasoning":"%s"}}]}`,
		`{"choices":[{"text":"%s","finish_reason":"stop"}],"usage":{"completion_tokens":2}}`,
		`{"choices":[{"delta":{"tool_calls":[{"function":{"arguments":"%s"}}]}}]}`,
		`{"type":"content_block_delta","index":0,"delta":{"type":"thinking_delta","thinking":"%s"}}`,
		`{"type":"content_block_delta","index":1,"delta":{"partial_json":"%s"}}`,
		`{"a\"content":"%s","choices":7}`,
	}
}

// accounted reduces an event's texts to whether they are empty.
func accounted(e *streamEvent) *streamEvent {
	if e == nil {
		return nil
	}
	reduced := *e
	reduced.Choices = slices.Clone(e.Choices)
	for i := range reduced.Choices {
		c := &reduced.Choices[i]
		for _, text := range []*string{&c.Text, &c.Delta.Content, &c.Delta.Reasoning, &c.Delta.ReasoningContent} {
			*text = fmt.Sprint(*text != "")
		}
		c.Delta.ToolCalls = fmt.Append(nil, len(c.Delta.ToolCalls) > len("null"))
	}
	return &reduced
}

// FuzzEventDecoder compares eventDecoder with decoding every event in full.
func FuzzEventDecoder(f *testing.F) {
	for _, format := range eventsWithText() {
		for _, text := range []string{"", "b", `\n`, `\"`, `\`, `\\`, `\u00`, `\ud800`, "\xff", "\n", `"`, `" `, `","error":{},"x":"`, `","content":"`} {
			f.Add(format, "a", text)
			f.Add(format, text, "a")
		}
	}
	f.Fuzz(func(t *testing.T, format, first, second string) {
		var d eventDecoder
		a, b := strings.Replace(format, "%s", first, 1), strings.Replace(format, "%s", second, 1)
		for _, data := range []string{a, b, a, second, b, format} {
			want := new(streamEvent)
			err := json.Unmarshal([]byte(data), want)
			if _, wrongType := errors.AsType[*json.UnmarshalTypeError](err); err != nil && !wrongType {
				want = nil
			}
			if got := d.decode([]byte(data)); !reflect.DeepEqual(accounted(got), accounted(want)) {
				t.Fatalf("%s: got %+v, want %+v", data, got, want)
			}
		}
	})
}

func TestRepeatedEventsAreNotDecoded(t *testing.T) {
	for _, format := range eventsWithText() {
		var d eventDecoder
		d.decode(fmt.Appendf(nil, format, `\"a`))
		for _, text := range []string{" word", `\n`, "é"} {
			if data := fmt.Appendf(nil, format, text); !d.repeats(data) {
				t.Errorf("%s is decoded in full", data)
			}
		}
	}
}
