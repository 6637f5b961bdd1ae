package serving

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
)

// applyKind puts the engine of a model that is said to embed into that mode. The variables are not stored, so they end
// with the kind.
func (rm *resolvedModel) applyKind() {
	if rm.Kind == apitype.KindEmbedding {
		rm.Env = slices.Concat(rm.kind.EmbeddingEnv(rm.Command, rm.Env, rm.files.Info), rm.Env)
	}
}

// poolingWarnings says if gpupool chose how the model pools its tokens, since a wrong choice gives poor vectors and no error.
func (rm *resolvedModel) poolingWarnings() []string {
	if !slices.Contains(rm.Env, engine.LastTokenPooling) || slices.Contains(rm.stored.Env, engine.LastTokenPooling) {
		return nil
	}
	return []string{"its GGUF names no pooling type, so its embeddings are those of the last token. " +
		"If its model card says otherwise, add the flag --pooling mean or --pooling cls to its command"}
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
