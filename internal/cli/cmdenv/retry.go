package cmdenv

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/format"
	"github.com/gpupool/gpupool/internal/core/work"
)

// RetrySubmission repeats a submission while the server answers with Retry-After, until retryFor has passed or ctx
// ends. All attempts share one idempotency key, which is random if key is empty.
func RetrySubmission[T any](ctx context.Context, env *Env, key string, retryFor time.Duration, submit func(key string) (T, error)) (T, error) {
	if key == "" {
		key = rand.Text()
	}
	deadline := time.Now().Add(retryFor)
	for {
		t, err := submit(key)
		apiErr := APIError(err)
		if apiErr.RetryAfter <= 0 {
			return t, err
		}
		// Add jitter, because many clients may have got the same Retry-After.
		wait := apiErr.RetryAfter + mathrand.N(apiErr.RetryAfter/4+time.Second)
		left := time.Until(deadline)
		switch {
		case retryFor == 0:
			return t, offerRetry(&apiErr)
		case left <= 0:
			return t, fmt.Errorf("%s; gave up after %s", apiErr.Detail, work.FormatDuration(retryFor))
		}
		wait = min(wait, left) // Make a last attempt at the deadline.
		env.PrintErrf("%s; retrying in %s, giving up in %s\n",
			apiErr.Detail, format.Duration(wait.Round(time.Second)), format.Duration(left))
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return t, ctx.Err()
		}
	}
}

// offerRetry suggests --retry if the queue is full.
func offerRetry(e *client.Error) error {
	if e.Code != work.CodeQueueFull {
		return e
	}
	return fmt.Errorf("%s, or retry automatically with --retry 10m", e.Detail)
}

// RetryUnreachable repeats a request about a task until the server answers.
func RetryUnreachable[T any](stderr io.Writer, id uint64, request func() (T, error)) (T, error) {
	reportOutage := ReportOutage(stderr, id)
	for {
		x, err := request()
		if !IsUnreachable(err) {
			return x, err
		}
		reportOutage(err)
		time.Sleep(time.Second)
	}
}

// IsUnreachable reports whether the server is down or failing, as opposed to rejecting the request.
func IsUnreachable(err error) bool {
	e := APIError(err)
	return e.Code == client.CodeUnreachable || e.Status >= http.StatusInternalServerError
}

// ReportOutage returns a function that prints one message for each outage of the server. A nil error ends an
// outage.
func ReportOutage(w io.Writer, id uint64) func(error) {
	reported := false
	return func(err error) {
		if err != nil && !reported {
			fmt.Fprintf(w, "gpupool: %s\ntask %d is not affected; waiting for the server\n", Message(err), id)
		}
		reported = err != nil
	}
}
