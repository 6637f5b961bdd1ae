package openai

import (
	"bytes"
	"net/http"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/models/schedule"
)

// maxHeldBytes bounds the memory of one stream's reserve, since events with logprobs are large.
const maxHeldBytes = 256 << 10

// pacer stands between an engine's stream and its client. It passes each piece on at once, unless the
// scheduler may pause the engine. Then it builds a reserve of tokens, which it spends during the pause.
type pacer struct {
	x    *exchange
	resp *http.Response

	mu        sync.Mutex // also guards the times in x.usage, which are those at which the client got its tokens
	held      []piece
	withToken int // pieces of held
	bytes     int
	timer     *time.Timer
	err       error
}

// piece is what one read from the engine gave.
type piece struct {
	data   []byte
	at     position
	tokens int
}

// add takes the next piece. A reserve that is no longer needed is given up only with a new token, because
// an engine that has just woken must first read its prompts again.
func (p *pacer) add(next piece, hold bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.held) == 0 && (!hold || next.tokens == 0) {
		p.send(next)
		return p.err
	}
	next.data = bytes.Clone(next.data)
	p.held = append(p.held, next)
	p.withToken = p.withToken + min(next.tokens, 1)
	p.bytes = p.bytes + len(next.data)
	p.release(!hold && next.tokens > 0)
	return p.err
}

// flush sends all that is held.
func (p *pacer) flush() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.release(true)
	return p.err
}

// release sends the pieces that are due, or all, and sets the timer for the next. The caller holds p.mu.
func (p *pacer) release(all bool) {
	if p.timer != nil {
		p.timer.Stop()
	}
	for len(p.held) > 0 {
		next, u := p.held[0], &p.x.usage
		if wait := u.stream.ReleaseAt(max(p.withToken, 1)) - time.Since(u.Began); wait > 0 && next.tokens > 0 && !all && p.bytes <= maxHeldBytes {
			p.timer = time.AfterFunc(wait, func() {
				p.mu.Lock()
				defer p.mu.Unlock()
				p.release(false)
			})
			return
		}
		p.held[0] = piece{}
		p.held = p.held[1:]
		p.withToken = p.withToken - min(next.tokens, 1)
		p.bytes = p.bytes - len(next.data)
		p.send(next)
	}
}

func (p *pacer) send(next piece) {
	for now := time.Now(); next.tokens > 0; next.tokens-- {
		p.x.usage.timeToken(now)
	}
	if p.err == nil {
		p.err = p.x.client.send(p.resp, next.data, next.at)
	}
}

// report tells the scheduler of the stream's progress and of its reserve.
func (p *pacer) report() {
	x := p.x
	if x.unreported == 0 || time.Since(x.reported) < schedule.ReportEvery {
		return
	}
	var reserve time.Duration
	p.mu.Lock()
	if u := &x.usage; u.First > 0 {
		reserve = max(u.stream.StallsAt(p.withToken)-time.Since(u.Began), 1)
	}
	p.mu.Unlock()
	x.ticket.Progress(x.unreported, reserve)
	x.unreported, x.reported = 0, time.Now()
}
