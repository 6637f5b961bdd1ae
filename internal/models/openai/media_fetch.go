package openai

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/site/egress"
)

// Limits on the media that the gateway fetches for one request.
const (
	maxMediumBytes = 256 << 20
	maxMediaBytes  = maxUpload / 4 * 3 // In base64 they are then no larger than an upload.
	mediaAhead     = 8                 // URLs that are open at a time

	// All of a request's media must arrive within mediaTimeout, and a second more for each MiB.
	mediaTimeout     = time.Minute
	mediaTimePerByte = time.Second / (1 << 20)
)

// codeMediaHost is the code of an error that is the fault of neither the client nor the model.
const codeMediaHost = "media_unavailable"

func mediaError(format string, args ...any) *Error {
	return &Error{Status: http.StatusBadRequest, Code: "invalid_media", Message: "cannot use the request's media: " + fmt.Sprintf(format, args...)}
}

// mediaType returns a Content-Type without its parameters, or "" unless it is that of a picture, a sound or a video.
func mediaType(header string) string {
	name, _, _ := mime.ParseMediaType(header) // Its result needs no escaping in JSON or in a URL.
	if family, _, _ := strings.Cut(name, "/"); family == "image" || family == "audio" || family == "video" {
		return name
	}
	return ""
}

// mediaTransport allows what both the server and the model's own command do.
type mediaTransport struct {
	policy  egress.Policy
	domains []string // see engine.MediaRules
}

// These are faults of a URL, for which no retry helps.
var (
	errOtherDomain      = errors.New("the model's --allowed-media-domains does not list that host")
	errOtherScheme      = errors.New("it redirects to a URL that is neither http nor https")
	errTooManyRedirects = errors.New("stopped after 10 redirects")
)

func limitRedirects(_ *http.Request, via []*http.Request) error {
	if len(via) >= 10 {
		return errTooManyRedirects
	}
	return nil
}

// RoundTrip implements http.RoundTripper.
func (t mediaTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	isHost := func(domain string) bool { return strings.EqualFold(domain, r.URL.Hostname()) }
	switch {
	case len(t.domains) > 0 && !slices.ContainsFunc(t.domains, isHost):
		return nil, errOtherDomain
	case !t.policy.MayAllow(r.URL):
		return nil, egress.ErrRefused
	case r.URL.Scheme != "http" && r.URL.Scheme != "https":
		return nil, errOtherScheme
	}
	return t.policy.RoundTrip(r)
}

// mediaWriter writes a body with its edits.
type mediaWriter struct {
	x       *exchange
	out     *bufio.Writer // It remembers its errors.
	left    int64         // bytes of media
	due     time.Time     // when timeout fires
	timeout *time.Timer
}

// inlineMedia replaces the request by one that has the edits. The media pass straight to disk, and stay there: see mediaFile.
func (x *exchange) inlineMedia(edits []mediaEdit) error {
	ctx, cancel := context.WithCancelCause(x.r.Context())
	defer cancel(nil)
	old := x.req
	if x.withURLs == nil && slices.ContainsFunc(edits, func(e mediaEdit) bool { return e.url != nil }) {
		x.withURLs = &request{raw: old.raw, spool: old.spool, sharesSpool: old.sharesSpool}
	} else {
		defer old.close()
	}
	original := io.NewSectionReader(bytes.NewReader(old.raw), 0, int64(len(old.raw)))
	if old.spool != nil {
		original = io.NewSectionReader(old.spool.file, 0, old.spool.size)
	}
	spool, err := x.gateway.newSpoolFile()
	if x.req = (request{model: old.model, spool: spool}); err != nil {
		return x.uploadError(err)
	}

	w := &mediaWriter{x: x, out: bufio.NewWriterSize(spool, 64<<10), left: maxMediaBytes, due: time.Now().Add(mediaTimeout)}
	w.timeout = time.AfterFunc(mediaTimeout, func() { cancel(context.DeadlineExceeded) })
	defer w.timeout.Stop()
	transport := mediaTransport{egress.Policy{Public: true, Allow: x.gateway.MediaHosts}, x.base().Media.Domains}
	client := &http.Client{Transport: transport, CheckRedirect: limitRedirects}
	var sources []*mediaSource
	var copied int64
	for i, edit := range edits {
		for _, next := range edits[len(sources):min(i+mediaAhead, len(edits))] {
			sources = append(sources, openMedia(ctx, client, next.url))
		}
		if _, err := io.Copy(w.out, io.NewSectionReader(original, copied, edit.start-copied)); err != nil {
			return x.uploadError(err)
		}
		copied = edit.end
		if edit.url == nil {
			_, _ = w.out.Write(edit.text)
		} else if err := sources[i].read(ctx, func(m *medium) error { return w.writeMedium(edit, m) }); err != nil {
			return x.fetchError(edit.url, cmp.Or(context.Cause(ctx), err))
		}
		sources[i] = nil
	}
	_, err = io.Copy(w.out, io.NewSectionReader(original, copied, original.Size()-copied))
	return x.uploadError(cmp.Or(err, w.out.Flush()))
}

