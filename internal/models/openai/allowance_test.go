package openai

import (
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// Over drawn months of requests, changes of the allowance, failed writes and restarts, a key is refused exactly when a list of its
// requests says so. Its refusal names the first moment at which that list would admit it.
func TestAllowanceAgainstAListOfRequests(t *testing.T) {
	for seed := range uint64(40) {
		rng, l := rand.New(rand.NewPCG(seed, 167)), &Limits{}
		now := time.Date(2027, 12, 20, 0, 0, 0, 0, time.FixedZone("", 3600*(rng.IntN(24)-12)))
		c := Caller{Key: "k", TokensPerDay: 1000}
		used := map[string]int64{}
		isLeft := func(at time.Time) bool {
			return (c.TokensPerDay == 0 || used[at.UTC().Format(time.DateOnly)] < c.TokensPerDay) &&
				(c.TokensPerMonth == 0 || used[at.UTC().Format("2006-01")] < c.TokensPerMonth)
		}
		for range 1000 {
			now = now.Add(time.Duration(rng.Int64N(int64(4 * time.Hour))))
			switch rng.IntN(30) {
			case 0:
				c.Allowance = []work.Allowance{{TokensPerDay: 500}, {TokensPerMonth: 9000}, {TokensPerDay: 900, TokensPerMonth: 15000}}[rng.IntN(3)]
			case 1:
				_ = l.StoreSpending(func(map[string]work.Spending) error { return errors.New("stalled") })
			case 2:
				_ = l.StoreSpending(func(spent map[string]work.Spending) error {
					c.Spent = c.Spent.Merged(spent["k"], work.TimeOf(now))
					return nil
				})
				l = &Limits{}
			}
			a, err := l.admit(c, now)
			if (err == nil) != isLeft(now) {
				t.Fatalf("seed %d at %s with %+v: got %v", seed, now, c.Allowance, err)
			}
			if err != nil {
				if returns := now.Add(asError(err).RetryAfter); !isLeft(returns) || isLeft(returns.Add(-1)) {
					t.Fatalf("seed %d at %s: it does not return at %s", seed, now, returns)
				}
				continue
			}
			tokens := rng.IntN(300)
			a.settle(tokens, now)
			a.release()
			used[now.UTC().Format(time.DateOnly)] += int64(tokens)
			used[now.UTC().Format("2006-01")] += int64(tokens)
		}
	}
}

func TestABurstAndABatchStayWithinAnAllowance(t *testing.T) {
	l, c, now := &Limits{}, Caller{Key: "k", TokensPerDay: 1000}, time.Now()
	due := l.StoreDue()
	var open []*admission
	for range 10 {
		a, err := l.admit(c, now)
		unittest.Contains(t, "admission", err, "")
		open = append(open, a)
	}
	running := 0
	for _, a := range open {
		if a.reserveTokens(400, now) == nil {
			running++
		}
	}
	unittest.Equal(t, "requests that run", running, 3)
	open[0].settle(9, now)
	unittest.Equal(t, "writes for under a hundredth", len(due), 0)
	open[1].settle(991, now)
	unittest.Equal(t, "writes once it is used up", len(due), 1)
	open[2].settle(1000, time.Now())
	if err := open[9].awaitTokens(t.Context(), 400); time.Now().UTC().Day() == now.UTC().Day() {
		unittest.Contains(t, "a backlog", err, "has used its allowance of 1000 tokens a day, which returns on ")
		unittest.Equal(t, "it counts against the model", asError(err).isServerFault(), false)
	}
}
