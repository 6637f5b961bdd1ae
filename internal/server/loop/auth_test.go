package loop

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A change to a tenant or token is visible as soon as Apply returns, and after a restart.
func TestAuthSnapshot(t *testing.T) {
	w := newWorld(t, "1xH100-80GB")
	h := w.start()
	must := func(ev engine.Event) {
		t.Helper()
		if _, err := h.Apply(t.Context(), ev); err != nil {
			t.Fatal(err)
		}
	}
	must(engine.SetTenant{Tenant: work.Tenant{Name: "known"}})
	must(engine.SetToken{Token: work.Token{ID: "1", Role: work.RoleTenant, Tenant: "known", Hash: "h"}})
	known := h.Auth().HasTenant("known")
	if tok, there := h.Auth().Tokens["1"]; !known || !there || tok.Hash != "h" {
		t.Errorf("got %v, %+v %v", known, tok, there)
	}
	must(engine.RemoveToken{ID: "1"})
	if _, there := h.Auth().Tokens["1"]; there {
		t.Error("a token that was revoked is still known")
	}
	must(engine.RemoveTenant{Name: "known"})
	if h.Auth().HasTenant("known") {
		t.Error("a tenant that was removed is still known")
	}
	must(engine.SetTenant{Tenant: work.Tenant{Name: "again"}})
	if err := h.end(); err != nil {
		t.Fatal(err)
	}
	again := w.start()
	if !again.Auth().HasTenant("again") {
		t.Error("after a restart a tenant is not known")
	}
	if err := again.end(); err != nil {
		t.Fatal(err)
	}
}
