package openai

import (
	"sync"
	"syscall"
	"time"
)

// Most of a relayed token's cost is the kernel's: a wake-up, a read and a write. A busy gateway therefore leaves each
// stream unread for a moment, and then relays all the tokens that have gathered in its socket at once.
const (
	// maxGatherDelay is the longest wait of a token, or of an answer's end, that the manual promises.
	maxGatherDelay = 50 * time.Millisecond

	// A stream is read every gatherPeriod, at a multiple of gatherSlot. Streams thus share their wake-ups, but only a
	// third of them queue for the CPU at once. What is left of maxGatherDelay is for that queue.
	gatherPeriod = 45 * time.Millisecond
	gatherSlot   = 15 * time.Millisecond

	// gatherAfter exempts the start of an answer. A client that sends one short request after another would otherwise
	// spend much of its time waiting for their ends.
	gatherAfter = 250 * time.Millisecond
)

// engineConn is a connection that has a gather.Conn.
type engineConn interface {
	// Gather sleeps, unless data may be left from the last read.
	Gather(time.Duration)
}

// gatherer decides after each piece of an event stream how long to leave the stream unread.
type gatherer struct {
	conn     engineConn // nil if tokens cannot gather in it
	lastRead time.Time
}

// wait lets tokens gather after a piece with so many tokens, which was read at readAt. The caller must have sent all
// that it has read.
func (g *gatherer) wait(u *Usage, tokens int, readAt time.Time) {
	sinceLast := readAt.Sub(g.lastRead)
	g.lastRead = readAt
	age, s := readAt.Sub(u.Began), &u.stream
	switch {
	case g.conn == nil, s.Tokens == 0, age-s.First < gatherAfter:
	case sinceLast >= time.Duration(tokens)*maxGatherDelay: // Tokens this slow would still come one by one.
	case s.Good() && s.Overdue(age+2*maxGatherDelay): // The wait could make it miss its SLOs.
	default:
		g.conn.Gather(gatherPeriod - time.Duration(readAt.UnixNano())%gatherSlot - time.Since(readAt))
	}
}

const (
	busyCores = 0.25

	// Fewer tokens a second cost far less than busyCores. The server is then busy with other work, and gathering
	// would delay a small team for nothing.
	minBusyTokenRate = 2000

	loadWindow   = 500 * time.Millisecond
	costLifetime = 30 * time.Second
)

// relayLoad tells whether the gateway is busy, which means that it uses over busyCores, or would without gathering.
// Judged by its present use alone, it would stop gathering whenever that has helped.
type relayLoad struct {
	cpuTime func() time.Duration // replaces processCPUTime in tests

	mu             sync.Mutex
	windowStart    time.Time
	cpuAtStart     time.Duration
	tokens, pieces int // in this window
	busy           bool
	tokenCost      float64 // in CPU seconds, without gathering
	costMeasuredAt time.Time
}

// add counts a piece of an event stream, and reports whether the gateway is busy.
func (l *relayLoad) add(tokens int, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tokens += tokens
	l.pieces++
	if now.Sub(l.windowStart) >= loadWindow {
		l.endWindow(now)
	}
	return l.busy
}

func (l *relayLoad) endWindow(now time.Time) {
	read := l.cpuTime
	if read == nil {
		read = processCPUTime
	}
	total := read()
	used, seconds := (total - l.cpuAtStart).Seconds(), now.Sub(l.windowStart).Seconds()
	switch {
	case !l.busy:
		l.tokenCost, l.costMeasuredAt = used/float64(max(l.tokens, 1)), now
	case now.Sub(l.costMeasuredAt) < costLifetime:
		// Other work may have inflated the measurement. One token costs no more than a piece with several does now.
		l.tokenCost = min(l.tokenCost, used/float64(l.pieces))
	default:
		l.tokenCost = 0 // If the gateway can afford it, the next window measures again.
	}
	tokenRate := float64(l.tokens) / seconds
	l.busy = tokenRate >= minBusyTokenRate && max(used/seconds, tokenRate*l.tokenCost) > busyCores
	l.windowStart, l.cpuAtStart, l.tokens, l.pieces = now, total, 0, 0
}

func processCPUTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // It fails only for bad arguments.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
