package modeladvice

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// Warnings reports the pools that lack the memory to keep their models asleep (weights offloaded to host memory), so
// that swaps read from disk or become cold starts, and the reloads that are too slow.
func (a *Adviser) Warnings(all []*resolve.Model) (warnings []string) {
	var pools []string
	for _, model := range all {
		if !slices.Contains(pools, model.Scheduling.Workers.Pool) {
			pools = append(pools, model.Scheduling.Workers.Pool)
			warnings = append(warnings, a.coldStartWarnings(model.Scheduling.Workers.Pool, all)...)
		}
	}
	warnings = append(warnings, limitWarnings(a.Endpoint.TightLimits())...)
	return append(warnings, reloadWarnings(all, a.Endpoint.Ledgers())...)
}

// An advised memory limit has a margin beyond what a measurement may vary, so that following the advice is enough.
const (
	limitMarginDivisor = 32  // The margin is about 3 % of the measured need.
	minLimitMarginMiB  = 256 // Below 8 GiB, 3 % would be less than what the server and its workers vary by.
)

// limitWarnings names the limit that lacks the most. The pods of a cluster share one template, so one figure is enough.
func limitWarnings(tight []endpoint.TightLimit) []string {
	if len(tight) == 0 {
		return nil
	}
	worst := slices.MaxFunc(tight, func(a, b endpoint.TightLimit) int { return cmp.Compare(a.NeededMiB-a.LimitMiB, b.NeededMiB-b.LimitMiB) })
	marginMiB := max(worst.NeededMiB/limitMarginDivisor, minLimitMarginMiB)
	neededGiB := (worst.NeededMiB + marginMiB + 1023) / 1024 // rounded up
	return []string{fmt.Sprintf("some models cannot sleep in RAM: a memory limit of %s on host %s does not hold every copy, and one of %d GiB would. "+
		"Raise the limit of the container, the service or the workers' pod template", cost.GiB(worst.LimitMiB), worst.Host, neededGiB)}
}

// coldStartWarnings checks whether all models of a pool can keep an engine running, given all its GPUs. A sleeping
// engine needs host memory for its weights, and still holds a small fixed amount of GPU memory.
func (a *Adviser) coldStartWarnings(pool string, all []*resolve.Model) (warnings []string) {
	gpuMilli, _, availableHostMiB := a.Loop.Capacity(pool)
	gpus := int64(gpuMilli / 1000)
	var neededHostMiB, shards, leastFreeMiB int64
	var leastHostMiB int64       // the host memory needed if every engine that can do so sleeps without a copy
	var awakeGPUs float64        // the GPUs needed to have all models awake at once
	var tightest *resolve.Model  // the model that leaves the least GPU memory (leastFreeMiB) when awake
	counted := map[string]bool{} // Models that differ only in their weights (a family) share one engine.
	var sleepers []*resolve.Model
	for _, model := range all {
		if model.Scheduling.Workers.Pool != pool ||
			model.IsTooLarge || // it is not started
			!model.Scheduling.Memory.CanSleep ||
			model.Scheduling.Memory.BaseMiB() == 0 || // its size is unknown
			model.Device.SliceMiB == 0 || // no suitable GPU is known
			counted[cmp.Or(model.Scheduling.Family, model.Name)] {
			continue
		}
		counted[cmp.Or(model.Scheduling.Family, model.Name)] = true
		sleepers = append(sleepers, model)
		size := model.Device.Size(model.Scheduling.Memory)
		gpusPerReplica := int64(max(model.Scheduling.Memory.Devices, 1))
		usable := cost.Usable(model.Device.TotalMiB)
		neededHostMiB += size.HostMiB
		if model.Scheduling.Memory.CanRestOnDisk {
			leastHostMiB += model.Scheduling.Memory.ProcessMiB()
		} else {
			leastHostMiB += size.HostMiB
		}
		shards += gpusPerReplica
		awakeGPUs += float64(gpusPerReplica*size.AwakeMiB) / float64(usable)
		if free := usable - size.AwakeMiB; tightest == nil || free < leastFreeMiB {
			tightest, leastFreeMiB = model, free
		}
	}
	if gpus == 0 || awakeGPUs <= float64(gpus) { // No model has to sleep.
		return nil
	}

	availableHostMiB = cmp.Or(a.Server.HostMiB, availableHostMiB) // A configured amount overrides what the hosts report.
	if availableHostMiB > 0 && neededHostMiB > availableHostMiB {
		effect := "some wakes will read from disk"
		if leastHostMiB > availableHostMiB {
			effect = "some switches will be cold starts"
		}
		warnings = append(warnings, fmt.Sprintf("%s: the models of pool %s need %s of host memory to "+
			"sleep, and it has %s. Add host memory or GPUs, or use quantised weights (--fp8)",
			effect, pool, cost.GiB(neededHostMiB), cost.GiB(availableHostMiB)))
	}

	// An engine has one shard on each of its GPUs. With 9 shards spread over 2 GPUs, the fuller GPU has 5: one awake,
	// and 4 asleep that each keep some GPU memory.
	eachMiB := asleepMiB(a.Endpoint.Ledgers(), sleepers...)
	if sleepersPerGPU := (shards - 1) / gpus; sleepersPerGPU*eachMiB > leastFreeMiB {
		warnings = append(warnings, fmt.Sprintf("some switches will be cold starts: model %s leaves %s of its GPU, "+
			"and the models that sleep there keep %d × %s. %s",
			tightest.Name, cost.GiB(leastFreeMiB), sleepersPerGPU, cost.GiB(eachMiB), howToLeave(tightest, sleepersPerGPU*eachMiB)))
	}
	return warnings
}

// howToLeave advises on making a model leave some memory of its GPU free.
func howToLeave(rm *resolve.Model, spareMiB int64) string {
	if rm.Scheduling.Memory.UserGPUMemoryFraction > 0 || rm.Scheduling.Memory.UserKVMiB > 0 {
		return "Lower its memory flag or leave that out, or add GPUs"
	}
	tokens := rm.Sizing().LongestContext(rm.Device.SliceMiB, spareMiB)
	if tokens == 0 || tokens >= rm.Scheduling.Memory.ContextTokens {
		return "Use quantised weights (--fp8) or add GPUs"
	}
	return fmt.Sprintf("Shorten its context (gpupool models set %s -- %s %d), use quantised weights (--fp8) or add GPUs",
		rm.Name, rm.EngineKind.ContextOption, tokens)
}

// asleepMiB is the mean memory that models keep on each GPU while asleep. The ledgers have the measurement once an
// engine has slept. A model without an engine counts with its estimate.
func asleepMiB(ledgers []apitype.ModelGPU, models ...*resolve.Model) int64 {
	booked := map[string]int64{}
	for _, ledger := range ledgers {
		for _, e := range ledger.Engines {
			booked[e.Model] = max(booked[e.Model], e.AsleepMiB)
		}
	}
	var sum int64
	for _, model := range models {
		sum += cmp.Or(booked[model.Name], model.Scheduling.Memory.AsleepMiB())
	}
	return sum / int64(max(len(models), 1))
}
