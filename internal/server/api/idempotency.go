package api

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A task, a lease and a booking store their Idempotency-Key in the journal. Other changes leave nothing that could hold one,
// and a new token's secret must never be stored, so their answers are kept in memory.

const (
	answerLifetime      = time.Hour
	maxAnswersPerCaller = 256
)

// RetryHeader makes a change safe to repeat.
type RetryHeader struct {
	RetryKey string `header:"Idempotency-Key" maxLength:"256" doc:"Repeating a request with the same key and body returns the first answer, for an hour or until the server restarts; another body is a conflict"`
}

// answers holds the latest successful answers of each caller, oldest first.
type answers struct {
	mu       sync.Mutex
	byCaller map[string][]*answer
}

type answer struct {
	key, fingerprint string
	expires          time.Time
	done             chan struct{} // closed once value and err are set
	value            any
	err              error
}

// fingerprint identifies a request without holding what it says.
func fingerprint(request any) string {
	b, _ := json.Marshal(request) // It was decoded from JSON.
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:16])
}

// once calls act unless the caller has sent the same request with the same key before, and that has succeeded or is still
// under way. The request must say all that act does, including on what.
func once[T any](ctx context.Context, s *server, header RetryHeader, request any, act func(context.Context) (T, error)) (out T, _ error) {
	if header.RetryKey == "" {
		return act(ctx)
	}
	who := callerFrom(ctx).key()
	own := &answer{key: header.RetryKey, fingerprint: fingerprint(request), expires: s.now().Add(answerLifetime), done: make(chan struct{})}
	first := s.answers.claim(who, own, s.now())
	if first == own {
		defer s.answers.finish(who, own)
		own.err = work.Conflictf("the first request with this Idempotency-Key failed: send it again") // if act panics
		own.value, own.err = act(context.WithoutCancel(ctx))                                          // The client that has left will ask again.
	} else {
		select {
		case <-first.done:
		case <-ctx.Done():
			return out, ctx.Err()
		}
	}
	out, isSameKind := first.value.(T)
	if first.fingerprint != own.fingerprint || first.err == nil && !isSameKind {
		return *new(T), work.Conflictf("this Idempotency-Key was already used for another request: send a new key")
	}
	return out, first.err
}

// claim returns the answer that has own's key, which is own if there was none.
func (all *answers) claim(who string, own *answer, now time.Time) *answer {
	all.mu.Lock()
	defer all.mu.Unlock()
	maps.DeleteFunc(all.byCaller, func(_ string, list []*answer) bool { return len(list) == 0 || now.After(list[len(list)-1].expires) })
	list := slices.DeleteFunc(all.byCaller[who], func(a *answer) bool { return now.After(a.expires) })
	i := slices.IndexFunc(list, func(a *answer) bool { return a.key == own.key })
	if i < 0 {
		list = append(slices.Delete(list, 0, max(len(list)+1-maxAnswersPerCaller, 0)), own)
		i = len(list) - 1
	}
	if all.byCaller == nil {
		all.byCaller = map[string][]*answer{}
	}
	all.byCaller[who] = list
	return list[i]
}

// finish forgets a failure, so that the request can be tried again.
func (all *answers) finish(who string, own *answer) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if list, ok := all.byCaller[who]; ok && own.err != nil {
		all.byCaller[who] = slices.DeleteFunc(list, func(a *answer) bool { return a == own })
	}
	close(own.done)
}
