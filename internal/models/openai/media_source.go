package openai

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/site/egress"
)

// Like vLLM (connections.py), the gateway asks a host three times if it fails: object stores throttle with 503.
const (
	mediaAttempts   = 3
	mediaRetryPause = 250 * time.Millisecond // times the attempts so far

	// After this long, times the attempts so far, a silent host is asked again. The earlier attempts stay open, since the
	// host may only be slow.
	mediaPatience = 5 * time.Second
)

// medium is a response whose first bytes have arrived.
type medium struct {
	head        []byte // inlinedMediaBytes, or all that there is
	rest        io.ReadCloser
	length      int64 // of both; -1 if it is unknown
	contentType string
}

// mediaSource fetches one URL. The end of its context closes the connections that nobody reads.
type mediaSource struct {
	client *http.Client
	url    *url.URL
	opened chan struct{} // closed once the first open has ended; the rest belongs to that until then

	attempts int
	medium   *medium
	err      error
}

// openMedia begins to fetch a URL, which may be nil.
func openMedia(ctx context.Context, client *http.Client, u *url.URL) *mediaSource {
	if u == nil {
		return nil
	}
	s := &mediaSource{client: client, url: u, opened: make(chan struct{})}
	go func() {
		defer close(s.opened)
		s.medium, s.err = s.open(ctx)
	}()
	return s
}

// read passes the medium to use, and again if its host breaks off.
func (s *mediaSource) read(ctx context.Context, use func(*medium) error) error {
	<-s.opened
	for ; s.err == nil; s.medium, s.err = s.open(ctx) {
		err := use(s.medium)
		_ = s.medium.rest.Close() // It was only read.
		if err == nil || !isHostFault(err) || s.attempts == mediaAttempts {
			return err
		}
	}
	return s.err
}

// open returns the first of the remaining attempts that succeeds, and ends the others.
func (s *mediaSource) open(ctx context.Context) (*medium, error) {
	type outcome struct {
		attempt int
		medium  *medium
		err     error
	}
	outcomes, running := make(chan outcome, mediaAttempts), map[int]context.CancelFunc{}
	defer func() {
		for _, cancel := range running { // map order is irrelevant: the iterations are independent
			cancel()
		}
	}()
	for next := time.After(time.Duration(s.attempts) * mediaRetryPause); ; {
		if s.attempts == mediaAttempts {
			next = nil
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-next:
			s.attempts++
			attempt := s.attempts
			attemptCtx, cancel := context.WithCancel(ctx)
			running[attempt], next = cancel, time.After(time.Duration(attempt)*mediaPatience)
			go func() {
				m, err := s.try(attemptCtx)
				outcomes <- outcome{attempt, m, err}
			}()
		case o := <-outcomes:
			delete(running, o.attempt)
			if o.err == nil || !isHostFault(o.err) || s.attempts == mediaAttempts && len(running) == 0 {
				return o.medium, o.err
			}
			next = time.After(time.Duration(s.attempts) * mediaRetryPause)
		}
	}
}

func (s *mediaSource) try(ctx context.Context) (*medium, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, s.url.String(), nil)
	if err != nil {
		return nil, err
	}
	r.Header.Set("User-Agent", "gpupool")
	resp, err := s.client.Do(r)
	if err != nil {
		return nil, err
	}
	m := &medium{rest: resp.Body, length: resp.ContentLength, contentType: resp.Header.Get("Content-Type")}
	if err = statusError(resp.StatusCode); resp.StatusCode == http.StatusOK {
		m.head, err = io.ReadAll(io.LimitReader(resp.Body, inlinedMediaBytes))
	}
	if err != nil {
		_ = resp.Body.Close() // It was only read.
		return nil, err
	}
	return m, nil
}

// statusError is a host's status other than 200.
type statusError int

func (s statusError) Error() string {
	return fmt.Sprintf("it responded with %d %s", int(s), http.StatusText(int(s)))
}

// isOwnError reports whether a fetch has failed by one of the gateway's limits, or by its disk.
func isOwnError(err error) bool {
	_, isAPIError := errors.AsType[*Error](err)
	_, isDiskError := errors.AsType[*fs.PathError](err)
	return isAPIError || isDiskError
}

// isHostFault reports whether a fetch has failed although its URL may be right.
func isHostFault(err error) bool {
	if status, ok := errors.AsType[statusError](err); ok {
		return status >= http.StatusInternalServerError
	}
	if dns, ok := errors.AsType[*net.DNSError](err); ok {
		return !dns.IsNotFound
	}
	ofURL := []error{egress.ErrRefused, errOtherDomain, errOtherScheme, errTooManyRedirects}
	return !isOwnError(err) && !slices.ContainsFunc(ofURL, func(target error) bool { return errors.Is(err, target) })
}

func isTimeout(err error) bool {
	network, ok := errors.AsType[net.Error](err)
	return ok && network.Timeout() || errors.Is(err, context.DeadlineExceeded)
}
