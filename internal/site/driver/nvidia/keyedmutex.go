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
func (l *keyedMutex) lock(ctx context.Context, names ...string) (func(), error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	for i, n := range names {
		if err := l.lockOne(ctx, n); err != nil {
			l.unlock(names[:i])
			return nil, err
		}
	}
	return func() { l.unlock(names) }, nil
}

func (l *keyedMutex) lockOne(ctx context.Context, name string) error {
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		l.mu.Lock()
		if l.held == nil {
			l.held = map[string]chan struct{}{}
		}
		released := l.held[name]
		if released == nil {
			l.held[name] = make(chan struct{})
			l.mu.Unlock()
			return nil
		}
		l.mu.Unlock()
		select {
		case <-released:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (l *keyedMutex) unlock(names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range names {
		close(l.held[n])
		delete(l.held, n)
	}
}
