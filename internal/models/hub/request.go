package hub

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/lazyregexp"
	"github.com/gpupool/gpupool/internal/site/program"
)

// ErrUnreachable means that the hub was not asked or did not answer, so a cached copy is the best there is.
var ErrUnreachable = errors.New("the hub cannot be reached")

// transient is a failure that another attempt may not meet.
type transient struct {
	error
	offline bool          // no connection was made
	wait    time.Duration // that the hub asked for
}

func (transient) Unwrap() error { return ErrUnreachable }

// A request is given up after maxAttempts that brought no new byte, which is about 40 s of pauses. A hub that has
// never answered gets fewer, because the machine may be offline and the model cached.
const maxAttempts, firstAttempts = 10, 4

// get copies a path of the hub to w, from one offset up to another or to its end. It resumes after any transient failure.
func (r *Repo) get(ctx context.Context, path string, w io.Writer, from, to int64) (http.Header, error) {
	for failures := 1; ; failures++ {
		header, copied, err := r.attempt(ctx, path, w, from, to)
		t, again := errors.AsType[transient](err)
		if !again || ctx.Err() != nil {
			return header, cmp.Or(ctx.Err(), err)
		}
		if buffer, ok := w.(*bytes.Buffer); ok && to == anyLength { // The API's next answer may differ.
			buffer.Reset()
		} else if copied > 0 {
			from, failures = from+copied, 1
		}
		if failures == maxAttempts || failures >= firstAttempts && r.Commit == "" && t.offline {
			return nil, fmt.Errorf("%w; check the network, HTTPS_PROXY and HF_ENDPOINT, and run the same command again, which resumes", err)
		}
		pause := max(t.wait, min(time.Second/8<<failures, 8*time.Second))
		fmt.Fprintf(r.log, "%s; trying again in %s\n", err, pause)
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// watchedBody postpones a deadline at each read, and tells the network's errors from the disk's.
type watchedBody struct {
	io.Reader
	postpone func()
}

func (b watchedBody) Read(p []byte) (int, error) {
	b.postpone()
	n, err := b.Reader.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = transient{error: fmt.Errorf("the download stopped: %w", err)}
	}
	return n, err
}

func (r *Repo) attempt(ctx context.Context, path string, w io.Writer, from, to int64) (_ http.Header, copied int64, _ error) {
	if slices.Contains([]string{"1", "true", "yes", "on"}, strings.ToLower(program.Getenv(r.env, "HF_HUB_OFFLINE"))) {
		return nil, 0, fmt.Errorf("%w, because HF_HUB_OFFLINE is set", ErrUnreachable)
	}
	idle, _ := time.ParseDuration(program.Getenv(r.env, "HF_HUB_DOWNLOAD_TIMEOUT") + "s") // Anything else means the default.
	idle = cmp.Or(max(idle, 0), 10*time.Second)
	if to == anyLength { // The API may think for longer than a file server.
		idle = max(idle, 20*time.Second)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	deadline := time.AfterFunc(idle, func() { cancel(fmt.Errorf("no data for %s (HF_HUB_DOWNLOAD_TIMEOUT)", idle)) })
	defer deadline.Stop()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, site(r.env)+path, nil)
	if err != nil {
		return nil, 0, fmt.Errorf("expected a URL in HF_ENDPOINT: %w", err)
	}
	saved, _ := os.ReadFile(resolveDir(r.env, "HF_TOKEN_PATH", "HF_HOME/token", "XDG_CACHE_HOME/huggingface/token", "HOME/.cache/huggingface/token")) // Most models need none.
	if token := strings.TrimSpace(cmp.Or(program.Getenv(r.env, "HF_TOKEN"), program.Getenv(r.env, "HUGGING_FACE_HUB_TOKEN"), string(saved))); token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	if from > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", from))
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, 0, transient{error: fmt.Errorf("%w: %w", ErrUnreachable, err), offline: !errors.Is(err, io.EOF) && !errors.Is(err, syscall.ECONNRESET)}
	}
	defer resp.Body.Close()
	body := watchedBody{resp.Body, func() { deadline.Reset(idle) }}
	switch resp.StatusCode {
	case http.StatusPartialContent:
	case http.StatusOK: // It ignores ranges.
		_, err = io.CopyN(io.Discard, body, from)
	default:
		err = r.refusal(resp)
	}
	if err == nil {
		copied, err = io.CopyN(w, body, to-from)
	}
	if errors.Is(err, io.EOF) {
		if to == anyLength {
			return resp.Header, copied, nil
		}
		err = transient{error: fmt.Errorf("%s ended after %d of %d bytes", path, from+copied, to)}
	}
	return resp.Header, copied, err
}

// anyLength is the end of a response whose size is not known, which is as much as the API may send.
const anyLength = 64<<20 - 1

// waitSeconds finds the seconds of Retry-After, or else those of the hub's RateLimit header.
var waitSeconds = lazyregexp.New(`(?:^|\bt=)(\d+)`)

func (r *Repo) refusal(resp *http.Response) error {
	// The hub answers 401 for a model that does not exist, so as not to reveal private ones.
	switch status, code := resp.StatusCode, resp.Header.Get("X-Error-Code"); {
	case code == "GatedRepo":
		return r.gated()
	case code == "RevisionNotFound":
		return fmt.Errorf("%s has no branch, tag or commit %s: check its spelling, or leave it out", r.ID, r.Revision)
	case status == http.StatusUnauthorized || status == http.StatusForbidden || status == http.StatusNotFound:
		return fmt.Errorf("%s was not found at %s (%s): check the spelling, and for a private or gated model set HF_TOKEN", r.ID, site(r.env), resp.Status)
	}
	t := transient{error: fmt.Errorf("%s answered %s", resp.Request.URL.Host, resp.Status)}
	asked := resp.Header.Get("Retry-After")
	if resp.StatusCode == http.StatusTooManyRequests { // Other responses have this header too.
		asked += " " + resp.Header.Get("Ratelimit")
	}
	if seconds := waitSeconds().FindStringSubmatch(asked); seconds != nil {
		t.wait, _ = time.ParseDuration(seconds[1] + "s") // An overflow is no wait.
	}
	return t
}

func (r *Repo) gated() error {
	return fmt.Errorf("%[1]s is gated: accept its terms at %[2]s/%[1]s, create a token at %[2]s/settings/tokens, and run this again after export HF_TOKEN=TOKEN", r.ID, site(r.env))
}
