// Package eventstream reads the server-sent events of inference engines, whose data is one JSON value on a line.
// It holds one event at a time.
package eventstream

import (
	"io"
	"iter"
	"strings"

	"github.com/tmaxmax/go-sse"
)

// Data yields each line of data that is not blank. It ends with an error if the stream breaks, or if an event exceeds
// maxBytes.
//
// It is more lenient than the standard. An engine that fails may omit the blank line after its error, so the end of the
// stream also ends an event.
func Data(stream io.Reader, maxBytes int) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for event, err := range sse.Read(io.MultiReader(stream, strings.NewReader("\n\n")), &sse.ReadConfig{MaxEventSize: maxBytes}) {
			if err != nil {
				yield("", err)
				return
			}
			for line := range strings.Lines(event.Data) {
				if line = strings.TrimSpace(line); line != "" && !yield(line, nil) {
					return
				}
			}
		}
	}
}
