package workload

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// TrafficKind is a kind of traffic to a language model.
type TrafficKind string

// The kinds of traffic. For all but Agents, prompt and output lengths are sampled from the quantiles of a public trace.
const (
	Short     TrafficKind = "share" // Aegaeon's artifact (Apache-2.0), as in the main serving benchmark
	Chat      TrafficKind = "conv"  // Azure's LLM inference trace of 2023, conversations (CC BY 4.0)
	Code      TrafficKind = "code"  // the same, code completion
	Reasoning TrafficKind = "r1"    // ServeGen's clients of DeepSeek-R1 (Apache-2.0)
	Documents TrafficKind = "moon"  // Mooncake's conversations (Apache-2.0), with their prefixes
	Agents    TrafficKind = "agent" // closed-loop coding agents; assumed, not measured
)

// Draw generates one model's requests for a period of the given length, unsorted. For Agents, load is the number of
// agents. For the other kinds, it is requests per second.
func (k TrafficKind) Draw(rng *rand.Rand, load float64, length time.Duration) (all []LLMRequest) {
	if k == Agents {
		for range int(load) {
			all = append(all, agent(rng, length))
		}
		return all
	}
	if k == Documents {
		load /= 1.63 // the mean number of turns in a conversation
	}
	for at := exponential(rng, 1/load); at < length; at += exponential(rng, 1/load) {
		r := LLMRequest{At: at}
		switch k {
		case Chat:
			r.Prompt, r.Output = chatTokens(rng)
		case Code:
			r.Prompt = sampleWithTail(rng, 3, 147, 385, 770, 1075, 1469, 1909, 2433, 3193, 5194, 7315, 7436, 7437)
			r.Output = sampleWithTail(rng, 6, 7, 8, 9, 11, 13, 16, 20, 29, 55, 90, 252, 831)
		case Reasoning:
			r.Prompt = sampleQuantiles(rng, []float64{4, 13, 18, 26, 29, 41, 57, 76, 113, 172, 208, 222, 266, 349, 406, 482, 748, 1165, 2092, 6714, 23423})
			r.Output = sampleQuantiles(rng, []float64{9, 225, 287, 341, 387, 427, 470, 519, 582, 668, 792, 944, 1104, 1244, 1367, 1499, 1680, 2196, 3432, 5701, 12607})
		case Documents:
			all = append(all, conversation(rng, at, length)...)
			continue
		default:
			r.Prompt, r.Output = Tokens(rng)
		}
		all = append(all, r)
	}
	return all
}

func exponential(rng *rand.Rand, meanSeconds float64) time.Duration {
	return work.Seconds(rng.ExpFloat64() * meanSeconds)
}

// sampleWithTail samples from a distribution given by 13 values: its percentiles 0, 10, …, 90, 95, 99 and 99.9.
func sampleWithTail(rng *rand.Rand, values ...float64) int {
	u := rng.Float64()
	// Choose two neighbouring percentiles, and sample between them. int(10*u) is the decile. The last decile has three
	// intervals, so tail adds 1 above p95 and 2 above p99. For example, u = 0.97 gives the index 9 + 1, and so a sample
	// between values[10] (p95) and values[11] (p99).
	tail, _ := slices.BinarySearch([]float64{0.95, 0.99}, u)
	return sampleQuantiles(rng, values[int(10*u)+tail:][:2])
}

// conversation generates a conversation like Mooncake's: 31 % have a second turn, and about half continue after
// each later one.
func conversation(rng *rand.Rand, at, end time.Duration) (turns []LLMRequest) {
	r := LLMRequest{
		At:      at,
		Session: rng.Uint64(),
		Prompt:  sampleWithTail(rng, 891, 905, 1092, 1756, 3914, 5264, 7417, 10775, 15871, 25561, 38538, 89869, 121471),
	}
	for nextTurnChance := 0.306; r.At < end; nextTurnChance = 0.515 {
		r.Output = sampleWithTail(rng, 1, 24, 100, 213, 291, 350, 399, 447, 504, 597, 698, 1120, 2000)
		turns = append(turns, r)
		if rng.Float64() > nextTurnChance {
			break
		}
		r.At += time.Duration(sampleWithTail(rng, 0, 42, 60, 75, 96, 123, 162, 222, 318, 480, 615, 1482, 2667)) * time.Second
		r.Prompt += r.Output + sampleWithTail(rng, 0, 0, 4, 9, 14, 24, 52, 213, 1009, 4287, 7062, 17091, 41611)
	}
	return turns
}

// agent generates one coding agent's requests, linked by Next. A session's prompt grows from 30,000 to 100,000 tokens,
// of which the first 10,000 are shared by all agents. On average a turn adds 5,000 prompt tokens and generates 400. The
// next turn follows after a mean of 5 s (a tool call) or, with probability 0.1, 2 min (user input).
func agent(rng *rand.Rand, length time.Duration) LLMRequest {
	first := &LLMRequest{
		At:      time.Duration(rng.Float64() * float64(10*time.Minute)),
		Prompt:  30_000 + rng.IntN(60_000),
		Session: rng.Uint64(),
	}
	for r := first; ; r = r.Next {
		r.Shared = 10_000
		r.Output = 20 + int(rng.ExpFloat64()*380)
		length -= r.At // A follow-up's At is its delay after the previous response.
		if length < 0 {
			return *first
		}
		r.Next = &LLMRequest{At: exponential(rng, 5), Prompt: r.Prompt + r.Output + int(rng.ExpFloat64()*5000), Session: r.Session}
		if rng.IntN(10) == 0 {
			r.Next.At = exponential(rng, 120)
		}
		if r.Next.Prompt > 100_000 {
			r.Next.Prompt = 30_000
			r.Next.Session = rng.Uint64()
		}
	}
}

func chatTokens(rng *rand.Rand) (prompt, output int) {
	return sampleWithTail(rng, 2, 207, 387, 403, 703, 1020, 1071, 1130, 1315, 2735, 4083, 4142, 6212),
		sampleWithTail(rng, 7, 54, 77, 91, 103, 129, 177, 384, 400, 424, 451, 601, 954)
}
