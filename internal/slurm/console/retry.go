package console

import (
	"context"
	"errors"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/core/work"
)

// HasCode reports whether err is an API error with that code.
func HasCode(err error, code client.Code) bool {
	apiErr, ok := errors.AsType[*client.Error](err)
	return ok && apiErr.Code == code
}

// IsUnavailable reports whether a call failed because the server is temporarily unavailable.
func IsUnavailable(err error) bool {
	return HasCode(err, client.CodeUnreachable) || HasCode(err, work.CodeUnavailable)
}

// RetryWhileUnavailable retries a call for up to a minute while the server is unavailable, which covers a restart.
func RetryWhileUnavailable[T any](ctx context.Context, call func() (T, error)) (T, error) {
	result, err := call()
	for left := 60; left > 0 && IsUnavailable(err) && Sleep(ctx, time.Second); left-- {
		result, err = call()
	}
	return result, err
}

// Sleep waits for d, and returns false if ctx ended first.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
