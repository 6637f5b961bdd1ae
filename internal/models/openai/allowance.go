package openai

import (
	"fmt"
	"net/http"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Allowances are counted here, and stored by the server. A write for each request would flood the journal, so one is due only when
// a key has used another hundredth of its allowance, or all of it.

const codeAllowance = "insufficient_quota" // OpenAI's code, which clients know not to retry

// spender is a key with an allowance. Limits.mu guards it, and the methods that check it take nil for any other key.
type spender struct {
	work.Allowance
	spent    work.Spending
	unstored int64 // of spent
	reserved int64 // by requests in flight
}

// spenderOf returns nil if the caller has no allowance. The caller holds l.mu.
func (l *Limits) spenderOf(c Caller, now time.Time) *spender {
	if c.Allowance == (work.Allowance{}) {
		return nil
	}
	s := l.spenders[c.Key]
	if s == nil {
		if l.spenders == nil {
			l.spenders = map[string]*spender{}
		}
		s = &spender{}
		l.spenders[c.Key] = s
	}
	s.Allowance, s.spent = c.Allowance, s.spent.Merged(c.Spent, work.TimeOf(now))
	return s
}

// exhausted returns the allowance that would be used up with more tokens, and when it returns. The month's comes first, because it
// returns last.
func (s *spender) exhausted(more int64, now time.Time) (allowance string, returns time.Time) {
	if s == nil {
		return "", returns
	}
	spent := s.spent.At(work.TimeOf(now))
	year, month, day := now.UTC().Date()
	switch {
	case s.TokensPerMonth > 0 && spent.Month+more >= s.TokensPerMonth:
		return fmt.Sprint(s.TokensPerMonth, " tokens a month"), time.Date(year, month+1, 1, 0, 0, 0, 0, time.UTC)
	case s.TokensPerDay > 0 && spent.Day+more >= s.TokensPerDay:
		return fmt.Sprint(s.TokensPerDay, " tokens a day"), time.Date(year, month, day+1, 0, 0, 0, 0, time.UTC)
	}
	return "", returns
}

func (s *spender) checkSpent(now time.Time) error {
	allowance, returns := s.exhausted(0, now)
	if allowance == "" {
		return nil
	}
	return &Error{
		Status: http.StatusTooManyRequests, Code: codeAllowance, RetryAfter: returns.Sub(now),
		Message: fmt.Sprintf("this key has used its allowance of %s, which returns on %s: an admin can raise it with gpupool tokens set",
			allowance, returns.Format("2006-01-02 at 15:04 UTC")),
	}
}

// checkReserved keeps a burst from spending the rest many times over.
func (s *spender) checkReserved(now time.Time) error {
	if s == nil {
		return nil
	}
	if allowance, _ := s.exhausted(s.reserved, now); allowance != "" {
		return tooMany("the requests in flight may use all that is left of this key's allowance of %s", allowance)
	}
	return nil
}

// spend counts a request's tokens. The caller holds l.mu.
func (l *Limits) spend(s *spender, tokens int64, now time.Time) {
	if s == nil || tokens <= 0 {
		return
	}
	tokens = min(tokens, 1<<32) // It keeps the sums from overflowing, whatever a remote reports.
	s.spent = s.spent.At(work.TimeOf(now))
	s.spent.Day += tokens
	s.spent.Month += tokens
	s.unstored += tokens
	isHundredthOf := func(limit int64) bool { return limit > 0 && s.unstored >= limit/100 }
	if allowance, _ := s.exhausted(0, now); allowance != "" || isHundredthOf(s.TokensPerDay) || isHundredthOf(s.TokensPerMonth) {
		select {
		case l.storeDue <- struct{}{}:
		default:
		}
	}
}

// StoreDue returns a channel that says when StoreSpending should not wait. Call it once.
func (l *Limits) StoreDue() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.storeDue = make(chan struct{}, 1)
	return l.storeDue
}

// StoreSpending passes on the counts that have changed, by key. If store fails, the next call passes them on again.
func (l *Limits) StoreSpending(store func(map[string]work.Spending) error) error {
	spent, amounts := map[string]work.Spending{}, map[*spender]int64{}
	l.mu.Lock()
	for key, s := range l.spenders { // map order is irrelevant: the iterations are independent
		if s.unstored > 0 {
			spent[key], amounts[s], s.unstored = s.spent, s.unstored, 0
		}
	}
	l.mu.Unlock()
	if len(spent) == 0 {
		return nil
	}
	err := store(spent)
	if err != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		for s, n := range amounts { // map order is irrelevant: as above
			s.unstored += n
		}
	}
	return err
}

// Spent returns what a key has used now, given its stored count. l may be nil.
func (l *Limits) Spent(key string, stored work.Spending, now time.Time) work.Spending {
	var counted work.Spending
	if l != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		if s := l.spenders[key]; s != nil {
			counted = s.spent
		}
	}
	return stored.Merged(counted, work.TimeOf(now))
}
