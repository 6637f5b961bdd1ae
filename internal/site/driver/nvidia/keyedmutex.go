package nvidia

import (
	"context"
	"slices"
	"sync"
)

// keyedMutex is a set of named mutexes whose acquisition can be cancelled.
type keyedMutex struct {
	mu   sync.Mutex
	held map[string]chan struct{} // each channel is closed on unlock
}

// lock acquires the locks in sorted order, which prevents deadlock, and returns the unlock function.
func (m *keyedMutex) lock(ctx context.Context, names ...string) (func(), error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	for i, n := range names {
		if err := m.lockOne(ctx, n); err != nil {
			m.unlock(names[:i])
			return nil, err
		}
	}
	return func() { m.unlock(names) }, nil
}

func (m *keyedMutex) lockOne(ctx context.Context, name string) error {
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		m.mu.Lock()
		if m.held == nil {
			m.held = map[string]chan struct{}{}
		}
		released := m.held[name]
		if released == nil {
			m.held[name] = make(chan struct{})
			m.mu.Unlock()
			return nil
		}
		m.mu.Unlock()
		select {
		case <-released:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (m *keyedMutex) unlock(names []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range names {
		close(m.held[n])
		delete(m.held, n)
	}
}
