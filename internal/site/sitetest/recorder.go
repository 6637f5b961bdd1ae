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

// report records one call of site.Reports, through which a site (an execution backend) reports to the server.
type report struct {
	kind    string // inventory, done, failed, progress, ended
	at      time.Time
	command work.Command // for "ended", only Owner is set
	err     error
	exit    work.Exit
	inv     driver.Inventory
}

// recorder implements site.Reports, and records the calls in order.
type recorder struct {
	mu          sync.Mutex
	all         []report
	changed     chan struct{} // closed and replaced after each report
	rejectExits atomic.Bool   // makes the report of an exit fail, as if the journal were unavailable
}

func (r *recorder) add(x report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	x.at = time.Now()
	r.all = append(r.all, x)
	close(r.changed)
	r.changed = make(chan struct{})
}

func (r *recorder) count() int { return len(r.snapshot()) }

// snapshot returns the reports so far.
func (r *recorder) snapshot() []report {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clip(r.all)
}

// awaitReport returns the first matching report at or after index from, and waits for it if necessary.
func (h *harness) awaitReport(from int, what string, match func(report) bool) report {
	ctx, cancel := context.WithTimeout(h.ctx, reportTimeout)
	defer cancel()
	for {
		h.recorder.mu.Lock()
		all := h.recorder.all
		changed := h.recorder.changed
		h.recorder.mu.Unlock()
		for ; from < len(all); from++ {
			if match(all[from]) {
				return all[from]
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			h.require(false, "no %s was reported within %s: %v", what, reportTimeout, ctx.Err())
		}
	}
}

// ReportInventory implements site.Reports.
func (r *recorder) ReportInventory(inv driver.Inventory) { r.add(report{kind: "inventory", inv: inv}) }

// ReportUsage implements site.Reports.
func (r *recorder) ReportUsage([]driver.Sample, time.Duration) {}

// ReportPrograms implements site.Reports.
func (r *recorder) ReportPrograms([]work.Owner) {}

// Done implements site.Reports.
func (r *recorder) Done(w work.Command, _ []string) { r.add(report{kind: "done", command: w}) }

// Progress implements site.Reports.
func (r *recorder) Progress(w work.Command, _ string) { r.add(report{kind: "progress", command: w}) }

// Failed implements site.Reports.
func (r *recorder) Failed(w work.Command, err error) {
	r.add(report{kind: "failed", command: w, err: err})
}

// Ended implements site.Reports.
func (r *recorder) Ended(o work.Owner, x work.Exit) error {
	r.add(report{kind: "ended", command: work.Command{Owner: o}, exit: x})
	if r.rejectExits.Load() {
		return errors.New("the journal is unavailable")
	}
	return nil
}
