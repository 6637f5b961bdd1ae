package work

import (
	"strings"
	"time"
)

// Spending is the tokens that a key with an allowance has used, in the UTC day and month of its last request. The JSON keys are
// persisted.
type Spending struct {
	Date  string `json:"date"` // as in 2027-01-31
	Day   int64  `json:"day"`
	Month int64  `json:"month"`
}

// At returns what of it counts at a time.
func (s Spending) At(now Time) Spending {
	today := Spending{Date: now.Std().UTC().Format(time.DateOnly)}
	if s.Date == today.Date {
		today.Day = s.Day
	}
	if strings.HasPrefix(s.Date, today.Date[:len("2027-01")]) {
		today.Month = s.Month
	}
	return today
}

// Merged returns the larger of two counts of the same requests, at a time. Storing a count twice therefore changes nothing.
func (s Spending) Merged(other Spending, now Time) Spending {
	a, b := s.At(now), other.At(now)
	return Spending{a.Date, max(a.Day, b.Day), max(a.Month, b.Month)}
}

// Allowance bounds a key's prompt and output tokens. 0 means no bound.
type Allowance struct {
	TokensPerDay   int64 `json:"tokens_per_day,omitempty"`
	TokensPerMonth int64 `json:"tokens_per_month,omitempty"`
}
