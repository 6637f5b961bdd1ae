package sharedctx

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/engine"
)

// llama generates as llama.cpp's server does (update_slots in tools/server/server-context.cpp): each step adds a token to
// every task, a task stops when it alone fills the context, and all fail when they do so together. TestLlamaCPPSharesItsContext
// runs the real one.
type llama struct {
	size int

	mu      sync.Mutex
	tasks   []*task
	started int
	widest  int // the most tasks in one step
}

type task struct {
	id, prompt, length, generated int
	stale                         int // the count that its slot shows until its first token
	onToken                       func(int)
	done                          chan outcome
}

type outcome int

const (
	answered outcome = iota
	overflowed
	ended
)

func (e *llama) run(ctx context.Context) {
	for tick := time.Tick(5 * time.Millisecond); ctx.Err() == nil; <-tick {
		e.mu.Lock()
		used := 0
		for _, t := range e.tasks {
			used += t.prompt + t.generated + 1
		}
		e.widest = max(e.widest, len(e.tasks))
		e.tasks = slices.DeleteFunc(e.tasks, func(t *task) bool {
			if used > e.size {
				t.done <- overflowed
				return true
			}
			t.generated++
			t.onToken(t.generated)
			if t.generated < t.length && t.prompt+t.generated < e.size {
				return false
			}
			t.done <- answered
			return true
		})
		e.mu.Unlock()
	}
}

func (e *llama) busy(context.Context) (slots []engine.BusySlot) {
	time.Sleep(6 * time.Millisecond) // It answers between two steps.
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, t := range e.tasks {
		slots = append(slots, engine.BusySlot{Task: t.id, Generated: cmp.Or(t.generated, t.stale)})
	}
	return slots
}

// chat is a request, and the length that its answer has if nothing cuts it.
type chat struct {
	prompt, maxTokens, length int
	streams                   bool
	after                     time.Duration

	outcome   outcome
	generated int
	repeated  bool
	hadElders bool // an older request was running when it was ended
}

// send runs a chat as the gateway does.
func (e *llama) send(ctx context.Context, l *Ledger, c *chat, alone bool) {
	t := &task{prompt: c.prompt, stale: e.size, onToken: func(int) {}, done: make(chan outcome, 1)}
	claim, _ := l.Acquire(ctx, Request{
		PromptBound: 4 * c.prompt, CountPrompt: func(context.Context) int { return c.prompt },
		MaxTokens: c.maxTokens, Choices: 1, Streams: c.streams, Limitable: true, Alone: alone,
		End: func() {
			e.mu.Lock()
			defer e.mu.Unlock()
			if i := slices.Index(e.tasks, t); i >= 0 {
				e.tasks, c.hadElders = slices.Delete(e.tasks, i, i+1), i > 0
				t.done <- ended
			}
		},
	})
	t.length = min(c.length, cmp.Or(claim.Limit, c.maxTokens, c.length))
	if c.streams {
		t.onToken = func(n int) { claim.Progress(n * 3 / 4) } // Some tokens are only a part of a character.
	}
	e.mu.Lock()
	e.started++
	t.id, e.tasks = e.started, append(e.tasks, t)
	e.mu.Unlock()
	c.outcome = <-t.done
	c.generated = t.generated
	claim.Release()
	sentNothing := !c.streams || t.generated == 0
	if !alone && (c.outcome != answered && sentNothing || claim.Limit > 0 && t.generated >= claim.Limit) {
		c.repeated = true
		e.send(ctx, l, c, true /* alone */)
	}
}

func play(t *testing.T, size int, chats []*chat) (e *llama) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		e = &llama{size: size}
		ctx, stop := context.WithCancel(t.Context())
		go e.run(ctx)
		l := New(size, e.busy)
		var clients sync.WaitGroup
		for _, c := range chats {
			clients.Go(func() {
				time.Sleep(c.after)
				e.send(ctx, l, c, false /* alone */)
			})
		}
		clients.Wait()
		stop()
		time.Sleep(time.Second)
	})
	return e
}

func TestOrdinaryChatsRunSideBySide(t *testing.T) {
	var chats []*chat
	for i, maxTokens := range []int{0, 0, 32000, 32000} {
		chats = append(chats, &chat{prompt: 3000, maxTokens: maxTokens, length: 700, streams: i%2 == 0, after: time.Duration(i) * time.Millisecond})
	}
	e := play(t, 32<<10, chats)
	if e.widest != 4 || slices.ContainsFunc(chats, func(c *chat) bool { return c.repeated || c.generated != 700 }) {
		t.Errorf("%d ran side by side: %+v %+v %+v %+v", e.widest, chats[0], chats[1], chats[2], chats[3])
	}
}

func TestOnlyTheYoungestStreamEnds(t *testing.T) {
	for _, elderStreams := range []bool{true, false} {
		elder := &chat{prompt: 100, length: 3000, streams: elderStreams}
		younger := &chat{prompt: 100, length: 3000, streams: true, after: time.Second}
		play(t, 4096, []*chat{elder, younger})
		if elder.generated != 3000 || elder.repeated || younger.outcome != ended || younger.generated < 1800 {
			t.Errorf("got %+v and %+v", elder, younger)
		}
	}
}

// Whatever is drawn, an answer is whole, or it is a stream that made way for an older request.
func TestDrawnChats(t *testing.T) {
	const size = 2048
	ends, repeats := 0, 0
	for seed := range uint64(60) {
		random := rand.New(rand.NewPCG(seed, 0))
		var chats []*chat
		for range 6 {
			c := &chat{prompt: 1 + random.IntN(1+random.IntN(1500)), streams: random.IntN(2) == 0, after: time.Duration(random.Int64N(8e9))}
			c.length = 1 + random.IntN(size-c.prompt)
			c.maxTokens = []int{0, 0, c.length, 32000}[random.IntN(4)]
			chats = append(chats, c)
		}
		play(t, size, chats)
		for _, c := range chats {
			madeWay := c.streams && c.outcome == ended && c.hadElders
			if !madeWay && (c.outcome != answered || c.generated != c.length) {
				t.Errorf("seed %d: got %+v", seed, c)
			}
			if madeWay {
				ends++
			}
			if c.repeated {
				repeats++
			}
		}
	}
	if ends == 0 || repeats == 0 {
		t.Errorf("the draws are too mild: %d ended, and %d were repeated", ends, repeats)
	}
}

func TestPausableRequestsTakeNoPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New(1000, func(context.Context) []engine.BusySlot { return nil })
		admits := func(pausable bool) bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			end := func() { t.Error("a stream was ended") }
			_, err := l.Acquire(ctx, Request{PromptBound: 900, Choices: 1, Streams: true, Pausable: pausable, End: end})
			return err == nil
		}
		got := []bool{admits(true), admits(true), admits(false), admits(false), admits(true)}
		if want := []bool{true, true, true, false, true}; !slices.Equal(got, want) {
			t.Errorf("admitted %v, want %v", got, want)
		}
	})
}
