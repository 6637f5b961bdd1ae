package accounting

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// followClock accrues usage up to a step of the clock, and goes on from the new time. So a step is no GPU time, and the
// days before it keep their dates.
func (lg *Ledger) followClock(step time.Duration) {
	now := lg.e.Now()
	before := now.Add(-step)
	for _, p := range lg.pools { // map order is irrelevant: the pools are independent
		p.Total.advance(before)
		for _, a := range p.Tenants { // map order is irrelevant: the accounts are independent
			a.advance(before)
		}
		p.eachAccount(func(a *Account) { a.At = now })
		p.noteClock(lg.e.Clock())
		p.moveBeginning(now, step)
		p.repeated += max(-step, 0)
		for _, b := range p.loanBalances { // map order is irrelevant: the balances are independent
			work.Shift(step, &b.At)
		}
		p.shadow.shift(step)
		p.guard.Detector.shift(step, p.guardLimits().Window)
	}
	for _, ent := range lg.tasks { // map order is irrelevant: the tasks are independent
		work.Shift(step, &ent.since, &ent.earlier.Since, &ent.reclaimedAt, &ent.shadow.ParkAt)
	}
}

func (p *pool) eachAccount(visit func(*Account)) {
	visit(&p.Total)
	for _, a := range p.Tenants { // map order is irrelevant: the accounts are independent
		visit(a)
		for _, kind := range a.kinds { // map order is irrelevant: the accounts are independent
			visit(kind)
		}
	}
}

// noteClock copies what the engine stores about the clock.
func (p *pool) noteClock(c engine.Clock) {
	p.pruneFrom = c.DoubtedUntil
	p.eachAccount(func(a *Account) { a.step, a.steppedAt = c.Step, c.SteppedAt })
}

// moveBeginning keeps the start of accounting in the past. Either clock may be the wrong one, so the former start returns
// when a step leads past it again.
func (p *pool) moveBeginning(now work.Time, step time.Duration) {
	switch {
	case p.Began > now:
		p.formerBegan = max(p.formerBegan, p.Began)
		p.Began = p.Began.Add(step)
	case now.Add(-step) < p.formerBegan && p.formerBegan <= now:
		p.Began, p.formerBegan = p.formerBegan, 0
	}
}

func (s *shadow) shift(by time.Duration) {
	work.Shift(by, &s.Since, &s.At)
	if s.Previous != nil {
		s.Previous = new(*s.Previous) // A snapshot may share it.
		work.Shift(by, &s.Previous.Since, &s.Previous.At)
	}
	for i := range s.pending {
		work.Shift(by, &s.pending[i].at)
	}
}

func (d *thrashDetector) shift(by, window time.Duration) {
	width := int64(window / bucketsPerWindow)
	buckets := int64(d.At.Add(by))/width - int64(d.At)/width
	for i := range d.Buckets {
		d.Buckets[i].Index += buckets
	}
	work.Shift(by, &d.Since, &d.At)
	d.SliceFailureTimes = work.Shifted(by, d.SliceFailureTimes)
}
