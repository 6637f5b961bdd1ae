package engine

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestOwnPodPreemptsNobodyOnATaintedNode(t *testing.T) {
	for workload, spares := range map[string]bool{"": true, "a pod that tolerates it": false} {
		l := floorLab{newHarness(1, testConfig(), nil), t}
		l.setUp(work.Pool{OnKubernetes: true}, 1, 1, work.Tenant{Name: "a"}, work.Tenant{Name: "b", GuaranteeGPUs: 1})
		info := l.e.env.Cluster.Hosts[0].Info
		info.Labels = map[string]string{gpu.LabelTainted: "true"}
		l.step(Inventory{Site: info.Driver, Hosts: []gpu.HostInfo{info}})
		borrower := l.job(1, work.Spec{AdoptedWorkload: "borrower"})
		l.job(1, work.Spec{Tenant: "b", AdoptedWorkload: workload})
		if isSpared := borrower.IsRunning() && borrower.HasOpenLease(); isSpared != spares {
			t.Errorf("for %q, the borrower is %s", workload, borrower.State)
		}
	}
}
