package load

// Speed learns what a model's requests cost, in a form that does not depend on where its engines run.
type Speed struct {
	requests, tokens, cached float64 // decayed sums; cached adds a request's KV tokens for each token that it generates

	// Sums for the regression of a token's time on the size of the batch, weighted by tokens.
	weight, batch, batchSquared, seconds, batchSeconds float64
}

// Cost describes a mean request.
type Cost struct {
	Tokens       float64 `json:"tokens"`        // of output
	CachedTokens float64 `json:"cached_tokens"` // that it holds in the KV cache

	// Alone on its GPUs, a token takes Step seconds, plus StepPerRequest for each request in the batch.
	Step           float64 `json:"step_s"`
	StepPerRequest float64 `json:"step_per_request_s"`
}

const (
	speedWindow   = 500 // requests
	guessRequests = 2   // A guess counts as so many requests.

	// UsualBatchCost is the part of a step that each request of a batch adds, until batches of different sizes were seen.
	UsualBatchCost = 0.025
)

// Generate counts tokens of a request that holds so many in the KV cache. Unfinished requests count too, or the first
// estimates would see only the short ones.
func (s *Speed) Generate(tokens, cached int) {
	s.tokens += float64(tokens)
	s.cached += float64(tokens) * float64(cached)
}

// Finish counts a request that would have taken some seconds alone on its GPUs, in a batch of that mean size.
func (s *Speed) Finish(tokens int, seconds, batch float64) {
	const keep = 1 - 1.0/speedWindow
	n := float64(tokens)
	*s = Speed{
		keep*s.requests + 1, keep * s.tokens, keep * s.cached,
		keep*s.weight + n, keep*s.batch + n*batch, keep*s.batchSquared + n*batch*batch, keep*s.seconds + seconds, keep*s.batchSeconds + seconds*batch,
	}
}

// Cost corrects a guess by what has been measured.
func (s *Speed) Cost(guess Cost) Cost {
	c := guess
	guessed := guessRequests / (1 + s.requests/guessRequests/4) // It fades faster than in a mean, since it may be far off.
	c.Tokens = (s.tokens + guessed*guess.Tokens) / (s.requests + guessed)
	c.CachedTokens = (s.cached + guessed*c.Tokens*guess.CachedTokens) / (s.tokens + guessed*c.Tokens)
	if s.seconds == 0 {
		return c
	}
	// This is a ridge regression, since a steady load shows only batches of about one size.
	batch, step := s.batch/s.weight, s.seconds/s.weight
	prior, ridge := step*guess.StepPerRequest/(guess.Step+guess.StepPerRequest*batch), 2+batch*batch/4
	slope := (s.batchSeconds/s.weight - batch*step + ridge*prior) / (s.batchSquared/s.weight - batch*batch + ridge)
	slope = min(max(slope, prior/2), 0.9*step/batch)
	trust := s.weight / (s.weight + guessed*guess.Tokens)
	c.Step += trust * (step - slope*batch - guess.Step)
	c.StepPerRequest += trust * (slope - guess.StepPerRequest)
	return c
}
