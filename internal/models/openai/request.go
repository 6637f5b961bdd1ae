package openai

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"mime"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// Limits of a request's body.
const (
	maxJSON     = 64 << 20  // bytes; images and audio may be inlined
	maxUpload   = 512 << 20 // bytes of any other body
	readTimeout = 30 * time.Second
)

// request is the body of a request: a JSON object, an upload, or nothing.
type request struct {
	model  string // as the client names it
	stream bool

	raw    []byte
	json   object     // fields is nil unless raw is a JSON object
	upload *spoolFile // a body that is not JSON
	spool  *spoolFile // a JSON body that is too large for memory; see spill

	sharesSpool bool // spool is that of selection.original, and must stay as it is
}

func (q *request) close() {
	q.upload.close()
	if !q.sharesSpool {
		q.spool.close()
	}
}

// bodyReader enforces the limits of a body while it is read.
type bodyReader struct {
	body     io.Reader
	conn     *http.ResponseController
	admitted *admission
	onDisk   bool
	size     int64
	err      error // It is kept because parsers hide the errors of their readers.
}

func (b *bodyReader) Read(p []byte) (n int, err error) {
	if b.err != nil {
		return 0, b.err
	}
	if b.onDisk { // Extend the deadline at each read, so that only a stalled upload times out.
		_ = b.conn.SetReadDeadline(time.Now().Add(readTimeout))
	}
	n, b.err = b.body.Read(p)
	b.size += int64(n)
	switch {
	case b.err == nil:
	case errors.Is(b.err, io.EOF):
		_ = b.conn.SetReadDeadline(time.Time{})
	default:
		b.err = invalid("cannot read the request's body: %s", b.err)
	}
	err = b.checkSize(b.size)
	if err == nil {
		err = b.admitted.reserveBytes(n, b.onDisk)
	}
	if err != nil {
		n, b.err = 0, err
	}
	return n, b.err
}

func (b *bodyReader) checkSize(size int64) error {
	kind, limit := "a JSON body", int64(maxJSON)
	if b.onDisk {
		kind, limit = "an upload", maxUpload
	}
	if size <= limit {
		return nil
	}
	return &Error{
		Status:  http.StatusRequestEntityTooLarge,
		Code:    "request_too_large",
		Message: fmt.Sprintf("the request is too large: %s may have at most %d MiB", kind, limit>>20),
	}
}

// readRequest reads the body of the HTTP request x.r into x.req. Uploads and large JSON bodies go to disk.
func (x *exchange) readRequest(w http.ResponseWriter, admitted *admission) error {
	if x.r.ContentLength == 0 {
		return nil
	}
	// Any Content-Type but multipart/form-data may be JSON, because curl -d labels JSON as a URL-encoded form.
	mediaType, params, _ := mime.ParseMediaType(x.r.Header.Get("Content-Type"))
	body := &bodyReader{body: x.r.Body, conn: http.NewResponseController(w), admitted: admitted, onDisk: mediaType == "multipart/form-data"}
	isForm := body.onDisk

	// If the URL names the model, the body may be raw data such as audio. Its first byte tells it from a JSON object.
	if !isForm && x.urlNamesModel() {
		peek := bufio.NewReaderSize(body.body, 16)
		first, _ := peek.Peek(1) // The next read repeats an error.
		body.body, body.onDisk = peek, !bytes.ContainsAny(first, "{ \t\r\n")
	}

	if err := body.checkSize(x.r.ContentLength); err != nil {
		return err
	}
	var err error
	if body.onDisk {
		err = x.blameCompression(x.readUpload(body, isForm, params["boundary"]))
	} else {
		err = x.readJSON(body)
	}
	if body.err != nil && !errors.Is(body.err, io.EOF) {
		return body.err
	}
	return err
}

// urlNamesModel reports whether the URL names the model. The body may then be anything that the engine
// understands.
func (x *exchange) urlNamesModel() bool { return x.modelInPath != "" || x.r.URL.Query().Has("model") }

// prepareForEngine is prepare, and fetches the request's media in between. No lock is held for that.
func (x *exchange) prepareForEngine() (event.RequestArrived, error) {
	arrival, err := x.prepare()
	if err != nil || x.mediaEdits == nil {
		return arrival, err
	}
	if err := x.inlineMedia(x.mediaEdits); err != nil {
		return arrival, err
	}
	x.mediaEdits, x.mediaInlined = nil, true
	return x.prepare()
}

