package openai

import (
	"context"
	"net"
	"sync/atomic"
	"time"
)

type (
	acceptDelayKey struct{}
	connKey        struct{}
)

// ConnContext is an http.Server.ConnContext hook. With it, the time that a client has waited for a restarting server
// counts against the SLOs of its first request, and long streams are cheaper to write.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	var delay atomic.Int64
	delay.Store(int64(acceptDelay(c).Truncate(50 * time.Millisecond))) // The kernel's clock is coarse.
	return context.WithValue(context.WithValue(ctx, connKey{}, c), acceptDelayKey{}, &delay)
}

func arrivalTime(ctx context.Context) time.Time {
	arrived := time.Now().Add(-failoverOf(ctx).Waited)
	if delay, ok := ctx.Value(acceptDelayKey{}).(*atomic.Int64); ok {
		return arrived.Add(-time.Duration(delay.Swap(0)))
	}
	return arrived
}
