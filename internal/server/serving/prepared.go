package serving

import (
	"encoding/json"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/prepare"
)

// fetchEnv returns the variable with which a worker downloads the same files to its own node. It is stored, because it
// is part of the model's launch.
func fetchEnv(p *catalog.Prepared) string {
	job, _ := json.Marshal(prepare.Job{Spec: apitype.ModelSpec{Source: p.Spec.Source, Engine: p.Spec.Engine}, Commit: p.Commit}) // It has only strings.
	return prepare.JobVariable + "=" + string(job)
}

// maxHostsWithFiles bounds prepared.Hosts, because an autoscaler's nodes come and go.
const maxHostsWithFiles = 16

// noteHosts adds the hosts of a model's started engines to those that have its files.
func (s *Serving) noteHosts(name string) {
	s.store.amend(name, func(def *catalog.Model) (changed bool) {
		if !def.IsPrepared() || def.Prepared.Hosts == nil {
			return false
		}
		p := *def.Prepared
		statuses, _ := s.endpoint.Statuses()
		for _, replica := range statuses[name].Copies {
			if replica.State != "cold" && !slices.Contains(p.Hosts, replica.Host) {
				p.Hosts, changed = append([]string{replica.Host}, p.Hosts[:min(len(p.Hosts), maxHostsWithFiles-1)]...), true
			}
		}
		def.Prepared = &p
		return changed
	})
}
