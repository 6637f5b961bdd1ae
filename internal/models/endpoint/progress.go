package endpoint

import (
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// progressBatch is how many reports of progress may wait before the loop is woken for them.
const progressBatch = 64

// progressQueue holds reports of generated tokens. Waking the loop for each would cost about as much as relaying the
// token, and only a request's first report can make the scheduler act. So the others wait until the loop wakes. It
// applies them before anything else, each with its own time, so the scheduler decides as if it had got them at once.
type progressQueue struct {
	mu      sync.Mutex
	reports []progressReport
}

type progressReport struct {
	at    work.Time
	event event.TokensGenerated
}

// add returns the number of reports that wait.
func (q *progressQueue) add(r progressReport) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.reports = append(q.reports, r)
	return len(q.reports)
}

func (q *progressQueue) take() (reports []progressReport) {
	q.mu.Lock()
	defer q.mu.Unlock()
	reports, q.reports = q.reports, nil
	return reports
}

// Progress reports newly generated tokens. buffered is how long the tokens that the gateway has buffered can keep the
// client's stream going.
func (t *Ticket) Progress(tokens int, buffered time.Duration) {
	e, isFirst := t.e, !t.progressed
	t.progressed = true
	if t.tokens.Add(int64(tokens)); t.isRemote.Load() {
		return
	}
	waiting := e.progress.add(progressReport{e.now(), event.TokensGenerated{Request: t.arrival.Request, Tokens: tokens, Buffered: buffered}})
	if !isFirst && waiting < progressBatch {
		return
	}
	if woken := e.runInLoop(func() {}); !woken {
		e.progress.take() // The loop has ended, and streams may outlive it.
	}
}

// applyProgress gives the scheduler the reports that wait. The loop calls it first whenever it wakes.
func (e *Endpoint) applyProgress() {
	for _, r := range e.progress.take() {
		e.stepAt(r.at, r.event)
	}
}
