package serving

import (
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/server/modeladvice"
)

// TryLoader has a model's idle engines rest on disk, and wake with the given loader once. It does not wait.
func (s *Serving) TryLoader(name, loader string) error {
	m, err := s.find(name)
	if err != nil {
		return err
	}
	all, _ := s.resolver.resolveAll(s.store.all())
	for _, rm := range all {
		if rm.Name != m.Name {
			continue
		}
		if why := modeladvice.WhyNoRoomFor(rm, engine.FindFastLoader(loader, rm.Launching.Env), rm.Device.Size(rm.Scheduling.Memory)); why != "" {
			return work.Conflictf("%s", why)
		}
	}
	if !s.endpoint.TryLoader(m.Name, loader) {
		return work.Conflictf("to try a loader, a model must run on one GPU, use the copy-once sleep, and be able to rest on disk")
	}
	return nil
}
