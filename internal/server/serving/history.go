package serving

import (
	"cmp"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
)

// recordRequest counts and logs a request that has ended.
func (s *Serving) recordRequest(c openai.Caller, u openai.Usage) {
	s.usage.add(c, u)
	base := u.Model
	if m := s.endpoint.Catalogue().Find(base, ""); m != nil {
		base = cmp.Or(m.Base, base)
	}
	s.History.Add(c, u, base)
}

// sampleGPUs is a modelhistory.Sampler. It counts each model at its declared size or, if its KV cache is elastic, at
// the minimum memory that it needs to start.
func (s *Serving) sampleGPUs() (held float64, sizes map[string]modelhistory.Size) {
	workers, _ := s.pool.Tasks()
	for _, w := range workers {
		held += float64(len(w.Devices)) * float64(w.SliceMiB) / float64(max(w.DeviceMiB, 1))
	}
	s.loadedMu.Lock()
	defer s.loadedMu.Unlock()
	sizes = map[string]modelhistory.Size{}
	for _, d := range s.loaded {
		m, usable := d.Memory, max(cost.Usable(d.largestDevice.totalMiB), 1)
		mib := cmp.Or(d.largestDevice.size(m).AwakeMiB, usable)
		if m.Share == 1 {
			mib = usable
		} else if m.Elastic() {
			mib = m.BaseMiB() + m.RequiredKVMiB()
		}
		sizes[d.Name] = modelhistory.Size{GPUs: max(m.Devices, 1), Share: float64(mib) / float64(usable)}
	}
	return held, sizes
}

// Activity returns the recent history that is visible to a tenant. The tenant "" sees everything.
func (s *Serving) Activity(period time.Duration, tenant string) apitype.ModelActivity {
	return s.History.Activity(period, tenant, visibleTo(tenant, s.storedModels()))
}
