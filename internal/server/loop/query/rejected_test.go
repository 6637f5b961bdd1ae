package query

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestTenantsSeeOnlyTheirRejectedPods(t *testing.T) {
	f := newFixture(t)
	f.expect(`[]`, f.RejectedPods(admin))
	f.SetRejectedPods([]apitype.RejectedPods{{Tenant: "ann"}})
	f.expect(`1,1,[],[]`, len(f.RejectedPods(admin)), len(f.RejectedPods(ann)), f.RejectedPods(bob), f.RejectedPods(localBob))
}
