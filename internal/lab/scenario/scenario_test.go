package scenario

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
)

func TestResultsAreInOrder(t *testing.T) {
	var reported []int
	got, err := Run(t.Context(), 4, func(done, total int) { reported = append(reported, 10*done+total) },
		func(_ context.Context, i int) (int, error) { return i * i, nil })
	if err != nil || !slices.Equal(got, []int{0, 1, 4, 9}) || !slices.Equal(reported, []int{14, 24, 34, 44}) {
		t.Errorf("got %v, %v with progress %v", got, err, reported)
	}
}

func TestFirstErrorStopsTheRest(t *testing.T) {
	failure := errors.New("failure")
	var started atomic.Int64
	_, err := Run(t.Context(), 100_000, nil, func(ctx context.Context, i int) (int, error) {
		started.Add(1)
		if i == 0 {
			return 0, failure
		}
		<-ctx.Done()
		return 0, ctx.Err()
	})
	if !errors.Is(err, failure) || int(started.Load()) > runtime.GOMAXPROCS(0) {
		t.Errorf("got %v after %d calls", err, started.Load())
	}
}

func TestCancelledRunFails(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Run(ctx, 3, nil, func(context.Context, int) (int, error) { return 0, nil }); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

func TestPartsAddUp(t *testing.T) {
	var reported []int
	c := NewCounter(10, func(done, _ int) { reported = append(reported, done) })
	a, b := c.Part(), c.Part()
	a(2, 5)
	b(1, 5)
	a(5, 5)
	if !slices.Equal(reported, []int{2, 3, 6}) {
		t.Errorf("got %v", reported)
	}
}
