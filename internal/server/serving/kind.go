package serving

import (
	"cmp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
)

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