// prepare parses and routes a request that has been read, and returns what the scheduler needs to know of it. If it sets
// x.mediaEdits, it stops early.
func (x *exchange) prepare() (arrival event.RequestArrived, err error) {
	q := &x.req
	if q.spool != nil { // Read a large body back from disk. The lock keeps only one of those in memory at a time.
		x.gateway.memory.parsing.Lock()
		defer x.gateway.memory.parsing.Unlock()
		q.raw = make([]byte, q.spool.size)
		if _, err := q.spool.file.ReadAt(q.raw, 0); err != nil {
			return arrival, x.uploadError(err)
		}
	}
	var parseErr error
	if q.raw != nil {
		parseErr = x.blameCompression(q.parse())
	}
	if parseErr != nil {
		if !x.urlNamesModel() || isResponsesPath(x.path) {
			return arrival, parseErr
		}
		*q = request{raw: q.raw, spool: q.spool} // Discard the partial parse, and forward the body unchanged.
	}

	if err := x.route(); err != nil {
		return arrival, err
	}
	if err := cmp.Or(x.checkPresets(parseErr), x.checkReadable(parseErr)); err != nil {
		return arrival, err
	}
	m := x.model
	if m.IsRemote() {
		if err := x.checkForRemote(parseErr); err != nil {
			return arrival, err
		}
	}
	if isPooling(m.Kind) && generatesText(x.path) { // Its owner has said so. Any other kind may be a wrong guess.
		return arrival, wrongKind(m, apitype.KindChat)
	}
	// A model that cannot start is still served by an engine that it already has, unless it is a LoRA adapter (m.Base).
	// The ticket is created only to check for such an engine, and queues nothing. A selector has other targets.
	if m.UnreadyReason != "" && !x.chooses() && (m.Base != "" || !x.gateway.Endpoint.NewTicket(m, event.RequestArrived{}).HasEngine()) {
		return arrival, Refusal(work.CodeUnavailable, "model "+m.Name+" cannot start: "+x.gateway.Endpoint.WhyUnready(m), time.Second)
	}

	if !x.mediaInlined {
		if x.mediaEdits, err = x.findMedia(); err != nil || x.mediaEdits != nil {
			if q.spool != nil {
				q.raw, q.json = nil, object{}
			}
			return arrival, err
		}
	}
	x.noteRelayedScope()
	if x.selection != nil {
		x.keepOriginal()
	}
	q.applyPresets(m, x.modelInPath)
	x.describeCall()
	arrival = x.describeArrival()
	x.describeContextRequest(arrival.PromptTokens)
	return arrival, x.spill()
}

// describeArrival estimates a request for the scheduler and the rate limits.
func (x *exchange) describeArrival() event.RequestArrived {
	q := &x.req
	arrival := event.RequestArrived{
		PromptTokens: q.promptTokens(),
		Worker:       event.WorkerID(x.worker),
		Engine:       x.replica,
		Tenant:       x.caller.Tenant,
		Key:          x.caller.Key,
		Unstreamed:   !q.stream,
		Weight:       x.caller.Weight,
		CannotPause:  x.path == "/generate" && q.cannotResume(),
	}
	// reservedTokens counts against the rate limits until the actual usage is known. It has a margin, because the
	// estimate knows neither the tokenizer nor the chat template.
	x.reservedTokens = arrival.PromptTokens*3/2 + 32
	if generatesText(x.path) {
		const defaultMaxTokens = 1024
		maxPerChoice := q.maxNumber(maxTokensFields()...)
		choices := max(q.maxNumber("n", "n_cmpl"), 1)
		arrival.AffinityKey = q.affinityKey(x.caller.Tenant)
		arrival.MaxTokens = maxPerChoice * choices
		x.reservedTokens += cmp.Or(maxPerChoice, defaultMaxTokens) * choices
	}
	return arrival
}

func (q *request) parse() (err error) {
	if q.json, err = parseObject(q.raw); err != nil {
		return invalid(`expected a JSON object such as {"model": …, "messages": […]}, or a multipart form: %s`,
			strings.TrimPrefix(err.Error(), "jsontext: "))
	}
	var options struct{}
	for _, field := range []struct {
		name, expected string
		target         any
	}{{"model", "a string", &q.model}, {"stream", "true or false", &q.stream}, {"stream_options", "an object", &options}} {
		if raw := q.json.fields[field.name]; raw != nil && json.Unmarshal(raw, field.target) != nil {
			return &Error{
				Status:  http.StatusBadRequest,
				Param:   field.name,
				Code:    "invalid_type",
				Message: fmt.Sprintf("%s: expected %s, got %s", field.name, field.expected, truncate(string(raw))),
			}
		}
	}
	return nil
}

