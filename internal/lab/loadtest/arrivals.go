package loadtest

import (
	"context"
	"fmt"
	"iter"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/stats"
)

// maxOutstanding limits unanswered queries in MLPerf's Server (open-loop) scenario. A server that falls this far behind
// has failed the test, and more goroutines would only exhaust the client's machine.
const maxOutstanding = 20_000

var errOverloaded = fmt.Errorf("%d queries are outstanding, so the server cannot sustain this rate: lower --qps", maxOutstanding)

// needsMore reports whether a run is still short of its minimum queries or duration. It also reports progress.
func (o Options) needsMore(n int, elapsed time.Duration) bool {
	if o.Progress != nil {
		const progressTotal = 1000
		o.Progress(int(min(float64(elapsed)/float64(o.Duration), float64(n)/float64(o.Queries), 1)*progressTotal), progressTotal)
	}
	return n < o.Queries || elapsed < o.Duration
}

// arrivalTimes yields the times of a Poisson process, from the start of the run.
func (o Options) arrivalTimes() iter.Seq[time.Duration] {
	return func(yield func(time.Duration) bool) {
		gaps := stats.NewRand(o.Seed, 2)
		due := time.Duration(0)
		for n := 0; o.needsMore(n, due); n++ {
			due += work.Seconds(gaps.ExpFloat64() / o.QPS)
			if !yield(due) {
				return
			}
		}
	}
}

// runServer issues each query at its arrival time, without waiting for answers, and returns the last of
// those times. A query must measure from the time that it was due, which avoids coordinated omission.
func (o Options) runServer(ctx context.Context, query func(due time.Time)) (last time.Duration, err error) {
	var group errgroup.Group
	group.SetLimit(maxOutstanding)
	began := time.Now()
	for last = range o.arrivalTimes() {
		due := began.Add(last)
		select {
		case <-time.After(time.Until(due)):
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			break
		}
		if !group.TryGo(func() error { query(due); return nil }) {
			return last, errOverloaded
		}
	}
	_ = group.Wait() // Queries return no error.
	return last, ctx.Err()
}

// runOffline runs MLPerf's Offline scenario as a closed loop with o.Clients queries outstanding, and returns the
// elapsed time.
func (o Options) runOffline(ctx context.Context, query func(due time.Time)) (time.Duration, error) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	began := time.Now()
	sent := 0
	claimQuery := func() bool {
		mu.Lock()
		defer mu.Unlock()
		sent++
		return ctx.Err() == nil && o.needsMore(sent-1, time.Since(began))
	}
	for range o.Clients {
		wg.Go(func() {
			for claimQuery() {
				query(time.Now())
			}
		})
	}
	wg.Wait()
	return time.Since(began), ctx.Err()
}
