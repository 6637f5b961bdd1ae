package api_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestModes(t *testing.T) {
	w := start(t, options{shape: "2x4xH100-80GB", pools: []work.Pool{{Name: "one", Mode: work.Static, Hosts: []string{"*1"}}, {Name: "two", Mode: work.Dynamic}}})
	p, err := w.admin.SetMode(t.Context(), "two", "shadow")
	ok(t, err)
	if p.Mode != "shadow" || p.ModeBy != "an admin" || p.ModeSince == nil || p.Fallbacks != 0 {
		t.Errorf("got %+v", p)
	}
	pools, err := w.alice.Pools(t.Context())
	ok(t, err)
	if s := pools[0].Shadow; s == nil || !strings.Contains(s.Sentence, "static holds 0.0 GPUs; dynamic would have needed about 0") {
		t.Errorf("the static pool's shadow estimate is %+v", s)
	}
	if pools[1].Mode != "shadow" || pools[1].ModeBy != "" {
		t.Errorf("a tenant sees %+v, want ModeBy hidden", pools[1])
	}
	for _, x := range []struct{ method, path, body, says string }{
		{"PUT", "/v1/pools/one/mode", `{"mode":"odd"}`, "invalid request"},
		{"PUT", "/v1/pools/x/mode", `{"mode":"static"}`, "not found"},
	} {
		if a := w.call(w.adminToken, x.method, x.path, x.body); a.status < 400 || a.status == http.StatusInternalServerError || !strings.Contains(a.body, x.says) {
			t.Errorf("%s %s %s: got %d %s, want %q", x.method, x.path, x.body, a.status, a.body, x.says)
		}
	}
}

// A pool that was removed from the configuration is hidden once it is empty.
func TestPoolRenamed(t *testing.T) {
	w := start(t, options{})
	if _, err := w.host.Apply(t.Context(), engine.SetPools{Pools: []work.Pool{{Name: "lab", Mode: work.Dynamic}}}); err != nil {
		t.Fatal(err)
	}
	if all, err := w.alice.Pools(t.Context()); err != nil || len(all) != 1 || all[0].Name != "lab" || all[0].Hosts == 0 {
		t.Errorf("the pools are %+v, %v", all, err)
	}
}
