package serving

import (
	"context"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/tokentotals"
)

// What keys have used of their allowances is in the journal, because each server has usage totals of its own.

// keepSpending stores the counts until ctx ends.
func (s *Serving) keepSpending(ctx context.Context) {
	if s.Limits == nil {
		return
	}
	for due, tick := s.Limits.StoreDue(), time.Tick(time.Minute); ; {
		s.StoreSpending(ctx)
		select {
		case <-ctx.Done():
			return
		case <-due:
		case <-tick:
		}
	}
}

// StoreSpending stores what has been counted. It gives up on a journal that stalls, and the next call tries again.
func (s *Serving) StoreSpending(ctx context.Context) {
	if s.Limits == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	err := s.Limits.StoreSpending(func(spent map[string]work.Spending) error {
		_, err := s.Loop.Apply(ctx, engine.SpendTokens{Spent: spent})
		return err
	})
	if err != nil {
		s.Log.Warn("cannot store what keys have used of their allowances", "err", err)
	}
}

// LoggedSpending returns what a key has used before it had an allowance, as far as this server's totals have that.
func (s *Serving) LoggedSpending(ctx context.Context, key string) work.Spending {
	if s.Requests != nil {
		_ = s.Requests.Flush(ctx) // The last requests are then left out.
	}
	since := func(start time.Time) (tokens int64) {
		rows, _, _ := s.History.Totals.Sum(ctx, tokentotals.Period{Since: start}) // It fails only if ctx ends.
		for _, u := range rows {
			if u.Key == key {
				tokens += u.Prompt + u.Answer
			}
		}
		return tokens
	}
	today := time.Now().UTC().Truncate(24 * time.Hour)
	return work.Spending{Date: today.Format(time.DateOnly), Day: since(today), Month: since(today.AddDate(0, 0, 1-today.Day()))}
}
