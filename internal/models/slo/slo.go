// Package slo checks a token stream against its latency SLOs as the client sees it. It also paces the tokens that the
// gateway holds in a buffer to hide a pause of their engine. The gateway, the simulator and the load test share it.
package slo

import "time"

// MaxGap is the longest time between two tokens of a request that meets its SLOs (see Good).
const MaxGap = time.Second

// Stream follows the tokens that reach one client. Its times count from the arrival of the request.
type Stream struct {
	TTFTLimit, ITLLimit time.Duration // the SLOs for the time to first token and the inter-token latency

	Tokens      int
	First, Last time.Duration
	LongestGap  time.Duration
	late        bool
}

// Add records n tokens. The first reaches the client at time at, and the others follow interval apart.
func (s *Stream) Add(at, interval time.Duration, n int) {
	if s.Tokens == 0 {
		s.First, s.Last = at, at
	}
	// The tokens are evenly spaced, so only the first and the last need to be checked against their deadlines. interval
	// counts as a gap only if there is more than one token.
	rest := time.Duration(n - 1)
	s.late = s.late || at > s.due() || at+rest*interval > s.due()+rest*s.ITLLimit //nolint:durationcheck // rest is a count.
	s.LongestGap = max(s.LongestGap, at-s.Last, min(rest, 1)*interval)            //nolint:durationcheck // rest is a count.
	s.Tokens, s.Last = s.Tokens+n, at+rest*interval                               //nolint:durationcheck // rest is a count.
}

// due is when the next token must have reached the client. The deadlines are cumulative, so early tokens earn slack for
// later ones: with limits of 2 s and 100 ms, the 11th token is due at 3 s.
func (s *Stream) due() time.Duration { return s.Due(s.Tokens) }

// Due is when the token after the first n must have reached the client.
func (s *Stream) Due(n int) time.Duration { return s.TTFTLimit + time.Duration(n)*s.ITLLimit }

// Overdue reports whether an unfinished stream could no longer be good, even if its next token came at time at.
func (s *Stream) Overdue(at time.Duration) bool {
	next := *s
	next.Add(at, 0, 1)
	return !next.Good()
}

// Good reports whether every token came when it was due, and none after a gap over MaxGap. The request
// is good if it was also answered in full.
func (s *Stream) Good() bool { return s.Tokens > 0 && !s.late && s.LongestGap <= MaxGap }

const (
	// MaxHeld is the most tokens that are held back. At the default ITL they last for most of a minute.
	MaxHeld = 512

	// Held tokens are spread over horizon, recomputed after each token. A stream thus slows down gradually during a
	// long pause, whose end need not be predicted.
	horizon = 4 * time.Second

	// A held token is sent margin before it would miss its deadline or exceed MaxGap, since timers fire late.
	margin = 250 * time.Millisecond
)

// ReleaseAt returns when to send the next token, given the number that are held. A first token is never held.
// A result of s.Last, the time of the previous token, means at once.
func (s *Stream) ReleaseAt(held int) time.Duration {
	if s.Tokens == 0 || held > MaxHeld {
		return s.Last
	}
	at := s.Last + min(max(horizon/time.Duration(held), s.ITLLimit), MaxGap-margin)
	if s.late { // The SLO is already missed, so only avoid a stall.
		return at
	}
	return max(min(at, s.due()-margin), s.Last)
}

// StallsAt returns when the gap would exceed MaxGap if the engine produced nothing beyond the held tokens.
func (s *Stream) StallsAt(held int) time.Duration {
	future := *s
	// The tokens beyond those that fill the horizon are sent one ITL apart, so add them in one step.
	steady := held - int(horizon/max(s.ITLLimit, 1))
	if s.Tokens > 0 && steady > 0 && s.ITLLimit < MaxGap-margin {
		future.Add(future.ReleaseAt(held), s.ITLLimit, steady)
		held -= steady
	}
	for ; held > 0; held-- {
		future.Add(future.ReleaseAt(held), 0, 1)
	}
	return future.Last + MaxGap
}
