package intake

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestOwnerHasTheEventOfItsQueuedPods(t *testing.T) {
	scenario(t, "once for a gang", job(2), func(f *fixture) {
		f.create("a", "b")
		var objects []string
		for len(f.events) > 0 {
			e := <-f.events
			objects = append(objects, e.owner.Kind+"/"+e.pod.Name)
		}
		unittest.Equal(f.t, "objects", objects, []string{"Job/a", "/a", "/b"})
	})
}

func TestDeploymentAtItsLimitIsToldOfMaxSurge(t *testing.T) {
	deployment := owner{"apps/v1", "Deployment", `"spec": {"replicas": 1}`}
	for _, c := range []struct {
		owner           owner
		atLimit, advice bool
	}{{deployment, true, true}, {deployment, false, false}, {job(1), true, false}} {
		scenario(t, c.owner.kind, c.owner, func(f *fixture) {
			f.queue.isAtLimit = c.atLimit
			f.create("a")
			unittest.Equal(f.t, "advice", strings.Contains((<-f.events).text, "maxSurge: 0"), c.advice)
		})
	}
}
