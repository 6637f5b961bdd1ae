package serving

import (
	"errors"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// checkRequiredFlags refuses a reranker without a template when it is defined or changed, and a new embedder without a
// pooling type. old may be nil. A source that is still to be downloaded is checked after that.
func (rs *resolver) checkRequiredFlags(all []catalog.Model, old *catalog.Model, def catalog.Model) error {
	p := rs.propose(nil, affectedBy(all, def))
	if p.lacksTemplate(def.Name) {
		return resolve.Invalid(def.Name, engine.ErrNoScoreTemplate)
	}
	if m := p.models[def.Name]; m != nil && m.LacksPooling(m.Files.Info) && !keepsPooling(old, def) {
		return resolve.Invalid(def.Name, errNoPooling)
	}
	return nil
}

// lacksTemplate may also report true for a reranker whose files have yet to be read.
func (p proposal) lacksTemplate(name string) bool {
	m := p.models[name]
	return m != nil && m.LacksScoreTemplate()
}

// checkDownloadedTemplate is checkRequiredFlags for the first preparation of a definition.
func checkDownloadedTemplate(def *catalog.Model, p *catalog.Prepared) error {
	kind, _ := engine.Find(p.Spec.Engine) // The preparation has chosen it.
	if def.LacksCommand() && kind.LacksScoreTemplate(p.Spec.Command, p.Spec.Env, p.Files) {
		return engine.ErrNoScoreTemplate
	}
	return nil
}

// A wrong pooling type gives poor vectors and no error. So a new embedder must name one, unless its GGUF does. One that an
// earlier release has stored keeps its last token, because its vectors are in somebody's index.

var errNoPooling = errors.New("its GGUF names no pooling type: " +
	"add the flag --pooling last, --pooling mean or --pooling cls to its command, as its model card says")

// keepsPooling reports whether a definition is an earlier one in all that decides its pooling. old may be nil.
func keepsPooling(old *catalog.Model, def catalog.Model) bool {
	return old != nil && old.Kind == def.Kind && old.Source == def.Source && slices.Equal(old.Command, def.Command) &&
		!slices.ContainsFunc(old.Env, func(v string) bool { return strings.HasPrefix(v, "LLAMA_ARG_POOLING=") })
}

// mayLackPooling is LacksPooling for a model whose files may have yet to be read.
func (p proposal) mayLackPooling(name string) bool {
	m := p.models[name]
	return m != nil && poolingKind(&m.Stored, p.models) == apitype.KindEmbedding && m.LacksPooling(modelfile.Info{LacksPooling: true})
}

// checkDownloadedPooling is checkRequiredFlags for the first preparation of a definition.
func checkDownloadedPooling(def *catalog.Model, p *catalog.Prepared) error {
	kind, _ := engine.Find(p.Spec.Engine) // The preparation has chosen it.
	if def.LacksCommand() && resolve.NamesNoPooling(kind, def.Kind, p.Spec.Command, p.Spec.Env, p.Files) {
		return errNoPooling
	}
	return nil
}
