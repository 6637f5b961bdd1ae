package doctor

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestTenantsOutsideTeamsAreNamed(t *testing.T) {
	tenants := []apitype.Tenant{{Name: "ann", Team: "vision"}, {Name: "default"}, {Name: "models"}, {Name: "solo"}}
	var r Report
	if r.addTeams(tenants); len(r.Results) > 0 {
		t.Errorf("without teams: %+v", r.Results)
	}
	r.addTeams(append(tenants, apitype.Tenant{Name: "team/vision"}, apitype.Tenant{Name: "rich", TeamProblem: "it stays outside"}))
	if len(r.Results) != 2 || r.Results[0].Text != "it stays outside" || !strings.Contains(r.Results[1].Text, "whole team: solo. ") {
		t.Errorf("with teams: %+v", r.Results)
	}
}
