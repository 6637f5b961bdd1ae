package modeladvice

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// restartWarnings warns if a model's first start will restart other models. An autoscaled pool adds a node instead.
func (a *Adviser) restartWarnings(rm *resolve.Model, all []*resolve.Model) []string {
	if rm.Scheduling.Workers.Request.GPUs < 2 || a.Server.Autoscaled {
		return nil
	}
	milli, _, _ := a.Loop.Capacity(a.Loop.PoolOrFirst(rm.Scheduling.Workers.Pool))
	return widerWorkerWarnings(rm, all, a.Endpoint.Ledgers(), milli/1000)
}

// widerWorkerWarnings warns if no worker is wide enough for a model, and the narrower ones leave too few GPUs for a new one.
func widerWorkerWarnings(rm *resolve.Model, all []*resolve.Model, workers []apitype.ModelGPU, poolGPUs int) []string {
	width, taken := rm.Scheduling.Workers.Request.GPUs, map[string]bool{}
	var running []string
	for _, w := range workers {
		for _, e := range w.Engines {
			if !slices.ContainsFunc(all, func(m *resolve.Model) bool {
				return m.Name == e.Model && m.Scheduling.Workers.Pool == rm.Scheduling.Workers.Pool
			}) {
				continue
			}
			if len(w.Devices) >= width {
				return nil
			}
			for _, id := range w.Devices {
				taken[id] = true
			}
			if e.Model != rm.Name {
				running = append(running, e.Model)
			}
		}
	}
	if running == nil || poolGPUs-len(taken) >= width {
		return nil
	}
	slices.Sort(running)
	return []string{fmt.Sprintf("its first start needs %d GPUs, and the running models (%s) leave fewer. Those in its way restart once, "+
		"and their requests wait meanwhile: run gpupool models load %s at a quiet time", width, strings.Join(slices.Compact(running), ", "), rm.Name)}
}
