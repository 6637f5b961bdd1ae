package openai

import (
	"errors"
	"io"
	"net/http"
	"strings"
)

// endsWithConnection reports whether a response has neither a length nor chunks, as with Python's http.server. A crash of
// its engine then looks like its end.
func endsWithConnection(resp *http.Response) bool {
	return resp.ProtoMajor < 2 && resp.ContentLength < 0 && len(resp.TransferEncoding) == 0
}

// claimsAnswer reports whether a response says that the model has answered.
func (x *exchange) claimsAnswer(resp *http.Response) bool {
	return resp.StatusCode == http.StatusOK && x.isInference()
}

// checkEnd makes a response that is no event stream end in an error if its content shows that it is unfinished. It
// returns that error at once if the header does.
func (x *exchange) checkEnd(resp *http.Response, mediaType string) error {
	mayBeCut := endsWithConnection(resp)
	if resp.ContentLength > 0 || !x.claimsAnswer(resp) {
		return nil
	}
	// Elsewhere nothing may be the answer: to a custom program's own route, or as the transcription of silence.
	isData := mediaType != "" && !strings.HasPrefix(mediaType, "text/")
	needsBody := exposed("", x.r.Method, x.path) && (generatesText(x.path) || mayBeCut && isData)
	if needsBody && resp.ContentLength == 0 {
		return io.ErrUnexpectedEOF
	}
	followsJSON := mayBeCut && strings.Contains(mediaType, "json") && resp.Header.Get("Content-Encoding") == ""
	if needsBody || followsJSON {
		resp.Body = &endChecker{ReadCloser: resp.Body, awaitsBody: needsBody, followsJSON: followsJSON}
	}
	return nil
}

// endChecker reports io.ErrUnexpectedEOF for a body that is empty, or ends inside an object or an array.
type endChecker struct {
	io.ReadCloser
	awaitsBody  bool
	followsJSON bool

	depth             int
	inString, escaped bool
}

func (c *endChecker) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	c.awaitsBody = c.awaitsBody && n == 0
	if c.followsJSON {
		c.follow(p[:n])
	}
	if errors.Is(err, io.EOF) && (c.awaitsBody || c.depth > 0) {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func (c *endChecker) follow(text []byte) {
	for _, b := range text {
		switch {
		case c.escaped:
			c.escaped = false
		case b == '"':
			c.inString = !c.inString
		case c.inString:
			c.escaped = b == '\\'
		case b == '{' || b == '[':
			c.depth++
		case b == '}' || b == ']':
			c.depth--
		}
	}
}
