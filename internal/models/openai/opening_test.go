package openai

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOpeningOfAStream(t *testing.T) {
	const goesOn = 0
	for text, want := range map[string]int{
		`data: {"error":{"message":"a","code":503}}` + "\r\n":                                                  503,
		`data: {"object":"error","code":400}` + "\n":                                                           400,
		`data: {"error":{"message":"maximum context length is 4"}}` + "\n":                                     400,
		"event: error\ndata: broken\n":                                                                         502,
		`data: {"type":"message_start"}` + "\n\n" + `data: {"error":{"type":"rate_limit_error"}}` + "\n":       429,
		`data: {"type":"response.created"}` + "\n\n" + `data: {"type":"response.failed"}` + "\n":               502,
		`data: {"error":null,"choices":[{"text":"error"}]}` + "\n":                                             goesOn,
		`data: {"type":"message_start"}` + "\n\n" + `data: {"type":"content_block_start"}` + "\n":              goesOn,
		`data: {"choices":[{"delta":{"role":"a"}}]}` + "\n\n" + `data: {"choices":[{"delta":{"x":1}}]}` + "\n": goesOn,
		"data: words\r\r": goesOn,
		"p":               goesOn, // Plain text need not end a line.
	} {
		isPeeking := true
		rest := atEnd(func() { unittest.Equal(t, text+": it waits for more", isPeeking, false) })
		resp := engineResponse(http.StatusOK, "text/event-stream", io.MultiReader(iotest.OneByteReader(strings.NewReader(text)), rest))
		failure, err := peekOpening(&resp)
		isPeeking = false
		unittest.Contains(t, text, err, "")
		if failure == nil {
			failure = &Error{}
		}
		unittest.Equal(t, text, failure.Status, want)
		body, _ := io.ReadAll(resp.Body)
		unittest.Equal(t, "the body afterwards", string(body), text)
	}
	cut := engineResponse(http.StatusOK, "text/event-stream", strings.NewReader(`data: {"type":"message_start"}`+"\n\n"))
	_, err := peekOpening(&cut)
	unittest.Contains(t, "an engine that ends after its preamble", err, "EOF")
}

func FuzzOpeningKeepsTheBody(f *testing.F) {
	f.Add(": a\n\nevent: error\ndata: {\"error\":{\"code\":\"500\"}}")
	f.Add("data: {\"type\":\"response.failed\",\"response\":1}\r\r")
	f.Fuzz(func(t *testing.T, text string) {
		resp := engineResponse(http.StatusOK, "text/event-stream", iotest.HalfReader(strings.NewReader(text)))
		if _, err := peekOpening(&resp); err == nil {
			body, _ := io.ReadAll(resp.Body)
			unittest.Equal(t, "the body", string(body), text)
		}
	})
}
