package serving

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// applyKind puts the engine of a model that is said to embed into that mode. The variables are not stored, so they end
// with the kind.
func (rm *resolvedModel) applyKind() {
	if rm.Kind == apitype.KindEmbedding {
		rm.Env = slices.Concat(rm.kind.EmbeddingEnv(rm.Command, rm.Env, rm.files.Info), rm.Env)
	}
}

// templateWarnings is for a reranker that an earlier release has stored. It keeps serving.
func (rm *resolvedModel) templateWarnings() []string {
	if rm.kind.LacksScoreTemplate(rm.Command, rm.Env, rm.files.Info) {
		return []string{engine.ErrNoScoreTemplate.Error()}
	}
	return nil
}

// checkRequiredFlags refuses such a reranker when it is defined or changed, and a new embedder without a pooling type. old
// may be nil. A source that is still to be downloaded is checked after that.
func (rs *resolver) checkRequiredFlags(all []catalog.Model, old *catalog.Model, def catalog.Model) error {
	p := rs.propose(nil, affectedBy(all, def))
	if p.lacksTemplate(def.Name) {
		return invalidModel(def.Name, engine.ErrNoScoreTemplate)
	}
	if m := p.models[def.Name]; m != nil && m.lacksPooling(m.files.Info) && !keepsPooling(old, def) {
		return invalidModel(def.Name, errNoPooling)
	}
	return nil
}

// lacksTemplate may also report true for a reranker whose files have yet to be read.
func (p proposal) lacksTemplate(name string) bool {
	m := p.models[name]
	return m != nil && m.Base == "" && m.templateWarnings() != nil
}

// checkDownloadedTemplate is checkRequiredFlags for the first preparation of a definition.
func checkDownloadedTemplate(def *catalog.Model, p *catalog.Prepared) error {
	kind, _ := engine.Find(p.Spec.Engine) // The preparation has chosen it.
	if def.LacksCommand() && kind.LacksScoreTemplate(p.Spec.Command, p.Spec.Env, p.Files) {
		return engine.ErrNoScoreTemplate
	}
	return nil
}

// describeKind fills in what the model list says of a sized model. A change of kind shows once it is proven or said.
func (rm *resolvedModel) describeKind() {
	rm.AnsweredRoute = rm.learnedMemory.Route
	learned := engine.ModelKindOf(rm.AnsweredRoute)
	if learned == apitype.KindCompletion && !rm.kind.IsKnown() { // Nobody has tried whether it chats too.
		learned = ""
	}
	rm.ListedKind = cmp.Or(rm.Kind, learned)
	if rm.Previous != nil && rm.Previous.AnsweredRoute != "" {
		rm.ListedKind = cmp.Or(rm.ListedKind, rm.Previous.ListedKind)
	}
	rm.ListedKind = cmp.Or(rm.ListedKind, rm.kind.GuessModelKind(rm.Command, rm.Env, rm.files.Info))

	// An engine that fits its context to its memory gets at least what it is sized for.
	accepted := cmp.Or(rm.learnedMemory.ContextTokens, rm.contextTokens(), rm.Memory.ContextTokens)
	rm.ListedContext = shorterContext(rm.stored.ContextLength, accepted)
	if rm.Previous != nil { // Its engine may still be the one that answers.
		rm.ListedContext = shorterContext(rm.ListedContext, rm.Previous.ListedContext)
	}
}

// shorterContext returns the lesser of two context lengths, of which 0 is unknown.
func shorterContext(a, b int) int { return cmp.Or(min(a, b), a, b) }
