package serving

import (
	"errors"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// A wrong pooling type gives poor vectors and no error. So a new embedder must name one, unless its GGUF does. One that an
// earlier release has stored keeps its last token, because its vectors are in somebody's index.

var errNoPooling = errors.New("its GGUF names no pooling type: " +
	"add the flag --pooling last, --pooling mean or --pooling cls to its command, as its model card says")

// lacksPooling reports whether neither the files of an embedder nor its definition name a pooling type.
func lacksPooling(kind engine.Kind, modelKind string, command, env []string, files modelfile.Info) bool {
	isDecoder := files.Path != "" && files.Task == modelfile.Generate // With a pooling type, its task would be another.
	files.LacksPooling = files.LacksPooling || isDecoder && modelKind == apitype.KindEmbedding
	return kind.LacksPooling(command, env, files)
}

func (rm *resolvedModel) lacksPooling(files modelfile.Info) bool {
	return rm.Base == "" && (rm.guessesPooling() || lacksPooling(rm.kind, rm.Kind, rm.Command, rm.Env, files))
}

func (rm *resolvedModel) guessesPooling() bool {
	return slices.Contains(rm.Env, engine.LastTokenPooling) && !slices.Contains(rm.stored.Env, engine.LastTokenPooling)
}

// poolingWarnings is for an embedder that an earlier release has stored.
func (rm *resolvedModel) poolingWarnings() []string {
	switch {
	case rm.guessesPooling():
		return []string{"its GGUF names no pooling type, so its embeddings are those of the last token. " +
			"Add the flag --pooling last to its command, or --pooling mean or --pooling cls if its model card says so"}
	case rm.lacksPooling(rm.files.Info):
		return []string{engine.PoolingAdvice}
	}
	return nil
}

// keepsPooling reports whether a definition is an earlier one in all that decides its pooling. old may be nil.
func keepsPooling(old *catalog.Model, def catalog.Model) bool {
	return old != nil && old.Kind == def.Kind && old.Source == def.Source && slices.Equal(old.Command, def.Command) &&
		!slices.ContainsFunc(old.Env, func(v string) bool { return strings.HasPrefix(v, "LLAMA_ARG_POOLING=") })
}

// mayLackPooling is lacksPooling for a model whose files may have yet to be read.
func (p proposal) mayLackPooling(name string) bool {
	m := p.models[name]
	return m != nil && poolingKind(m) == apitype.KindEmbedding && m.lacksPooling(modelfile.Info{LacksPooling: true})
}

// checkDownloadedPooling is checkRequiredFlags for the first preparation of a definition.
func checkDownloadedPooling(def *catalog.Model, p *catalog.Prepared) error {
	kind, _ := engine.Find(p.Spec.Engine) // The preparation has chosen it.
	if def.LacksCommand() && lacksPooling(kind, def.Kind, p.Spec.Command, p.Spec.Env, p.Files) {
		return errNoPooling
	}
	return nil
}
