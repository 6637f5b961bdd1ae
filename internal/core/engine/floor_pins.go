package engine

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
)

// This file says which GPUs jobs leave to a pool's models, so that those can be packed beside the pinned ones.

// ModelGPUs counts, host by host, the GPUs that a pool's models have or could get. It walks all GPUs.
func (e *Engine) ModelGPUs(pool string) (hosts []work.HostGPUs) {
	p := e.pools.byName[pool]
	if p == nil {
		return nil
	}
	var withWorkers, free, withJobs []int // the index in hosts of each GPU
	for _, g := range e.placer.suitableGPUs(p, work.Request{GPUs: 1}) {
		if !e.env.inService(g) {
			continue
		}
		name := e.env.hostAt(g.Host).Info.Name
		i := slices.IndexFunc(hosts, func(h work.HostGPUs) bool { return h.Host == name })
		if i < 0 {
			i = len(hosts)
			hosts = append(hosts, work.HostGPUs{Host: name})
		}
		switch leases := e.env.leasesOnGPU(g.Number); {
		case slices.ContainsFunc(leases, func(l *Lease) bool { return l.task.IsModelWorker() }):
			withWorkers = append(withWorkers, i)
		case !slices.ContainsFunc(leases, func(l *Lease) bool { return l.task.Loan != floorLoan }): // A borrower is preempted for them.
			free = append(free, i)
		default:
			withJobs = append(withJobs, i)
		}
	}
	all := slices.Concat(withWorkers, free, withJobs)
	if limit := e.quota.LimitMilli(work.ModelsTenant); limit > 0 {
		all = all[:min(len(all), (limit+999)/1000)]
	}
	for n, i := range all {
		if n < len(withWorkers)+len(free) {
			hosts[i].ForModels++
		} else {
			hosts[i].WithJobs++
		}
	}
	return hosts
}

// DescribeEffectOnModels warns the submitter of a new task that costs a model in use its place, or returns "".
func (e *Engine) DescribeEffectOnModels(t *Task) string {
	if note := e.DescribeOversized(t); note != "" {
		return note
	}
	floor := t.pool.Floor
	if floor == nil || t.IsModelWorker() || t.request().NeedsNoGPU() || len(e.placer.floorGPUs(t.pool)) >= floor.BesidePinsGPUs {
		return ""
	}
	left := 0
	for _, h := range e.ModelGPUs(t.pool.Name) {
		left += h.ForModels
	}
	if t.IsQueued() {
		left -= (e.env.minMilli(t) + 999) / 1000
	}
	if left >= floor.BesidePinsGPUs {
		return ""
	}
	return fmt.Sprintf("the models in use need %d GPUs to fit beside the pinned ones, and this task leaves them fewer, "+
		"so requests to some may be refused until it ends (gpupool models)", floor.BesidePinsGPUs)
}

// heldByPins counts the first GPUs of a pool's floor, which no task gets while its models stay pinned. A pin keeps its whole
// worker, which may have been started for a wider model.
func (pl *placer) heldByPins(p *pool) int {
	if p.Floor == nil {
		return 0
	}
	gpus := map[int]bool{}
	for _, id := range p.Floor.PinnedWorkers {
		if t := pl.tasks[id]; t != nil && t.lease != nil && !t.lease.Closing && !t.lease.isReplaced() {
			for _, g := range gpusOf(t.lease.heldParts()) {
				gpus[g] = true
			}
		}
	}
	return max(len(gpus), p.Floor.PinnedGPUs)
}

// needsPinnedGPUs reports whether a task fits only on GPUs that pins hold, and has no right to them.
func (pl *placer) needsPinnedGPUs(t *Task) bool {
	p := t.pool
	overridesFloor := !pl.pools.floorIsGuaranteed() && pl.pools.withinGuarantee(t)
	if overridesFloor || t.Spec.ByOwner && pl.couldShareFloor(p, t.request()) || t.request().IsFractional() && p.Floor.Request.IsFractional() {
		return false
	}
	return pl.floorBeside(p, t.request(), true /* onlyUsable */) < min(pl.heldByPins(p), len(pl.floorGPUs(p)))
}

// describePins tells such a task what keeps it waiting, and how to end that.
func (pl *placer) describePins(p *pool) string {
	const maxNamed = 3
	var commands []string
	for _, arguments := range p.Floor.Unpins[:min(len(p.Floor.Unpins), maxNamed)] {
		commands = append(commands, "gpupool models set "+arguments)
	}
	if len(commands) == 0 || len(p.Floor.Unpins) > maxNamed {
		commands = append(commands, "gpupool models set NAME --pinned=false")
	}
	return fmt.Sprintf("pinned models keep all %d GPU(s) of their workers, even empty ones, and it does not fit beside those: "+
		"ask an admin to unpin them until it has started (%s); it then waits for a pause in the models' requests",
		pl.heldByPins(p), strings.Join(commands, "; "))
}
