package serving

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestUpdateChecksWhatItsCallerSaw(t *testing.T) {
	s := New(host(t))
	must(t, s.Put(t.Context(), vllmModel(t, "m", modelfiletest.Tiny()), nil))
	setTTL := func(ttl string, expected map[string]any) error {
		return s.Update(t.Context(), "m", apitype.ModelUpdate{Fields: []string{"ttl"}, Spec: apitype.ModelSpec{TTL: ttl}, Expected: expected}, nil)
	}
	for _, c := range []struct {
		what, ttl   string
		expected    map[string]any
		error, then string
	}{
		{"from the default", "1h", map[string]any{"ttl": nil}, "", "1h"},
		{"the same again", "1h", map[string]any{"ttl": nil}, "", "1h"},
		{"a colleague", "2h", map[string]any{"ttl": nil}, `ttl is now "1h"`, "1h"},
		{"a field that it keeps", "2h", map[string]any{"ttl": "1h", "parallel": 4}, "parallel is now not set", "1h"},
		{"an empty list", "2h", map[string]any{"ttl": "1h", "aliases": []any{}}, "", "2h"},
		{"an unknown field", "3h", map[string]any{"tll": "2h"}, `"tll"`, "2h"},
		{"a script", "3h", nil, "", "3h"},
	} {
		unittest.Contains(t, c.what, setTTL(c.ttl, c.expected), c.error)
		unittest.Equal(t, c.what+": its TTL", s.described("m").TTL, c.then)
	}
	unittest.Equal(t, "winners of a race", winners(func(i int) error { return setTTL(fmt.Sprint(i+4, "h"), map[string]any{"ttl": "3h"}) }), 1)
}

// winners counts the calls that succeed among several at once.
func winners(try func(i int) error) int {
	var wg sync.WaitGroup
	var n atomic.Int32
	for i := range 8 {
		wg.Go(func() {
			if try(i) == nil {
				n.Add(1)
			}
		})
	}
	wg.Wait()
	return int(n.Load())
}

func TestCreateReplacesNothing(t *testing.T) {
	s, spec := New(host(t)), vllmModel(t, "m", modelfiletest.Tiny())
	create := func(i int) error {
		own := spec
		own.Parallel = i + 1
		return s.Create(t.Context(), own, nil)
	}
	unittest.Equal(t, "winners of a race", winners(create), 1)
	unittest.Contains(t, "a latecomer", create(9), "a model named m exists")
	_, history := s.Revisions("m")
	unittest.Equal(t, "revisions", len(history), 1)
}

func TestUndoSparesALaterRevision(t *testing.T) {
	s, spec := New(host(t)), vllmModel(t, "m", modelfiletest.Tiny())
	for spec.Parallel = 1; spec.Parallel <= 3; spec.Parallel++ {
		must(t, s.Put(t.Context(), spec, nil))
	}
	for _, to := range []int{0, 1} {
		unittest.Contains(t, "a stale page", s.UndoFrom(t.Context(), "m", 2, to, nil, allowAny), "is now 3, not 2")
	}
	must(t, s.UndoFrom(t.Context(), "m", 3, 1, nil, allowAny))
	unittest.Equal(t, "undone", s.described("m").Parallel, 1)
}
