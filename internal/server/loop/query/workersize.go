package query

import "github.com/gpupool/gpupool/internal/core/engine"

// ResizesWorker is engine.Engine.ResizesWorker.
func (r Reader) ResizesWorker(ev engine.ResizeWorker) bool {
	defer r.lock().Unlock()
	return r.state.ResizesWorker(ev)
}
