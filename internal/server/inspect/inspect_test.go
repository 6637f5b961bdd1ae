package inspect

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/journal/memory"
	"github.com/gpupool/gpupool/internal/server/loop"
)

// Listed facts name their tenant and omit environments and token hashes. Verification counts them.
func TestFacts(t *testing.T) {
	j, cfg := memory.New(), engine.Config{Models: []*gpu.Geometry{gpu.NewGeometry(gpu.Builtin()[0])}}
	w, err := loop.Recover(t.Context(), cfg, j, 0)
	if err != nil {
		t.Fatal(err)
	}
	ask, err := work.ParseGPUs("1/7")
	if err != nil {
		t.Fatal(err)
	}
	b, err := w.Apply(t.Context(), 1,
		engine.SetPools{Pools: []work.Pool{{Name: "p", Mode: work.Dynamic}}},
		engine.SetTenant{Tenant: work.Tenant{Name: "ann"}},
		engine.SetToken{Token: work.Token{ID: "1", Role: work.RoleTenant, Tenant: "ann", Hash: "hash-of-a-token"}},
		engine.Submit{Spec: work.Spec{Tenant: "ann", Pool: "p", Request: ask, Priority: work.Normal, Command: []string{"true"}, Env: []string{"KEY=a-secret"}}})
	if err != nil || b.Replies[3].Err != nil {
		t.Fatal(err, b.Replies)
	}
	var all []apitype.Event
	show := func(ev apitype.Event) error { all = append(all, ev); return nil }
	if err := Select(t.Context(), cfg, j, Filter{}, show); err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(all)
	if err != nil || !strings.Contains(string(text), "task.submitted") || strings.Contains(string(text), "hash-of-a-token") || strings.Contains(string(text), "a-secret") {
		t.Errorf("shown: %s, %v", text, err)
	}
	holds, err := Verify(t.Context(), cfg, j, func(int) {})
	if want := (Summary{Records: len(all), LastSeq: uint64(len(all)), Tasks: 1}); err != nil || holds != want {
		t.Errorf("it holds %+v, %v, want %+v", holds, err, want)
	}
	all = nil
	if err := Select(t.Context(), cfg, j, Filter{Task: 1}, show); err != nil || len(all) != 1 || all[0].Tenant != "ann" {
		t.Errorf("the facts of task 1: %+v, %v", all, err)
	}
}

func TestFilterAndCompact(t *testing.T) {
	j := memory.New()
	w, err := loop.Recover(t.Context(), engine.Config{}, j, 0)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a", "b", "c", "d"} {
		if _, err := w.Apply(t.Context(), 1, engine.SetTenant{Tenant: work.Tenant{Name: name}}); err != nil {
			t.Fatal(err)
		}
	}
	for filter, want := range map[Filter][]uint64{{From: 2, To: 3}: {2, 3}, {Tail: 2}: {3, 4}, {To: 2, Tail: 1}: {2}, {Follow: true}: nil} {
		var got []uint64
		err := Select(t.Context(), engine.Config{}, j, filter, func(ev apitype.Event) error {
			got = append(got, ev.Seq)
			return nil
		})
		if !slices.Equal(got, want) || (err != nil) != filter.Follow { // Only a shared journal can be followed.
			t.Errorf("%+v selects %v, %v; want %v", filter, got, err, want)
		}
	}
	for _, want := range []Summary{{Records: 4, LastSeq: 4}, {Snapshot: 4, LastSeq: 4}} {
		if got, err := Compact(t.Context(), engine.Config{}, j, func(int) {}); err != nil || got != want {
			t.Errorf("Compact found %+v, %v; want %+v", got, err, want)
		}
	}
}
