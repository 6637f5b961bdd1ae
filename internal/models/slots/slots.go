// Package slots keeps the callers of one llama.cpp engine from reading each other's prompts out of its cache.
//
// The engine runs each request in a slot, which keeps that prompt for the next request, whoever sends it. A Table records
// the scope whose prompt each slot may hold. It steers a request to a slot, and has that wiped first if it is another
// scope's. A request that cannot be steered may land in any slot, so its scope takes a turn with the whole engine.
//
// Newer engines also copy a prompt from a busy slot, unless either request declines reuse. So of requests that run together,
// only those of one scope may reuse a prompt.
//
// A grant costs one comparison of prompts for each slot.
package slots

import (
	"context"
	"slices"
	"sync"
)

// Any is Grant.Slot if the engine chooses.
const Any = -1

// Request asks for a slot.
type Request struct {
	Scope     string // not empty
	Opening   []byte // how its prompt begins; of a chat, what all its turns have in common
	Size      int    // of its whole body, in bytes
	Steerable bool   // the engine runs it in the slot that it names, and in no other

	IsChat, IsFollowUp bool // a follow-up is a chat with earlier turns

	Copies        bool // the engine copies from busy slots
	DeclinesReuse bool // for its sender, which acts on Grant.NoReuse
	AlwaysReuses  bool // it cannot be told to decline reuse
}

// Grant lets a request run once the slots in Wipe have been overwritten. It must be released.
type Grant struct {
	Slot    int
	Wipe    []int
	NoReuse bool // the request must decline reuse

	request Request
	ready   chan struct{}
}

type slot struct {
	scope   string // "" is unknown
	opening []byte
	size    int
	usedAt  uint64
}

// Table is the state of one engine's slots.
type Table struct {
	mu      sync.Mutex
	slots   []slot
	running []*Grant
	waiting []*Grant // in order of arrival, so that a turn cannot be starved
	grants  uint64
}

// New returns a table of n slots with unknown contents.
func New(n int) *Table { return &Table{slots: make([]slot, n)} }

// Acquire waits until a request may run.
func (t *Table) Acquire(ctx context.Context, r Request) (*Grant, error) {
	g := &Grant{request: r, ready: make(chan struct{})}
	t.mu.Lock()
	t.waiting = append(t.waiting, g)
	t.admit()
	t.mu.Unlock()
	select {
	case <-g.ready:
		return g, nil
	case <-ctx.Done():
		t.Release(g)
		return nil, ctx.Err()
	}
}

// Wiped records that all of g.Wipe has been overwritten. Only this makes a slot change hands: the request itself may be
// refused by the engine, and then leaves the earlier prompt in place.
func (t *Table) Wiped(g *Grant) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, i := range g.Wipe {
		t.slots[i].scope = g.request.Scope
	}
	g.Wipe = nil
	t.admit()
}

// Release ends a grant.
func (t *Table) Release(g *Grant) {
	t.mu.Lock()
	defer t.mu.Unlock()
	isIt := func(other *Grant) bool { return other == g }
	t.running, t.waiting = slices.DeleteFunc(t.running, isIt), slices.DeleteFunc(t.waiting, isIt)
	t.admit()
}

// Running returns the number of grants that have not been released.
func (t *Table) Running() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.running)
}

func (t *Table) admit() {
	for len(t.waiting) > 0 && t.place(t.waiting[0]) {
		g := t.waiting[0]
		t.running, t.waiting = append(t.running, g), slices.Delete(t.waiting, 0, 1)
		close(g.ready)
	}
}

// place fills in a grant, or reports false if it must wait.
func (t *Table) place(g *Grant) bool {
	r := g.request
	isOthers := func(other *Grant) bool { return other.request.Scope != r.Scope }
	if r.Copies && r.AlwaysReuses && slices.ContainsFunc(t.running, func(other *Grant) bool { return isOthers(other) && !other.NoReuse }) {
		return false
	}
	g.NoReuse = r.Copies && !r.AlwaysReuses && slices.ContainsFunc(t.running, isOthers)
	if r.Steerable && !t.isBusy(Any) {
		if g.Slot = t.choose(r); g.Slot == Any {
			return false
		}
		s := &t.slots[g.Slot]
		if s.scope != r.Scope {
			g.Wipe, s.scope = []int{g.Slot}, ""
		}
		t.grants++
		s.opening, s.size, s.usedAt = r.Opening, r.Size, t.grants
		return true
	}

	// Another scope's request could end, and leave its slot to this one, at any moment.
	if slices.ContainsFunc(t.running, func(other *Grant) bool { return isOthers(other) || len(other.Wipe) > 0 }) {
		return false
	}
	g.Slot = Any
	for i := range t.slots {
		if t.slots[i].scope != r.Scope {
			g.Wipe, t.slots[i] = append(g.Wipe, i), slot{}
		}
	}
	return true
}

func (t *Table) isBusy(slot int) bool {
	return slices.ContainsFunc(t.running, func(g *Grant) bool { return g.Slot == slot })
}

// minWorthKeeping is the size of a request below which its slot counts as free. Such a greeting is quickly read again.
const minWorthKeeping = 160

// choose returns an idle slot, or Any if there is none. It compares only the scope's own prompts, and prefers in turn:
//
//  1. the slot whose prompt the request continues;
//  2. a free one;
//  3. like llama.cpp, the one that has most of the prompt, if that is over a tenth. A follow-up skips this, because it has lost
//     its slot, probably to the very conversation that it would evict;
//  4. the least recently used.
func (t *Table) choose(r Request) int {
	oldest, free, similar, longest := Any, Any, Any, len(r.Opening)/10
	isOlder := func(i, than int) bool { return than == Any || t.slots[i].usedAt < t.slots[than].usedAt }
	for i, s := range t.slots {
		if t.isBusy(i) {
			continue
		}
		if isOlder(i, oldest) {
			oldest = i
		}
		if s.size < minWorthKeeping && isOlder(i, free) {
			free = i
		}
		if s.scope != r.Scope {
			continue
		}
		n := commonPrefix(s.opening, r.Opening)
		if r.IsChat && n == len(s.opening) && n == len(r.Opening) {
			return i
		}
		if n > longest {
			similar, longest = i, n
		}
	}
	switch {
	// A plain prompt has no turns, and an editor changes it in the middle.
	case similar != Any && !r.IsChat && 2*longest >= min(len(r.Opening), len(t.slots[similar].opening)):
		return similar
	case free != Any:
		return free
	case similar != Any && !r.IsFollowUp:
		return similar
	}
	return oldest
}

func commonPrefix(a, b []byte) (n int) {
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return n
}