// writeMedium writes the value that replaces a URL. After an error it has written nothing, so it can be called again.
func (w *mediaWriter) writeMedium(edit mediaEdit, m *medium) error {
	limit := min(w.left, maxMediumBytes)
	if m.length > limit {
		return errMediaTooLarge()
	}
	head, n := m.head, len(m.head)
	var reference string
	var restLength int64
	if n == inlinedMediaBytes {
		var err error
		if reference, restLength, err = w.x.storeMedia(&progressReader{io.LimitReader(m.rest, limit+1-int64(n)), w}); err != nil {
			return err
		}
	}
	if w.left -= int64(n) + restLength; int64(n)+restLength > limit {
		return errMediaTooLarge()
	}
	if err := w.x.admitted.reserveBytes(base64.StdEncoding.EncodedLen(n), true /* onDisk */); err != nil {
		return err
	}
	contentType := cmp.Or(sniffMedia(head), mediaType(m.contentType), edit.family+"/unknown")
	before, after := `"data:`+contentType+`;base64,`, `"`
	switch edit.form {
	case asDataURL:
	case asBase64:
		before = `"`
	case asSource:
		before, after = `{"type":"base64","media_type":"`+contentType+`","data":"`, `"}`
	}
	_, _ = w.out.WriteString(before + base64.StdEncoding.EncodeToString(head) + reference + after)
	return nil
}

// progressReader postpones the timeout for what it reads.
type progressReader struct {
	body io.Reader
	w    *mediaWriter
}

func (r *progressReader) Read(p []byte) (int, error) {
	n, err := r.body.Read(p)
	r.w.due = r.w.due.Add(time.Duration(n) * mediaTimePerByte)
	r.w.timeout.Reset(min(time.Until(r.w.due), mediaTimeout)) // A host that stalls saves up no time.
	return n, err
}

func errMediaTooLarge() *Error {
	return &Error{
		Status: http.StatusRequestEntityTooLarge,
		Code:   "request_too_large",
		Message: fmt.Sprintf("the request is too large: a URL may have at most %d MiB of media, and all its URLs %d MiB together",
			maxMediumBytes>>20, maxMediaBytes>>20),
	}
}

// fetchError names only the URL's host. The rest may be a secret, and errors go into the request log.
func (x *exchange) fetchError(u *url.URL, err error) error {
	host := truncate(u.Host)
	hostError := func(status int, what string) error {
		return &Error{
			Status: status, Code: codeMediaHost, RetryAfter: time.Second, cause: "the host of its media has failed",
			Message: "cannot fetch the request's media: " + host + what + ": retry the request, or send a data URL",
		}
	}
	switch {
	case isOwnError(err):
		return x.uploadError(err)
	case errors.Is(err, egress.ErrRefused):
		return mediaError("%s, or a host to which it redirects, is not on the public internet: "+
			"send a data URL, or ask an admin to add it to media_hosts", host)
	case isTimeout(err):
		return hostError(http.StatusGatewayTimeout, fmt.Sprintf(" did not deliver them within %s, and 1s more for each MiB", mediaTimeout))
	case isHostFault(err):
		return hostError(http.StatusBadGateway, ": "+egress.Redact(err).Error())
	default:
		return mediaError("%s: %s", host, egress.Redact(err))
	}
}
