package serving

import (
	"slices"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestLoadAfterQuietHours sends one request, after which the models are prewarmed tightly on a few GPUs. They must spread
// out when heavy load arrives two hours later.
func TestLoadAfterQuietHours(t *testing.T) {
	hosttest.Long(t)
	const quiet = 2 * time.Hour
	all := teams()
	team := all[slices.IndexFunc(all, func(s Scenario) bool { return s.Name == "team-long-answers" })]
	traffic, costs, err := team.Generate(1)
	if err != nil {
		t.Fatal(err)
	}
	first := traffic.Requests[0]
	for i := range traffic.Requests {
		traffic.Requests[i].At += quiet
	}
	traffic.Requests = slices.Insert(traffic.Requests, 0, first)
	traffic.From += quiet
	s := Gpupool(traffic, team.GPUs, costs, teamObjectives)
	t.Logf("%.1f %% good after the warm-up, %.1f %% from the start, %d failed", 100*s.ClientSLO.Good, 100*s.GoodFromStart, s.Failed)
	if s.ClientSLO.Good < team.Target { // Requests that are shed count as bad.
		t.Errorf("want %.0f %%", 100*team.Target)
	}
}
