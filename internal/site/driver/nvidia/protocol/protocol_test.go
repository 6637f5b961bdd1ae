package protocol

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestFrames(t *testing.T) {
	const frame = "\x00\x00\x00\x14" + `{"id":1,"op":"look"}`
	var written strings.Builder
	if err := WriteFrame(&written, Request{ID: 1, Op: OpState}); err != nil || written.String() != frame {
		t.Errorf("wrote %q, %v; want %q", &written, err, frame)
	}
	if WriteFrame(io.Discard, strings.Repeat("x", maxFrame)) == nil {
		t.Error("an oversized message was written")
	}
	for input, want := range map[string]string{
		frame:               "<nil>",
		"":                  "EOF",
		frame[:10]:          "a message ended early",
		"\x01\x00\x00\x00":  "a message of 16777216 bytes was announced",
		"\x00\x00\x00\x01{": "invalid message",
	} {
		if err := ReadFrame(strings.NewReader(input), new(Request)); !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("ReadFrame(%q) = %v, want %s", input, err, want)
		}
	}
}
