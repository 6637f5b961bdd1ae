package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// This file chooses the model to test. run_swap.go tests it.

// modelTimeout leaves time for a cold start.
const modelTimeout = 10 * time.Minute

// checkModelSleep puts an idle model to sleep (moves its weights to host memory) and wakes it. It never evicts another
// model. If it had to load the model for the test, it unloads it afterwards, unless somebody has begun to use it.
func (s *SmokeTest) checkModelSleep(ctx context.Context) Result {
	list, err := s.API.ModelList(ctx)
	if err := cmp.Or(err, s.listGPUs(ctx)); err != nil {
		return failed("listing the models", err)
	}
	// Load a model only if no GPU serves models yet, so that it cannot evict another.
	mayStart := len(list.GPUs) == 0 && (len(s.freeGPUs) > 0 || slices.ContainsFunc(s.allGPUs, s.hasOnlyQuietPrograms))
	none := notTested("a swap needs the operator role, and a model of vLLM or SGLang that is not pinned").
		withFix("gpupool models add chat Qwen/Qwen3-1.7B    # or any other that vLLM serves")
	for _, m := range list.Data {
		// Fetch the model again to learn its engine. That is in the sizing result (Fit), which lists omit and only
		// operators get.
		m, _ = s.API.Model(ctx, m.ID)
		canSleep := m.Fit != nil && slices.Contains([]string{"vllm", "sglang"}, m.Fit.Engine) &&
			m.Base == "" && // not a LoRA adapter
			!m.Spec.Pinned
		switch {
		case !canSleep:
		case s.isInUse(ctx, m.ID):
			none = modelInUse()
		case m.State != "awake" && !mayStart:
			none = s.explainUnavailable(ctx, m, len(list.GPUs) > 0)
		default:
			return s.testModel(ctx, m, mayStart)
		}
	}
	none.SafeToExport = true
	return none
}

// hasOnlyQuietPrograms reports whether a GPU is cordoned for programs outside gpupool that do little, as a desktop's do.
// Models may run there. They may beside a training run too, but a test must not take the memory that it could grow into.
func (s *SmokeTest) hasOnlyQuietPrograms(g apitype.GPU) bool {
	isCordonedForThem := g.Health == "cordoned" && g.Operator == nil && strings.Contains(g.Mend, "nvidia.ignore_processes")
	return isCordonedForThem && g.Milli == 0 &&
		slices.ContainsFunc(s.report.GPUs, func(local GPU) bool { return local.UUID == g.ID && !local.HeavilyUsed })
}

// explainUnavailable is the result for a model that could be tested, but not now.
func (s *SmokeTest) explainUnavailable(ctx context.Context, m apitype.Model, othersHaveGPUs bool) Result {
	if othersHaveGPUs {
		return notTested("no model that can sleep is awake, and starting one could evict another").withFix(fmt.Sprintf("gpupool models load %q", m.ID))
	}
	return notTested("%s", errNoFreeGPU).withFix(s.howToFree(ctx)...)
}

// testModel runs the stages of the test, and explains a failure. unloadAfter says that the model is started for the test.
func (s *SmokeTest) testModel(ctx context.Context, m apitype.Model, unloadAfter bool) Result {
	t := newModelTest(s, m)
	limited, cancel := context.WithTimeout(ctx, cmp.Or(s.ModelTimeout, modelTimeout))
	defer cancel()
	result, err := t.run(limited)
	if cleanup := context.WithoutCancel(ctx); unloadAfter && !s.isInUse(cleanup, m.ID) {
		_, _ = s.API.UnloadModel(cleanup, m.ID) // If this fails, the idle worker is released later.
	}
	switch {
	case err == nil:
	case ctx.Err() != nil:
		result = notTested("interrupted during the %s; %s", t.stage, t.timesSoFar())
	case errors.Is(err, errInUse):
		result = modelInUse()
	case errors.Is(err, errNoMemoryLeft):
		result = notTested("%s", err).withFix(s.howToFree(ctx)...)
	default:
		result = fail(Degraded, "model %s, in its %s: %s; %s; see gpupool models logs %[1]q", m.ID, t.stage, err, t.timesSoFar())
		result.ExportedText = fmt.Sprintf("the model's %s failed after %.1f s: %s; %s",
			t.stage, time.Since(t.stageBegan).Seconds(), ErrorKind(err.Error()), t.timesSoFar())
		return result
	}
	result.SafeToExport = true // Its text names no user, host or model.
	return result
}
