package api_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/api"
)

func TestChangeOfKindAndPartition(t *testing.T) {
	w := start(t, options{shape: "1x1xH100-80GB,1x1xT4", change: func(c *api.Config) {
		c.Slurm.Partitions = []apitype.SlurmAlias{{Names: []string{"big"}, Model: "H100"}, {Names: []string{"small"}, Model: "T4"}}
	}})
	job, err := w.alice.Submit(t.Context(), apitype.TaskSpec{
		Command: []string{"x"}, GPUs: "1:T4", Hold: true, Labels: map[string]string{"slurm.ntasks": "1", "slurm.partition": "small"},
	}, "")
	ok(t, err)
	if _, err := w.bob.Change(t.Context(), job.ID, apitype.TaskChange{Partition: "big"}); err == nil {
		t.Error("another tenant moved the task")
	}
	for _, c := range []struct{ partition, kind, want string }{
		{"big", "", "big [H100-80GB]"},
		{"small,big", "", "small,big [T4 H100-80GB]"},
		{"small,big", "h100", "big [H100-80GB]"},
		{"", "T4", "small [T4]"},
		{"main", "", " []"},
		{"small", "H100", "partition small has only T4"},
		{"small,nope", "", "expected one of main, big, small"},
		{",", "", "invalid partition name"},
		{"", "T4|", "names an empty model"},
		{"", "B200", "can never fit"},
	} {
		task, err := w.alice.Change(t.Context(), job.ID, apitype.TaskChange{Partition: c.partition, Kind: c.kind})
		if got := fmt.Sprint(task.Partition, " ", task.Kinds); err == nil && got != c.want || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: got %s, %v", c, got, err)
		}
	}
}

func TestSlurmSiteNamesOnlyTheCallersTeam(t *testing.T) {
	w := start(t, options{})
	_, err := w.admin.PutTenant(t.Context(), "team/vision", apitype.TenantSpec{})
	ok(t, err)
	_, err = w.admin.PutTenant(t.Context(), "alice", apitype.TenantSpec{Team: new("vision")})
	ok(t, err)
	member, err := w.alice.SlurmSite(t.Context())
	ok(t, err)
	other, err := w.bob.SlurmSite(t.Context())
	ok(t, err)
	if member.Tenant != "alice" || member.Team != "vision" || other.Tenant != "bob" || other.Team != "" {
		t.Errorf("got %+v and %+v", member, other)
	}
}
