package inventory

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestTopologyRackLabelWins(t *testing.T) {
	var n corev1.Node
	n.Labels = map[string]string{"rack": "old", "topology.kubernetes.io/rack": "r7"}
	for range 50 { // The result must not depend on the order of a map.
		if got := nodeOf(&n).host.Labels["rack"]; got != "r7" {
			t.Fatalf("rack = %q, want r7", got)
		}
	}
}
