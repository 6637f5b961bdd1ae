package worker

import (
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
)

// An engine that fails for want of a CUDA toolkit is started again with other kernels; see engine.Fallback. The
// server hears of them only once an engine is ready with them, and then tells the model's later workers.

// fallbacks returns the server's records for an engine, followed by this worker's own.
func (w *worker) fallbacks(e protocol.Engine) engine.Fallbacks {
	return slices.Concat(e.Fallbacks, engine.Fallbacks{}.With(w.historyOf(e).fallback))
}

// nextKernels returns the kernels that may cure an engine's failure, or the zero value.
func (p *process) nextKernels() engine.Kernels {
	logged := p.output.failureLines()
	if logged.outOfMemory != "" {
		return engine.Kernels{}
	}
	return p.kind.NextKernels(&p.command, engine.KernelFailure{
		LacksToolkit: logged.noToolkit, MayBlameSampler: logged.mayBlameSampler, Exception: logged.exception,
	})
}

// fallBack gives the model's next engine the kernels that may cure this one's failure.
func (h *history) fallBack(p *process) {
	h.fallback = engine.Fallback{Kernels: p.nextKernels(), Toolchain: p.command.Toolchain}
	h.fallbackOnTrial = true
	switch setting := h.fallback.Setting(); {
	case p.command.Kernels.AreReplaced():
		p.output.note("the model needs %s", setting)
	case p.output.failureLines().noDownload:
		p.output.note("the engine could not download its kernels; starting it with %s. For the faster kernels, %s", setting, engine.DownloadAdvice)
	default:
		p.output.note("the engine lacks a usable nvcc or precompiled kernels; starting it with %s. For the faster kernels, %s",
			setting, p.kind.KernelAdvice())
	}
}

// confirmFallback notes that an engine of some version has started.
func (h *history) confirmFallback(p *process, version string) {
	if h.fallbackOnTrial && p.command.Kernels == h.fallback.Kernels {
		h.fallback.Version = version
		h.fallbackOnTrial = false
	}
}

// giveUpFallback takes the cause of a start that is not retried, and adds what to install if a toolkit is the matter.
func (h *history) giveUpFallback(p *process, cause error) error {
	logged := p.output.failureLines()
	wasOnTrial := h.fallbackOnTrial && p.command.Kernels.AreReplaced()
	if logged.outOfMemory != "" || !(logged.noToolkit || wasOnTrial) {
		return cause
	}
	h.fallback, h.fallbackOnTrial = engine.Fallback{}, false
	if logged.noDownload { // The outage may pass, so this is not permanent.
		return fmt.Errorf("its engine could not download its kernels: %s: %w", engine.DownloadAdvice, cause)
	}
	cause = fmt.Errorf("%s: %w", p.kind.ExplainMissingToolkit(&p.command), cause)
	if logged.noToolkit {
		return permanentError{cause}
	}
	return cause
}

// compilersMiB is the host memory that an engine's start leaves for its compilers, or 0 if that is unknown.
func (w *worker) compilersMiB(e protocol.Engine) int64 {
	free := w.lastSample.host.freeMiB()
	if free == 0 {
		return 0
	}
	if w.hasUnifiedMemory() {
		free -= w.memoryFor(e, false /* useMaxBudget */).BudgetMiB
	}
	return max(free-e.OffloadMiB, 1)
}
