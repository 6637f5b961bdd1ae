package control

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/filter"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/engine/state/statetest"
	"github.com/gpupool/gpupool/internal/core/work"
)

// newAdmission has two T4s, two H100s and the tenant eve, who is a student.
func newAdmission(pool work.Pool) *Admission {
	st, s := statetest.New(pool, "T4", "T4", "H100-80GB", "H100-80GB")
	st.Record = s.TaskStore.Apply
	s.Quota.Apply(state.TenantSet{Tenant: work.Tenant{Name: "eve", Groups: []string{"@students"}}})
	return NewAdmission(st, s, filter.NewPlacer(s, filter.NewGuarantees(s)))
}

func job(r work.Request) *work.Spec {
	return &work.Spec{Tenant: "eve", Pool: "p", Command: []string{"train"}, Request: r}
}

func refuses(t *testing.T, ad *Admission, s *work.Spec, want string) {
	t.Helper()
	if err := ad.Submit(s, nil); err == nil || !strings.Contains(err.Error(), want) || len(ad.Out.Facts) > 0 {
		t.Fatalf("got %v and %d facts, want only a refusal with %q", err, len(ad.Out.Facts), want)
	}
}

func TestJobCannotMixKinds(t *testing.T) {
	refuses(t, newAdmission(work.Pool{}), job(work.Request{GPUs: 3}), "a job cannot mix kinds of GPU, and a host has at most 2 of one kind")
}

func TestRefusalNamesTheKindOfItsLimit(t *testing.T) {
	ad := newAdmission(work.Pool{DefaultKind: "t4", TimeLimits: []work.TimeLimit{
		{Tenants: []string{"@students"}, Kind: "H100", MaxRun: 8 * time.Hour},
		{Kind: "H100", MaxRun: 24 * time.Hour},
		{MaxRun: 72 * time.Hour, DefaultRun: 4 * time.Hour},
	}})
	s := job(work.Request{GPUs: 1, Models: []string{"T4", "H100-80GB"}})
	s.MaxRuntime = 9 * time.Hour
	ad.AddDefaults(s, false /* statesTimeLimit */)
	refuses(t, ad, s, "8h on the kind H100 in pool p")
}

// TestLargeArray: no single call writes hundreds of megabytes to the journal.
func TestLargeArray(t *testing.T) {
	ad, s := newAdmission(work.Pool{}), job(work.Request{})
	s.Command, s.Array = []string{"train", strings.Repeat("x", 1<<20)}, &work.Array{Last: 799}
	refuses(t, ad, s, "is too large")
	s.Array.Last = 9
	must(t, ad.Submit(s, nil))
}
