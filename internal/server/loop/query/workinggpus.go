package query

import (
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// WorkingModels is CandidateModels without those whose GPUs are all broken, which includes absent ones. If that leaves
// none, it returns them all: nothing can run until one of them is back.
func (r Reader) WorkingModels(pool string, request work.Request) []gpu.Model {
	all := r.CandidateModels(pool, request)
	st := r.lock()
	defer st.Unlock()
	works := map[string]bool{}
	for _, h := range st.Cluster().Hosts {
		if h.Pool != pool || request.Hosts != nil && !slices.Contains(request.Hosts, h.Info.Name) {
			continue
		}
		for _, n := range h.GPUs {
			if g := st.Cluster().GPUs[n]; g.Health != gpu.HealthBroken {
				works[g.Model] = true
			}
		}
	}
	if working := slices.DeleteFunc(slices.Clone(all), func(m gpu.Model) bool { return !works[m.Key] }); len(working) > 0 {
		return working
	}
	return all
}

// WorkingHostGPUs returns the most GPUs that one host of a pool has, without the broken ones.
func (r Reader) WorkingHostGPUs(pool string) (most int) {
	st := r.lock()
	defer st.Unlock()
	isBroken := func(n int) bool { return st.Cluster().GPUs[n].Health == gpu.HealthBroken }
	for _, h := range st.Cluster().Hosts {
		if h.Pool == pool {
			most = max(most, len(slices.DeleteFunc(slices.Clone(h.GPUs), isBroken)))
		}
	}
	return most
}
