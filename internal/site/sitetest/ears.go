package sitetest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// said is one thing that a site reported.
type said struct {
	what string // saw, done, failed, progress, ended
	at   time.Time
	want work.Want
	err  error
	exit work.Exit
	inv  driver.Inventory
}

// ears keep everything that a site reports, in order.
type ears struct {
	mu   sync.Mutex
	all  []said
	news chan struct{} // closed and made anew with each report
	deaf atomic.Bool   // the ends of programs cannot be kept
}

func (e *ears) add(x said) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x.at = time.Now()
	e.all = append(e.all, x)
	close(e.news)
	e.news = make(chan struct{})
}

func (e *ears) count() int { return len(e.heard()) }

// heard lists the reports so far.
func (e *ears) heard() []said {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Clip(e.all)
}

// hear waits for a report that is, or comes, after so many others.
func (b *bench) hear(from int, what string, is func(said) bool) said {
	ctx, cancel := context.WithTimeout(b.ctx, patience)
	defer cancel()
	for {
		b.ears.mu.Lock()
		all, news := b.ears.all, b.ears.news
		b.ears.mu.Unlock()
		for ; from < len(all); from++ {
			if is(all[from]) {
				return all[from]
			}
		}
		select {
		case <-news:
		case <-ctx.Done():
			b.require(false, "no %s was heard within %s: %v", what, patience, ctx.Err())
		}
	}
}

// Saw implements site.Reports.
func (e *ears) Saw(inv driver.Inventory) { e.add(said{what: "saw", inv: inv}) }

// Used implements site.Reports.
func (e *ears) Used([]driver.Sample, time.Duration) {}

// Runs implements site.Reports.
func (e *ears) Runs([]work.Owner) {}

// Done implements site.Reports.
func (e *ears) Done(w work.Want, _ []string) { e.add(said{what: "done", want: w}) }

// Progress implements site.Reports.
func (e *ears) Progress(w work.Want, _ string) { e.add(said{what: "progress", want: w}) }

// Failed implements site.Reports.
func (e *ears) Failed(w work.Want, err error) { e.add(said{what: "failed", want: w, err: err}) }

// Ended implements site.Reports.
func (e *ears) Ended(o work.Owner, program int, x work.Exit) error {
	e.add(said{what: "ended", want: work.Want{Owner: o, Program: program}, exit: x})
	if e.deaf.Load() {
		return errors.New("the journal takes nothing")
	}
	return nil
}
