package serving

import (
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/core/work/remedy"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

// AdviseGuarantee returns a warning if a guaranteed quota would get the models a GPU that they wait for sooner, and if
// the role may set one.
func (s *Serving) AdviseGuarantee(role work.Role) []string {
	jobs := s.endpoint.BestGuarantee()
	if jobs.AdvisedGPUs == 0 {
		return nil
	}
	inFile := slices.ContainsFunc(s.Loop.Tenants(query.Scope{Tenant: WorkerTenant}, ""), func(t apitype.Tenant) bool {
		return t.Name == WorkerTenant && t.Configured
	})
	r := remedy.Remedy{Kind: remedy.GuaranteeModels, GPUs: jobs.AdvisedGPUs, InFile: inFile}
	how := r.For(remedy.Reader{Role: role, Kubernetes: s.Remote})
	if how == "" {
		return nil
	}
	return []string{"jobs hold GPUs that the models wait for; to have a job preempted by " + jobs.GuaranteeBy.Text() + ", " + how}
}
