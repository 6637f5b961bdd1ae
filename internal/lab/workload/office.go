package workload

import (
	"math/rand/v2"
	"time"

	"github.com/gpupool/gpupool/internal/lab/stats"
)

// OfficeDays is chat from 08:00 to 18:00 of the next day, with 2 % of the rate at night. A conversation chooses its model
// by Zipf's law, and has four turns on average, about a minute apart. All of that is assumed.
type OfficeDays struct {
	Requests float64 // on each day
	OneUser  bool    // conversations do not overlap
}

// Draw returns the requests in order of time, beginning at from.
func (o OfficeDays) Draw(rng *rand.Rand, models int, from time.Duration) (all []LLMRequest) {
	const turns, workday = 4, 10 * time.Hour
	shares := Zipf(models, 1)
	var at time.Duration
	for begins := at; begins < 24*time.Hour+workday; begins += exponential(rng, turns*workday.Seconds()/o.Requests) {
		if begins%(24*time.Hour) > workday && rng.Float64() > 0.02 {
			continue
		}
		if at < begins || !o.OneUser {
			at = begins
		}
		model, chat := stats.Bucket(shares, rng.Float64()), len(all)
		for more := true; more; more = rng.IntN(turns) > 0 {
			r := LLMRequest{At: from + at, Model: model, Chat: chat}
			r.Prompt, r.Output = chatTokens(rng)
			all = append(all, r)
			at += 20*time.Second + exponential(rng, 40)
		}
	}
	SortByTime(all)
	return all
}
