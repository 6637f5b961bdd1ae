package doctor

import (
	"cmp"
	"context"
	"fmt"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hostmem"
)

// This file is about machines with too little RAM, which is no fault of theirs. A model then rests on disk if its engine
// can, and is otherwise stopped when another model needs its GPU.

// placedEngine is a model's engine, and the host memory that it may use.
type placedEngine struct {
	apitype.ModelEngine
	availableMiB int64
	devices      []string // the UUIDs of its worker's GPUs
}

func (s *SmokeTest) engineOf(ctx context.Context, name string) (found placedEngine) {
	list, _ := s.API.ModelList(ctx) // On error, the next request fails too.
	for _, g := range list.GPUs {
		for _, e := range g.Engines {
			if e.Model == name {
				found = placedEngine{e, g.HostCapacityMiB - g.HostBookedMiB + e.HostMiB, g.Devices}
				found.Devices = cmp.Or(e.Devices, len(g.Devices))
			}
		}
	}
	return found
}

// describeShortRAM explains why an engine has made no copy of its weights, or returns "" if RAM is not the cause.
func describeShortRAM(e placedEngine, fit apitype.ModelFit) string {
	needMiB, about := max(fit.HostMiB, e.HostMiB+fit.WeightsMiB), "about"
	if needMiB <= e.availableMiB && !e.OnDisk { // Some engines round their pinned buffers up, to at most twice the size.
		needMiB, about = needMiB+fit.WeightsMiB, "up to"
	}
	switch {
	case needMiB > e.availableMiB:
		moreGiB, margin := ceilGiB(needMiB)-e.availableMiB/1024, ""
		if withMargin := ceilGiB(hostmem.LimitFor(needMiB - e.availableMiB)); withMargin > moreGiB { // The margin grows with the limit.
			moreGiB, margin = withMargin, "with the margin that stays free, "
		}
		return fmt.Sprintf("too little RAM for a fast swap: a sleep in RAM takes %s %d GiB, and %d GiB are left for this model, so %s%d GiB more would do",
			about, ceilGiB(needMiB), e.availableMiB/1024, margin, moreGiB)
	case e.OnDisk:
		return fmt.Sprintf("too little RAM for a fast swap: it is kept for other models, and this one's weights need %d GiB more", ceilGiB(fit.WeightsMiB))
	}
	return ""
}

// restWithoutRAM tests an engine that has stayed awake, or gone to disk, when it was told to sleep. finding says why.
func (t *modelTest) restWithoutRAM(ctx context.Context, e placedEngine, finding string) (Result, error) {
	if e.ReloadS == 0 { // Its start has just been timed, or it was running already, and a stop would make its users wait.
		return warn("%s; its weights cannot rest on disk either, which needs vLLM 0.36 and plain weights, "+
			"so a swap stops its engine, whose start took %.1f s", finding, e.StartS), nil
	}
	reload, err := t.restOnDisk(ctx, e)
	if err != nil {
		return Result{}, err
	}
	t.addGPUMemory(t.current(ctx), t.engineOf(ctx, t.name))
	loaders, err := t.compareLoaders(ctx)
	return warn("%s; an engine of %d MiB answers the same after resting on disk instead; %s, against %.1f s for its start; "+
		"a pause in mid-answer can be checked only across a sleep in RAM; %s",
		finding, e.AwakeMiB, reload, e.StartS, loaders), err
}

func describeReload(e apitype.ModelEngine, seconds float64) string {
	return fmt.Sprintf("it reloads in %.1f s, perhaps from the page cache (lab plan --reload-speed %.0fMiB/s)", seconds, float64(e.WeightsMiB)/seconds)
}

// describeShortRAMToPark explains why a probe was not parked, or returns "" if RAM is not the cause.
func describeShortRAMToPark(t apitype.Task, g apitype.GPU, freeMiB int64) string {
	needMiB, why := g.MemoryMiB, ", the size of the GPU, because the task's GPU memory was not measured"
	if t.Usage != nil && t.Usage.MemoryMiB > 0 {
		needMiB, why = t.Usage.MemoryMiB, ""
	}
	if needMiB <= freeMiB {
		return ""
	}
	return fmt.Sprintf("too little RAM: parking takes %d GiB%s, so %d GiB more would do", ceilGiB(needMiB), why, ceilGiB(needMiB-freeMiB))
}

func ceilGiB(mib int64) int64 { return (mib + 1023) / 1024 }
