package serving

import (
	"cmp"
	"context"
	"reflect"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/resolve"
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
			if r := m.Scheduling.Class.Request; r.NodeSet != "" && sets[r.NodeSet] == nil {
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

// largestGPUMiB is the memory of the largest GPU that a model may get, or 0 if no node suits it so far.
func (p *workerPool) largestGPUMiB(def *catalog.Model) int64 {
	r := work.Request{GPUs: 1, NodeSet: work.FormatSelector(def.NodeSelector)}
	if said, err := work.ParseGPUs(def.GPUs); err == nil && p.opts.isAutoscaled() {
		r.GPUs, r.GPUMemMiB = max(said.GPUs, 1), said.GPUMemMiB
	}
	c := resolve.Class{Pool: cmp.Or(def.Pool, p.opts.DefaultPool), Request: r}
	if isEmptyList(p.HostsFor(c)) {
		return 0
	}
	return resolve.Largest(p.opts.server.Devices(c)).SliceMiB
}

func isEmptyList(hosts []string) bool { return hosts != nil && len(hosts) == 0 }
