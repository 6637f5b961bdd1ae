package openai

import (
	"testing"
	"time"
)

// A key whose limits change while it is in use gets what it would from a gateway that started with the new ones.
func TestChangedKeyLimitsApplyAtOnce(t *testing.T) {
	now := time.Now()
	admitted := func(l *Limits, c Caller) (n int) {
		for range 20 {
			if a, err := l.admit(c, now); err == nil {
				a.settle(100, now)
				a.release()
				n++
			}
		}
		return n
	}
	for _, values := range [][]Caller{
		{{}, {RequestsPerMinute: 2}, {RequestsPerMinute: 1000}},
		{{}, {TokensPerMinute: 300}, {TokensPerMinute: 1000}},
		{{RequestsPerMinute: 1000}, {RequestsPerMinute: 1000, TokensPerMinute: 300}},
	} {
		for i, old := range values {
			for k, next := range values {
				var changed Limits
				admitted(&changed, old)
				if got, want := admitted(&changed, next), admitted(&Limits{}, next); i != k && got != want {
					t.Errorf("from %+v to %+v: %d requests passed, want %d", old, next, got, want)
				}
			}
		}
	}
}
