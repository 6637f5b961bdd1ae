package openai

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// Engines send a stream's status before they have run the model, so a 200 may go on with an error. A selector therefore reads
// a response up to its first content before the client gets any.

// maxOpening is how much of a stream is read for that. The Responses API repeats the request's tools in its first events.
const maxOpening = 256 << 10

// peekFailure returns the error with which a response of status 200 begins, or nil. It leaves the body readable. err is set if
// the response breaks off before any content.
func (x *exchange) peekFailure(resp *http.Response) (failure *Error, err error) {
	switch {
	case !x.claimsAnswer(resp) || resp.Header.Get("Content-Encoding") != "":
	case strings.HasPrefix(strings.ToLower(resp.Header.Get("Content-Type")), "text/event-stream"):
		return peekOpening(resp)
	case resp.ContentLength > 0 && resp.ContentLength <= maxErrorBytes:
		return failureIn(peekError(resp), false /* isNamedError */), nil
	}
	return nil, nil
}

func peekOpening(resp *http.Response) (*Error, error) {
	var read []byte
	var o opening
	var err error
	for piece := make([]byte, minRead); !o.isOver && err == nil && len(read) < maxOpening; {
		var n int
		n, err = resp.Body.Read(piece)
		read = append(read, piece[:n]...)
		o.scan(read, errors.Is(err, io.EOF))
	}
	if !o.isOver && err != nil && (!errors.Is(err, io.EOF) || endsWithConnection(resp)) {
		return nil, err
	}
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(read), resp.Body), resp.Body} // The next read repeats an error.
	return o.failure, nil
}

// opening follows the start of an event stream.
type opening struct {
	scanned      int // bytes
	events       int
	isNamedError bool // the present event's name is "error"

	isOver  bool
	failure *Error
}

// scan takes all that has been read so far.
func (o *opening) scan(read []byte, atEnd bool) {
	for line := range bytes.Lines(read[o.scanned:]) {
		isWhole := atEnd || lineEnd(line) >= 0
		isSyntax := slices.ContainsFunc([]string{"data:", "event:", "id:", "retry:", ":", "\r\n", "\n"}, func(field string) bool {
			return bytes.HasPrefix(line, []byte(field)) || !isWhole && strings.HasPrefix(field, string(line))
		})
		if o.isOver = !isSyntax; o.isOver || !isWhole {
			return
		}
		o.scanned += len(line)
		if name, isName := bytes.CutPrefix(line, []byte("event:")); isName {
			o.isNamedError = string(bytes.TrimSpace(name)) == "error"
		}
		if data, isData := bytes.CutPrefix(line, []byte("data:")); isData {
			o.failure = failureIn(data, o.isNamedError)
			o.events++
			if o.isOver = o.failure != nil || !o.isPreamble(data) || line[len(line)-1] == '\r'; o.isOver {
				return
			}
		}
	}
}

// isPreamble reports whether an event only announces an answer.
func (o *opening) isPreamble(data []byte) bool {
	var e streamEvent
	if json.Unmarshal(data, &e) != nil {
		return false
	}
	if len(e.Choices) > 0 {
		return o.events == 1 && !e.hasToken() && e.Choices[0].FinishReason == "" && bytes.Contains(data, []byte(`"role"`))
	}
	return slices.Contains([]string{"ping", "message_start", "response.created", "response.in_progress"}, e.Type)
}

// failureIn returns the error that an event's data or a document stands for, with the status that it would have had, or nil.
func failureIn(data []byte, isNamedError bool) *Error {
	o, _ := parseObject(data) // Anything else has no fields.
	isFailed := o.text("type") == "response.failed"
	if isFailed {
		data = o.fields["response"]
		o, _ = parseObject(data)
	}
	details, err := parseObject(o.fields["error"])
	if err != nil {
		if details = o; !isFailed && !isNamedError && o.text("error") == "" && o.text("type") != "error" && o.text("object") != "error" {
			return nil
		}
	}
	e := parseEngineError(http.StatusBadGateway, data)
	switch status, _ := strconv.Atoi(string(bytes.Trim(details.fields["code"], `"`))); {
	case status >= http.StatusBadRequest && status < 600: // as in vLLM, SGLang and llama.cpp
		e.Status = status
	case e.Code == codeContextLength || cmp.Or(details.text("type"), e.Code) == "invalid_request_error":
		e.Status = http.StatusBadRequest
	case details.text("type") == "rate_limit_error":
		e.Status = http.StatusTooManyRequests
	}
	return e
}
