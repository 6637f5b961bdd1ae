package accounting

import (
	"cmp"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// LoanBalance records the GPUs that one pool has lent to another. A lender reclaims them when one of its own tasks is
// waiting. The borrowing task is preempted once it has run for the lender's minimum run time, regardless of the
// preemption budget. The reclaim is complete when that task has stopped and its GPUs are freed.
//
// The JSON keys are persisted; do not rename them.
type LoanBalance struct {
	Lender         string        `json:"lender"`
	Borrower       string        `json:"borrower"`
	Milli          int           `json:"milli,omitempty"`  // milli-GPUs on loan now
	GPUMs          int64         `json:"gpu_ms,omitempty"` // GPU milliseconds up to At
	At             work.Time     `json:"at"`
	Loans          int           `json:"loans,omitempty"`  // placements on the lender's GPUs
	Reclaims       int           `json:"called,omitempty"` // loans that the lender reclaimed
	MaxReclaimTime time.Duration `json:"longest,omitempty"`
	ReclaimTime    time.Duration `json:"took,omitempty"` // total time from reclaim to free
}

// asOf returns the balance with GPU time accrued up to now.
func (b LoanBalance) asOf(now work.Time) LoanBalance {
	b.GPUMs += int64(b.Milli) * now.Sub(b.At).Milliseconds() / 1000
	b.At = now
	return b
}

// loanBalance returns the balance of a pair of pools for the caller to update, and creates it if necessary. It first
// accrues the GPU time up to now, so that a change of Milli applies only from now on.
func (lg *Ledger) loanBalance(lender, borrower string) *LoanBalance {
	p := lg.pools[lender]
	balance := p.loanBalances[borrower]
	if balance == nil {
		balance = &LoanBalance{Lender: lender, Borrower: borrower, At: lg.e.Now()}
		p.loanBalances[borrower] = balance
	}
	*balance = balance.asOf(lg.e.Now())
	return balance
}

// updateLoanBalances updates the balances between pools, given the milli-GPUs that a task now borrows from each pool.
// The state change f marks the steps of a loan: Placed begins it, LeaseClosing for a preemption begins its reclaim, and
// Freed completes that.
func (lg *Ledger) updateLoanBalances(t *engine.Task, ent *entry, borrowed map[string]int, f engine.Fact) {
	closing, _ := f.(engine.LeaseClosing) // the zero value for any other fact
	_, placed := f.(engine.Placed)
	_, freed := f.(engine.Freed)

	for lender := range lg.pools { // map order is irrelevant: the lenders are independent
		before := ent.borrowed[lender]
		after := borrowed[lender]
		reclaimed := closing.Reason.Code == work.Preempted
		if before == after && (after == 0 || !reclaimed) { // The loan from this pool, if any, neither changes nor is reclaimed.
			continue
		}

		balance := lg.loanBalance(lender, t.Spec.Pool)
		balance.Milli += after - before
		switch {
		case reclaimed:
			balance.Reclaims++
			ent.reclaimedAt = lg.e.Now()
		case placed && before == 0:
			balance.Loans++
		case freed && after == 0 && ent.reclaimedAt != 0: // The last GPU of a reclaimed loan is back.
			took := lg.e.Now().Sub(ent.reclaimedAt)
			balance.ReclaimTime += took
			balance.MaxReclaimTime = max(balance.MaxReclaimTime, took)
		}
	}
	ent.borrowed = borrowed
}

// LoanBalances returns all loans as of now, sorted by lender and borrower.
func (lg *Ledger) LoanBalances() (out []LoanBalance) {
	for _, p := range lg.pools { // map order is irrelevant: sorted below
		for _, d := range p.loanBalances { // map order is irrelevant: sorted below
			if d := d.asOf(lg.e.Now()); d.Milli+d.Loans > 0 || d.GPUMs > 0 {
				out = append(out, d)
			}
		}
	}
	slices.SortFunc(out, func(a, b LoanBalance) int {
		return cmp.Or(cmp.Compare(a.Lender, b.Lender), cmp.Compare(a.Borrower, b.Borrower))
	})
	return out
}
