package eventstream

import (
	"bufio"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func readAll(stream io.Reader, maxBytes int) (lines []string, _ error) {
	for line, err := range Data(stream, maxBytes) {
		if err != nil {
			return lines, err
		}
		lines = append(lines, line)
	}
	return lines, nil
}

func TestFormsOfAStream(t *testing.T) {
	for _, stream := range []string{
		"data: a\n\ndata: b\n\n", "data:a\r\n\r\ndata: b \r\n\r\n", "data: a\ndata: b\n", "data: a\n\ndata: b",
		"\n: wait\n\n\n\nevent: ping\n\ndata:\n\ndata: a\n\n<html>\n\nevent: error\ndata: b\n\n",
	} {
		got, err := readAll(iotest.OneByteReader(strings.NewReader(stream)), 100)
		unittest.Equal(t, stream, []any{got, err}, []any{[]string{"a", "b"}, nil})
	}
}

// The limit is that of one event, and may exceed the library's default of 64 KiB.
func TestLimit(t *testing.T) {
	const limit = 100_000
	event := func(n int) string { return "data: " + strings.Repeat("x", n) + "\n\n" }
	got, err := readAll(strings.NewReader(event(limit-10)+event(limit-10)+event(limit)), limit)
	if len(got) != 2 || !errors.Is(err, bufio.ErrTooLong) {
		t.Errorf("got %d events and the error %v", len(got), err)
	}
}

// A load test takes the time of each event.
func TestEventDoesNotWaitForTheNext(t *testing.T) {
	for _, event := range []string{"data: a\n\n", "data: a\r\n\r\n"} {
		rest := strings.NewReader("data: b\n\n")
		for data, err := range Data(io.MultiReader(strings.NewReader(event), rest), 100) {
			unittest.Equal(t, event, []any{data, err}, []any{"a", nil})
			break
		}
		unittest.Equal(t, event, int64(rest.Len()), rest.Size())
	}
}

func TestBrokenStream(t *testing.T) {
	got, err := readAll(io.MultiReader(strings.NewReader("data: a\n\ndata: b"), iotest.ErrReader(io.ErrUnexpectedEOF)), 100)
	unittest.Equal(t, "a cut event", []any{got, err}, []any{[]string{"a"}, io.ErrUnexpectedEOF})
}
