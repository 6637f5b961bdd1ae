package input

import (
	"bytes"
	"io"
	"strings"
	"unicode/utf8"
)

// Secret returns the value that a file of a password, token or key holds: without a byte-order
// mark and without line breaks at either end. Errors never show the value.
func Secret(path string, b []byte) (string, error) {
	b, err := io.ReadAll(decode(bytes.NewReader(b)))
	if err != nil || !utf8.Valid(b) {
		return "", errorAt(path, 0, notUTF8)
	}
	value := string(b)
	end := len(strings.TrimRight(value, " \t\r\n"))
	if lineEnd := strings.IndexAny(value[end:], "\r\n"); lineEnd >= 0 { // spaces on the last line are kept
		value = value[:end+lineEnd]
	}
	return strings.TrimLeft(value, "\r\n"), nil
}