// maxNumber returns the largest value among the named fields, or 0. Engines also accept numbers in strings.
func (q *request) maxNumber(names ...string) (largest int) {
	for _, name := range names {
		if n, _ := strconv.ParseFloat(string(bytes.Trim(q.json.fields[name], `"`)), 64); n > 0 {
			largest = max(largest, int(min(n, 1<<20)))
		}
	}
	return largest
}

// cannotResume reports whether SGLang would abort a request to its own API in a pause, as it does with beam searches and
// with prompts that are given as embeddings (retract_all in srt/managers/schedule_batch.py).
func (q *request) cannotResume() bool {
	embeds := q.json.fields["input_embeds"]
	return len(embeds) > 0 && string(embeds) != "null" || bytes.Contains(q.json.fields["sampling_params"], []byte(`"beam_width"`))
}

// promptTokens estimates the length of the prompt, at four bytes of the body per token.
func (q *request) promptTokens() (n int) {
	const mediaBytes = 4096 // An inlined image or sound counts as this much text.
	for text := range bytes.SplitSeq(q.raw, []byte(`"`)) {
		if len(text) > mediaBytes && isBase64(text[:mediaBytes]) {
			text = text[:mediaBytes]
		}
		n += len(text)
	}
	return n / 4
}

// isBase64 tells encoded media from text, which has spaces or characters beyond ASCII. JSON may write such
// characters as \uXXXX, so many escapes also indicate text. A few do not: some encoders escape base64's plus signs.
func isBase64(text []byte) bool {
	return !bytes.ContainsFunc(text, func(r rune) bool { return r == ' ' || r > '~' }) && bytes.Count(text, []byte(`\u`)) < len(text)/16
}

// affinityKey returns a hash that is the same for all turns of a conversation, or 0 if there is no prompt. It covers
// the text up to the first user message, but no other fields, because clients move cache_control from turn to turn.
func (q *request) affinityKey(tenant string) uint64 {
	const promptPrefix = 256               // bytes of a plain prompt, which has no boundary between turns
	h, f := crc32.NewIEEE(), q.json.fields // CPUs accelerate it, and a collision costs at most a prefill.
	_, _ = io.WriteString(h, tenant)       // A hash cannot fail.
	switch {
	case q.json.text("prompt_cache_key") != "":
		h.Write(f["prompt_cache_key"])
	case f["messages"] != nil:
		writeOpening(h, f["messages"])
	case f["input"] != nil:
		writeOpening(h, f["input"])
	case f["prompt"] != nil:
		h.Write(f["prompt"][:min(len(f["prompt"]), promptPrefix)])
	default:
		return 0
	}
	return uint64(h.Sum32())
}

// writeOpening writes the text of a conversation up to and including its first user message.
func writeOpening(w io.Writer, messages []byte) {
	if messages[0] == '"' {
		_, _ = w.Write(messages) // w is a hash, which cannot fail.
		return
	}
	for message := range skimElements(messages) {
		content := skimField(message, `"content"`)
		if bytes.HasPrefix(content, []byte(`"`)) {
			_, _ = w.Write(content)
		}
		for part := range skimElements(content) {
			_, _ = w.Write(skimField(part, `"text"`))
		}
		if string(skimField(message, `"role"`)) == `"user"` {
			return
		}
	}
}

// lingerTimeout is how long the rest of a rejected body is discarded.
const lingerTimeout = 5 * time.Second

// reject responds with an error while the client may still be sending. The error is flushed at once. The body is then
// discarded for a while, because many clients read no response until they have sent it all.
func reject(w http.ResponseWriter, r *http.Request, err error) {
	const drainedByServer = 256 << 10 // net/http discards this much by itself
	if r.ContentLength >= 0 && r.ContentLength < drainedByServer {
		writeError(w, r, asError(err))
		return
	}
	conn := http.NewResponseController(w)
	_ = conn.EnableFullDuplex() // HTTP/2 is always full duplex.
	if r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close")
	}
	writeError(w, r, asError(err))
	if r.ProtoMajor == 1 && conn.Flush() == nil && conn.SetReadDeadline(time.Now().Add(lingerTimeout)) == nil {
		_, _ = io.Copy(io.Discard, r.Body) // It ends with the deadline or when the client gives up.
	}
}
