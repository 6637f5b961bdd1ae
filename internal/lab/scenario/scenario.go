// Package scenario runs the independent parts of an experiment (policies, seeds, workloads) in
// parallel and reports their progress. Results do not depend on the number of cores. Memory holds one
// result for each part, and the working state of one part for each core.
package scenario

import (
	"context"
	"runtime"
	"sync"

	"golang.org/x/sync/errgroup"
)

// Run calls run for each index below n, on at most GOMAXPROCS goroutines, and returns the results in index order.
// The first error cancels the other calls. If progress is not nil, it is called after each success.
func Run[T any](ctx context.Context, n int, progress func(done, total int), run func(ctx context.Context, i int) (T, error)) ([]T, error) {
	results := make([]T, n)
	counter := NewCounter(n, progress)
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.GOMAXPROCS(0))
	for i := 0; i < n && groupCtx.Err() == nil; i++ {
		group.Go(func() (err error) {
			if groupCtx.Err() != nil { // cancelled while this call waited for a free slot
				return groupCtx.Err()
			}
			if results[i], err = run(groupCtx, i); err == nil {
				counter.Add(1)
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	return results, ctx.Err()
}

// Counter sums the progress of concurrent runs. It reports from one goroutine at a time.
type Counter struct {
	mu          sync.Mutex
	done, total int
	report      func(done, total int)
}

// NewCounter returns a counter of total units of work. report may be nil.
func NewCounter(total int, report func(done, total int)) *Counter {
	return &Counter{total: total, report: report}
}

// Add reports that n more units are done.
func (c *Counter) Add(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.done += n
	if c.report != nil {
		c.report(c.done, c.total)
	}
}

// Part returns the progress callback for one run that reports its own running total.
func (c *Counter) Part() func(done, total int) {
	before := 0
	return func(done, _ int) {
		c.Add(done - before)
		before = done
	}
}
