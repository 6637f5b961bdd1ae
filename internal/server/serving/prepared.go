package serving

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/prepare"
)

// prepared is the stored result of a model's preparation: the description of its files and, for a source, the command that
// was chosen. The JSON keys are persisted.
type prepared struct {
	For   string         `json:"for"` // it is valid only for this storedModel.inputs
	Files modelfile.Info `json:"files"`

	// If one of these no longer holds, the model is prepared again while it keeps serving.
	Template string `json:"template,omitempty"`
	GPUMiB   int64  `json:"gpu_mib,omitempty"` // 0 if the pool had no GPUs
	Expired  bool   `json:"expired,omitempty"` // its files may have changed

	Spec   apitype.ModelSpec `json:"spec"`             // has the chosenFields, and the source
	Commit string            `json:"commit,omitempty"` // on the hub
	Hosts  []string          `json:"hosts,omitempty"`  // those that have the files, unless all nodes share them
}

// chosenFields are the fields of apitype.ModelSpec that the preparation of a source fills in.
var chosenFields = []string{"engine", "command", "env", "gpus", "volumes"}

// inputs is a digest of all that the preparation reads from the definition.
func (def *definition) inputs() string {
	words := slices.Concat(def.Command, def.Env, def.Volumes, []string{def.Source, def.Engine, def.GPUs, def.Image, def.Pool, def.ModelSpec.User})
	if def.SourcePath != "" {
		words = append(words, def.SourcePath)
	}
	if len(def.NodeSelector) > 0 {
		words = append(words, work.FormatSelector(def.NodeSelector))
	}
	return digest(words, def.FP8)
}

func (def *definition) isPrepared() bool {
	return def.Prepared != nil && def.Prepared.For == def.inputs()
}

// lacksCommand reports whether the definition has a source that is still to be prepared.
func (def *definition) lacksCommand() bool { return def.Source != "" && !def.isPrepared() }

// expirePrepared has the files looked up again, and reports whether there was a result to expire.
func (def *definition) expirePrepared() bool {
	if def.Prepared != nil {
		def.Prepared = new(*def.Prepared)
		def.Prepared.Expired = true
	}
	return def.Prepared != nil
}

// withCommand returns the spec with the command for its source. Until that has been chosen, a guess stands in for it, so
// that the rest of the definition can be checked.
func (def *definition) withCommand() apitype.ModelSpec {
	spec, p := def.ModelSpec, def.Prepared
	switch {
	case def.lacksCommand():
		kind, _ := engine.Find(cmp.Or(spec.Engine, engine.ImageKind(spec.Image), "vllm")) // resolve reports an unknown one.
		spec.Command = append([]string{cmp.Or(kind.Program, spec.Engine), "serve"}, spec.Command...)
		spec.Engine = cmp.Or(spec.Engine, kind.Name)
	case def.Source != "":
		spec, _ = apitype.ModelUpdate{Fields: chosenFields, Spec: p.Spec}.Apply(spec) // The fields exist.
	case def.Traced != nil:
		spec.Command = def.Traced
	}
	return spec
}

// fetchEnv returns the variable with which a worker downloads the same files to its own node. It is stored, because it
// is part of the model's launch.
func (p *prepared) fetchEnv() string {
	job, _ := json.Marshal(prepare.Job{Spec: apitype.ModelSpec{Source: p.Spec.Source, Engine: p.Spec.Engine}, Commit: p.Commit}) // It has only strings.
	return prepare.JobVariable + "=" + string(job)
}

// setPrepared stores a result. If the model was already served with another command, that starts a rollout.
func (def *storedModel) setPrepared(p *prepared) {
	before := *def
	def.Prepared = p
	*def, _ = revise(&before, *def, causePrepared)
}

// maxHostsWithFiles bounds prepared.Hosts, because an autoscaler's nodes come and go.
const maxHostsWithFiles = 16

// noteHosts adds the hosts of a model's started engines to those that have its files.
func (s *Serving) noteHosts(name string) {
	s.amend(name, func(def *storedModel) (changed bool) {
		if !def.isPrepared() || def.Prepared.Hosts == nil {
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
