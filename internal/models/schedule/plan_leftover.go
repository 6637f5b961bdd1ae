package schedule

import "slices"

// A leftover worker was started for a model that has gone (see event.ModelsChanged). It goes on serving the others until
// somebody needs the GPUs that they do not.

// isHeldByPins reports whether pins keep a worker from a scale-down or a queued task. On a leftover worker they do not,
// since they would hold the GPUs of a removed model for good.
func (w *worker) isHeldByPins() bool { return w.hasPinned() && !w.class.isLeftover }

// modelsCanMoveTo reports whether the workers of a class can run the models of a worker.
func (w *worker) modelsCanMoveTo(c *class) bool {
	if !w.class.isLeftover {
		return slices.Contains(w.class.fallbackClasses, c.Name)
	}
	return !w.hasEngine(func(e *engine) bool {
		own := e.model.current.class
		return own != c && !slices.Contains(own.fallbackClasses, c.Name)
	})
}

// hasSpareGPU reports whether a GPU of a leftover worker has no pin. The pins' own workers would not need it.
func (w *worker) hasSpareGPU(index int) bool {
	return w.class.isLeftover && !slices.ContainsFunc(w.devices[index].engines, (*engine).staysAwake)
}

// canSpareWorkerOf reports whether a leftover worker has enough empty GPUs for a worker of a class.
func (w *worker) canSpareWorkerOf(c *class) bool {
	empty := 0
	for i := range w.devices {
		if len(w.devices[i].engines) == 0 {
			empty++
		}
	}
	return w.class.isLeftover && empty >= c.gpuCount()
}
