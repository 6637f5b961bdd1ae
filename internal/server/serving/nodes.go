package serving

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/endpoint"
)

// On Kubernetes, a model may select its nodes by their labels, and may need a node that the cluster lacks so far. Its
// worker then waits in the queue, from where an autoscaler is asked for such a node.

// selectorInterval is how often node selectors are evaluated. A change of labels is no event of the pool.
const selectorInterval = time.Second

func (o *Options) isAutoscaled() bool { return o.Remote && !o.FixedNodes }

// selectedHosts lists the hosts that match a request's node selector. It is nil only if there is no selector.
func (o *Options) selectedHosts(r work.Request) []string {
	if r.NodeSet == "" || o.Pods == nil {
		return nil
	}
	return append([]string{}, o.Pods.NodesWith(r.NodeSelector())...)
}

// followSelectors keeps the pool's node sets, and the models that are sized for them, up to date until ctx ends.
func (p *workerPool) followSelectors(ctx context.Context, served *endpoint.Endpoint, reloadModels func()) {
	last := map[string][]string{}
	for ticks := time.Tick(selectorInterval); p.opts.Pods != nil; {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		sets := map[string][]string{}
		for _, m := range served.Catalogue().All {
			if r := m.Class.Request; r.NodeSet != "" && sets[r.NodeSet] == nil {
				sets[r.NodeSet] = p.opts.selectedHosts(r)
			}
		}
		if reflect.DeepEqual(sets, last) {
			continue
		}
		if _, err := p.opts.Loop.Apply(ctx, engine.SetNodeSets{Sets: sets}); err == nil { // Otherwise the next tick tries again.
			last = sets
			reloadModels()
		}
	}
}

// hostsFor returns endpoint.Model.Hosts.
func (p *workerPool) hostsFor(c endpoint.Class) []string {
	if p.opts.Pods == nil {
		return nil
	}
	spec, hosts := p.spec(endpoint.Submission{Class: c}), p.opts.selectedHosts(c.Request)
	spec.Pool, spec.AwaitsHost = p.opts.Loop.PoolOrFirst(spec.Pool), false
	spec.Request.NodeSet, spec.Request.Hosts = "", hosts
	if p.opts.Loop.CheckFeasible(&spec) != nil {
		return []string{}
	}
	return hosts
}

// hostsChanged reports whether a model was sized for other hosts than it has now. byClass is a cache for one pass.
func (p *workerPool) hostsChanged(m *resolvedModel, byClass map[string][]string) bool {
	if p.opts.Pods == nil || m.Base != "" {
		return false
	}
	class := m.Class.String()
	if _, known := byClass[class]; !known {
		byClass[class] = p.hostsFor(m.Class)
	}
	return !reflect.DeepEqual(m.Hosts, byClass[class])
}

// askForLargerGPU makes a model that certainly fits none of the present GPUs wait for an autoscaler to add a larger one.
func (o *Options) askForLargerGPU(rm *resolvedModel) {
	r, dev := &rm.Class.Request, rm.largestDevice
	isCertain := rm.kind.MustFitGPU && !rm.options.EstimateUnreliable && rm.Memory.MeasuredMiB == 0
	if o.isAutoscaled() && !r.IsFractional() && isCertain && rm.explainTooLarge(dev, dev.sliceMiB, "") != "" {
		r.GPUMemMiB, r.Models, rm.GPUKinds = max(rm.Memory.LeastDeviceMiB(), dev.sliceMiB+1), nil, nil
	}
}

// largestGPUMiB is the memory of the largest GPU that a model may get, or 0 if no node suits it so far.
func (p *workerPool) largestGPUMiB(def *catalog.Model) int64 {
	r := work.Request{GPUs: 1, NodeSet: work.FormatSelector(def.NodeSelector)}
	if said, err := work.ParseGPUs(def.GPUs); err == nil && p.opts.isAutoscaled() {
		r.GPUs, r.GPUMemMiB = max(said.GPUs, 1), said.GPUMemMiB
	}
	c := endpoint.Class{Pool: cmp.Or(def.Pool, p.opts.DefaultPool), Request: r}
	if isEmptyList(p.hostsFor(c)) {
		return 0
	}
	return largest(p.opts.devices(c)).sliceMiB
}

func isEmptyList(hosts []string) bool { return hosts != nil && len(hosts) == 0 }

// whyNoNode explains that no present node could run a model, or returns "".
func (o *Options) whyNoNode(m *endpoint.Model) string {
	if !isEmptyList(m.Hosts) {
		return ""
	}
	r := m.Class.Request
	why := fmt.Sprintf("it needs %s, which no node of its pool has: change --gpus, or add such a node", r)
	if isEmptyList(o.selectedHosts(r)) {
		why = fmt.Sprintf("no GPU node matches its node selector %s: change that selector, or label a node", r.NodeSet)
	}
	if o.isAutoscaled() {
		why += "; while it is in use, an autoscaler is asked for one"
	}
	return why
}
