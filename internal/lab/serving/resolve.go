package serving

import (
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// resolve resolves a model that has a command as a server with such GPUs does.
func (g GPU) resolve(spec apitype.ModelSpec, files modelfile.Info) (*resolve.Model, error) {
	return resolve.Resolve(resolve.Inputs{
		Definition: catalog.Model{ModelSpec: spec, Revision: "simulated"},
		Facts:      resolve.KnownFiles(files),
		Server:     &resolve.Server{Hardware: resolve.KnownGPUs{{Key: "GPU", MemoryMiB: g.MiB}}, Remote: true}, // It then picks no GPU by its index.
	})
}

// resolveVLLM is resolve for the command that gpupool generates from a recipe.
func (g GPU) resolveVLLM(recipe engine.Recipe, files modelfile.Info) *resolve.Model {
	kind, _ := engine.Find("vllm")                                                                  // It is built in.
	rm, _ := g.resolve(apitype.ModelSpec{Name: "model", Command: kind.ServeCommand(recipe)}, files) // That command is valid.
	return rm
}
