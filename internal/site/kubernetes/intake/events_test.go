package intake

import (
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
