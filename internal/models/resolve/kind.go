package resolve

import (
	"cmp"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/modelfile"
)

// describeKind fills in what the model list says of a sized model. A change of kind shows once it is proven or said.
func (rm *Model) describeKind() {
	rm.AnsweredRoute = rm.Learned.Route
	learned := engine.ModelKindOf(rm.AnsweredRoute)
	if learned == apitype.KindCompletion && !rm.EngineKind.IsKnown() { // Nobody has tried whether it chats too.
		learned = ""
	}
	rm.ListedKind = cmp.Or(rm.Kind, learned)
	if rm.Previous != nil && rm.Previous.AnsweredRoute != "" {
		rm.ListedKind = cmp.Or(rm.ListedKind, rm.Previous.ListedKind)
	}
	rm.ListedKind = cmp.Or(rm.ListedKind, rm.EngineKind.GuessModelKind(rm.Launching.Command, rm.Launching.Env, rm.Files.Info))

	// An engine that fits its context to its memory gets at least what it is sized for.
	accepted := cmp.Or(rm.Learned.ContextTokens, rm.ContextTokens(), rm.Scheduling.Memory.ContextTokens)
	rm.ListedContext = shorterContext(rm.Stored.ContextLength, accepted)
	if rm.Previous != nil { // Its engine may still be the one that answers.
		rm.ListedContext = shorterContext(rm.ListedContext, rm.Previous.ListedContext)
	}
}

// shorterContext returns the lesser of two context lengths, of which 0 is unknown.
func shorterContext(a, b int) int { return cmp.Or(min(a, b), a, b) }

// NamesNoPooling reports whether neither the files of an embedder nor its definition name a pooling type.
func NamesNoPooling(kind engine.Kind, modelKind string, command, env []string, files modelfile.Info) bool {
	isDecoder := files.Path != "" && files.Task == modelfile.Generate // With a pooling type, its task would be another.
	files.LacksPooling = files.LacksPooling || isDecoder && modelKind == apitype.KindEmbedding
	return kind.LacksPooling(command, env, files)
}

// LacksPooling reports whether the model, with these files, would be such an embedder.
func (rm *Model) LacksPooling(files modelfile.Info) bool {
	return rm.Base == "" && (rm.GuessesPooling() || NamesNoPooling(rm.EngineKind, rm.Kind, rm.Launching.Command, rm.Launching.Env, files))
}

// GuessesPooling reports whether gpupool has chosen the last token for the model's embeddings.
func (rm *Model) GuessesPooling() bool {
	return slices.Contains(rm.Launching.Env, engine.LastTokenPooling) && !slices.Contains(rm.Stored.Env, engine.LastTokenPooling)
}

// LacksScoreTemplate reports whether the model is a reranker that needs a template, and has none.
func (rm *Model) LacksScoreTemplate() bool {
	return rm.Base == "" && rm.EngineKind.LacksScoreTemplate(rm.Launching.Command, rm.Launching.Env, rm.Files.Info)
}
