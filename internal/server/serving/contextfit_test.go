package serving

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/openai"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// longModel takes 56 GiB with its whole context, and 37 with 32k tokens.
func longModel(t *testing.T, name string, options ...string) apitype.ModelSpec {
	t.Helper()
	spec := modelfiletest.Qwen14B()
	spec.Context = 128 << 10
	return vllmModel(t, name, spec, options...)
}

func TestFitNamesTheContextThatIsInTheWay(t *testing.T) {
	const setA, setB = "\n  gpupool models set a -- --max-model-len 32768", "\n  gpupool models set b -- --max-model-len 32768"
	s := servingWith(t, longModel(t, "a"))
	unittest.Equal(t, "alone", s.Fit("a").ContextAdvice, "")
	must(t, s.Put(t.Context(), longModel(t, "b"), nil))
	unittest.Contains(t, "both are long", s.Fit("b").ContextAdvice, setB+setA)

	must(t, s.Put(t.Context(), longModel(t, "b", "--max-model-len", "32768"), nil))
	unittest.Contains(t, "its own", s.Fit("a").ContextAdvice, "beside b. If no request needs more than 32768 tokens:"+setA)
	unittest.Contains(t, "its neighbour's", s.Fit("b").ContextAdvice, "tokens:"+setA)

	s.recordRequest(openai.Caller{}, openai.Usage{Model: "a", PromptTokens: 60000, Began: time.Now()})
	unittest.Equal(t, "a context that is used", s.Fit("a").ContextAdvice+s.Fit("b").ContextAdvice, "")

	must(t, s.Remove(t.Context(), "a"))
	unittest.Equal(t, "the longest request of a removed model", s.History.Lengths("a").Longest, 0)
	must(t, s.Put(t.Context(), longModel(t, "a", "--gpu-memory-utilization", "0.9"), nil))
	unittest.Equal(t, "a memory flag fixes its size", s.Fit("a").ContextAdvice, "")
}
