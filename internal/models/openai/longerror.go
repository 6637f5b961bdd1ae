package openai

import (
	"bytes"
	"io"
	"strings"
)

// maxRelayedError is the length at which an engine's error is cut. Some quote the whole request, pictures included.
const maxRelayedError = 64 << 10

const cutMark = "… [cut by gpupool]"

// readError reads an engine's error, or its start if it is too long. JSON stays valid.
func readError(body io.Reader) (text []byte, isCut bool, err error) {
	text, err = io.ReadAll(io.LimitReader(body, maxRelayedError+1))
	if len(text) <= maxRelayedError {
		return text, false, err
	}
	if closed := closeJSON(text); closed != nil {
		return closed, true, nil
	}
	return append(bytes.ToValidUTF8(text, nil), cutMark...), true, nil
}

// closeJSON completes the start of a JSON object or array, and keeps what there is of a field's text. It returns nil for
// anything else.
func closeJSON(head []byte) []byte {
	d := newDecoder(head)
	for {
		if _, err := d.ReadToken(); d.StackDepth() == 0 {
			return nil
		} else if err != nil {
			break
		}
	}
	end := d.InputOffset()
	closed := bytes.Clone(head[:end])
	if kind, tokens := d.StackIndex(d.StackDepth()); kind == '{' && tokens%2 == 1 { // A name lacks its value.
		closed = append(append(closed, ':'), jsonString(startOfText(head[end:])+cutMark)...)
	}
	for depth := d.StackDepth(); depth > 0; depth-- {
		closing := byte(']')
		if kind, _ := d.StackIndex(depth); kind == '{' {
			closing = '}'
		}
		closed = append(closed, closing)
	}
	return closed
}

// startOfText decodes a field's string that lacks its end, and perhaps a part of its last character.
func startOfText(afterName []byte) string {
	quoted := string(bytes.TrimLeft(afterName, ": \t\r\n"))
	for drop := range min(len(quoted), len(`\u0000`)) {
		if text := unquote([]byte(quoted[:len(quoted)-drop] + `"`)); text != "" {
			return strings.TrimRight(text, "\ufffd")
		}
	}
	return ""
}

// restoreErrorType gives a JSON error the type that it may have lost with its end.
func restoreErrorType(body []byte, errorType string) []byte {
	o, err := parseObject(body)
	inner, innerErr := parseObject(o.fields["error"])
	if err != nil || innerErr != nil || inner.fields["type"] != nil {
		return body
	}
	o.setPath("error.type", jsonString(errorType))
	return o.encode()
}
