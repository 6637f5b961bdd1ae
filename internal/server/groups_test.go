package server

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestHangingGroupLookupDelaysOnlyOneRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g groupLookups
		began, answer := time.Now(), make(chan struct{})
		if g.await(t.Context(), "ann", func() { <-answer }) || time.Since(began) != groupPatience {
			t.Errorf("the first request waited for %s", time.Since(began))
		}
		if g.await(t.Context(), "ann", func() { t.Error("a second lookup runs beside the first") }) || time.Since(began) != groupPatience {
			t.Errorf("two requests waited for %s", time.Since(began))
		}
		if !g.await(t.Context(), "bob", func() {}) {
			t.Error("Ann's lookup holds up Bob's")
		}
		close(answer)
		synctest.Wait()
		if !g.await(t.Context(), "ann", func() {}) {
			t.Error("no lookup follows the one that hung")
		}
	})
}

func TestFailedLookupKeepsTheGroups(t *testing.T) {
	named := []string{"@no-such-group", "@no-such-staff"}
	for _, name := range []string{"root", "no-such-user"} {
		groups, problem := lookUpGroups(work.Tenant{Name: name, Groups: []string{"@dropped", "@no-such-group"}}, named)
		if !slices.Equal(groups, named[:1]) || problem == "" {
			t.Errorf("%s is in %v, and the log would say %q", name, groups, problem)
		}
	}
	if groups, problem := lookUpGroups(work.Tenant{Name: "a-team-with-tokens"}, named); groups != nil || problem != "" {
		t.Errorf("a tenant without a user is in %v: %s", groups, problem)
	}
}
