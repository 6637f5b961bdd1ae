package slots

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// TestNoRequestMeetsAnotherScopesPrompt plays an engine that refuses some requests and wipes, and runs the others at any
// moment of their grant. One that is not steered may land in any slot.
func TestNoRequestMeetsAnotherScopesPrompt(t *testing.T) {
	for seed := range uint64(200) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			holds := slices.Repeat([]string{"an earlier server's caller"}, 1+random.IntN(4))
			table, granted := New(len(holds)), make(chan *Grant, 1000)
			var running []*Grant
			open := 0
			for step := 0; step < 300 || open > 0; step++ {
				if step < 300 && random.IntN(4) == 0 {
					r := Request{Scope: []string{"ann", "bob", "eve"}[random.IntN(3)], Opening: []byte{byte(random.IntN(3))}, Steerable: random.IntN(4) > 0}
					r.Copies, r.AlwaysReuses = seed%2 == 0, step%3 == 0
					open++
					go func() {
						g, _ := table.Acquire(t.Context(), r)
						granted <- g
					}()
				}
				for synctest.Wait(); len(granted) > 0; {
					running = append(running, <-granted)
				}
				if len(running) == 0 {
					unittest.Equal(t, "requests that wait beside an idle engine", open, 0)
					continue
				}
				i := random.IntN(len(running))
				switch g := running[i]; {
				case random.IntN(3) == 0:
					table.Release(g)
					running, open = slices.Delete(running, i, i+1), open-1
				case len(g.Wipe) > 0:
					for _, slot := range g.Wipe {
						holds[slot] = ""
					}
					table.Wiped(g)
				default:
					slot := g.Slot
					if slot == Any {
						slot = random.IntN(len(holds))
					}
					if holds[slot] != "" && holds[slot] != g.request.Scope {
						t.Fatalf("seed %d: %s got slot %d, which holds a prompt of %s", seed, g.request.Scope, slot, holds[slot])
					}
					holds[slot] = g.request.Scope
				}
			}
		})
	}
}

func TestScopesKeepTheirSlots(t *testing.T) {
	table := New(3)
	ask := func(scope, opening string) (slot int, wiped bool) {
		g, err := table.Acquire(t.Context(), Request{Scope: scope, Opening: []byte(opening), Size: 1000, Steerable: true})
		unittest.Contains(t, "Acquire", err, "")
		defer table.Release(g)
		defer table.Wiped(g)
		return g.Slot, len(g.Wipe) > 0
	}
	for i, c := range []struct {
		scope, opening string
		slot           int
		wiped          bool
	}{
		{"ann", "Translate: one", 0, true},
		{"bob", "Translate: one", 1, true},
		{"ann", "Another conversation", 2, true},
		{"ann", "Translate: two", 0, false},
		{"bob", "Translate: two", 1, false},
		{"eve", "Translate: two", 2, true},
	} {
		if slot, wiped := ask(c.scope, c.opening); slot != c.slot || wiped != c.wiped {
			t.Errorf("request %d: got slot %d, wiped %v; want %+v", i, slot, wiped, c)
		}
	}
}

func TestCancelledTurnHoldsNobodyUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := New(2)
		_, _ = table.Acquire(t.Context(), Request{Scope: "ann", Steerable: true})
		ctx, cancel := context.WithCancel(t.Context())
		results := make(chan error, 2)
		wait := func(ctx context.Context, r Request) {
			go func() { _, err := table.Acquire(ctx, r); results <- err }()
			synctest.Wait()
		}
		wait(ctx, Request{Scope: "bob"})
		wait(t.Context(), Request{Scope: "eve", Steerable: true})
		unittest.Equal(t, "requests that overtook the turn", len(results), 0)
		cancel()
		first, second := <-results, <-results
		unittest.Equal(t, "one is cancelled, and one runs", (first == nil) != (second == nil), true)
	})
}

func TestConversationsKeepTheirSlots(t *testing.T) {
	system := strings.Repeat("Be brief. ", 100)
	chat := func(question string, isFollowUp bool) Request {
		return Request{Opening: []byte(system + question), Size: 2000, IsChat: true, IsFollowUp: isFollowUp}
	}
	code := func(text string) Request { return Request{Opening: []byte(system + text), Size: 2000} }
	greeting, old := Request{Opening: []byte("Hi"), Size: 80, IsChat: true}, Request{Opening: []byte("Old"), Size: 2000}
	for what, c := range map[string]struct {
		requests []Request
		want     []int
	}{
		"free slots first":       {[]Request{greeting, chat("a", false), chat("b", false), chat("c", false), chat("a", true), chat("b", true)}, []int{0, 1, 2, 0, 1, 2}},
		"then the system prompt": {[]Request{old, chat("a", false), chat("b", false), chat("c", false)}, []int{0, 1, 2, 1}},
		"no eviction by turns":   {[]Request{old, chat("a", false), chat("b", false), chat("c", false), chat("a", true), chat("c", true)}, []int{0, 1, 2, 1, 0, 1}},
		"an edited file":         {[]Request{code("func a"), code("func b"), code("")}, []int{0, 0, 0}},
	} {
		table := New(3)
		var got []int
		for _, r := range c.requests {
			r.Scope, r.Steerable = "ann", true
			g, _ := table.Acquire(t.Context(), r)
			table.Wiped(g)
			table.Release(g)
			got = append(got, g.Slot)
		}
		unittest.Equal(t, what, got, c.want)
	}
}

func TestOneScopeAtATimeReusesIfTheEngineCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := New(4)
		acquire := func(scope string, alwaysReuses bool) *Grant {
			g, _ := table.Acquire(t.Context(), Request{Scope: scope, Steerable: true, Copies: true, AlwaysReuses: alwaysReuses})
			return g
		}
		ann, bob := acquire("ann", false), acquire("bob", false)
		unittest.Equal(t, "who declines reuse", []bool{ann.NoReuse, bob.NoReuse}, []bool{false, true})
		go acquire("eve", true)
		synctest.Wait()
		unittest.Equal(t, "requests that run while Ann's does", table.Running(), 2)
		table.Release(ann)
		unittest.Equal(t, "requests that run afterwards", table.Running(), 2)
	})
}
