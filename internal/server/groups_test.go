package server

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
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
		groups, _, problem := lookUpGroups(work.Tenant{Name: name, Groups: []string{"@dropped", "@no-such-group"}}, named)
		if !slices.Equal(groups, named[:1]) || problem == "" {
			t.Errorf("%s is in %v, and the log would say %q", name, groups, problem)
		}
	}
	if groups, _, problem := lookUpGroups(work.Tenant{Name: "a-team-with-tokens"}, named); groups != nil || problem != "" {
		t.Errorf("a tenant without a user is in %v: %s", groups, problem)
	}
}

func TestOnlyAnAnswerMakesGroupsKnown(t *testing.T) {
	named := []string{"@no-such-group"}
	for _, c := range []struct {
		tenant  work.Tenant
		isKnown bool
	}{
		{work.Tenant{Name: "root", Owner: auth.OwnerOf(0)}, true},
		{work.Tenant{Name: "a-team-with-tokens"}, true},
		{work.Tenant{Name: "unreachable", Owner: auth.OwnerOf(4000000123)}, false},
	} {
		if _, checked, _ := lookUpGroups(c.tenant, named); slices.Equal(checked, named) != c.isKnown {
			t.Errorf("for %s, the groups %v count as checked", c.tenant.Name, checked)
		}
	}
}
