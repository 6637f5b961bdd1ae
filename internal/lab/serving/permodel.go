package serving

import (
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/cost"
	"github.com/gpupool/gpupool/internal/models/phase"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// This baseline follows KubeAI (substratusai/kubeai at 2f32ef4). Every interval it samples each model's active requests,
// and divides their mean over a window by a target (internal/modelautoscaler/autoscaler.go). A lower count applies only
// after a delay, and a request for a model without replicas starts one at once (internal/modelclient/scale.go). The two
// times are the defaults of charts/kubeai/values.yaml.
const (
	scalingInterval = 10 * time.Second
	scalingWindow   = 10 * time.Minute

	// burstFactor gives a deployment's maxReplicas from the replicas that its load needs, so that it can catch up.
	burstFactor = 2
)

// scalingRule holds the settings of a KubeAI model.
type scalingRule struct {
	targetRequests int
	scaleDownDelay time.Duration
}

// perModel is one autoscaled deployment for each model. A replica is a pod with whole GPUs, and nodes come and go as they
// do for gpupool.
type perModel struct {
	scalingRule
	cluster     *cluster
	deployments []deployment // by model
	pods        map[event.RequestID]*pod
	nodes       []node
	nextSample  work.Time
	lastPod     event.WorkerID
	out         []event.Command
}

type deployment struct {
	model    int
	pods     []*pod // oldest first
	queue    []event.RequestID
	active   int   // requests, queued or running
	samples  []int // of active, over the window
	neededAt work.Time
}

type pod struct {
	id                      event.WorkerID
	engine                  string
	node, requests          int
	started, ready, leaving bool
}

type node struct {
	usedGPUs int
	readyAt  work.Time
}

func runPerModel(t *Traffic, c ClusterConfig, o Objectives, rule scalingRule) Score {
	c.Pods = false // Its engines never sleep, so no limit of host memory is in their way.
	p := &perModel{scalingRule: rule, pods: map[event.RequestID]*pod{}, nextSample: epoch.Add(t.From)}
	for i := range t.Models {
		p.deployments = append(p.deployments, deployment{model: i, samples: make([]int, scalingWindow/scalingInterval)})
	}
	p.cluster = newBaselineCluster(t, c, o, p)
	return p.cluster.run()
}

// Next implements scheduler.
func (p *perModel) Next() work.Time { return p.nextSample }

// Step implements scheduler.
func (p *perModel) Step(now work.Time, ev event.Event) []event.Command {
	p.out = p.out[:0]
	switch ev := ev.(type) {
	case event.RequestArrived:
		d := &p.deployments[parseNumericName(ev.Model)]
		d.active, d.queue = d.active+1, append(d.queue, ev.Request)
		if d.replicas() == 0 {
			p.addPod(now, d)
		}
		p.reconcile(now, d)
	case event.RequestFinished:
		d := &p.deployments[p.cluster.traffic.base(p.cluster.requests[ev.Request].Model)]
		d.active--
		if x := p.pods[ev.Request]; x != nil {
			x.requests--
		} else {
			d.queue = without(d.queue, ev.Request)
		}
		delete(p.pods, ev.Request)
	case event.EngineObserved:
		d := &p.deployments[parseNumericName(ev.EngineName)]
		for _, x := range d.pods {
			x.ready = x.ready || x.id == ev.Worker
		}
		p.reconcile(now, d)
	case event.Tick:
		p.nextSample = now.Add(scalingInterval)
		for i := range p.deployments {
			p.autoscale(now, &p.deployments[i])
			p.reconcile(now, &p.deployments[i])
		}
	}
	return p.out
}

func (d *deployment) replicas() (n int) {
	for _, x := range d.pods {
		if !x.leaving {
			n++
		}
	}
	return n
}

func (p *perModel) autoscale(now work.Time, d *deployment) {
	d.samples = append(d.samples[1:], d.active)
	sum := 0
	for _, n := range d.samples {
		sum += n
	}
	wanted := int(math.Ceil(float64(sum) / float64(len(d.samples)*p.targetRequests)))
	wanted = min(wanted, burstFactor*max(p.cluster.traffic.Models[d.model].MaxReplicas, 1))
	for d.replicas() < wanted {
		p.addPod(now, d)
	}
	if d.replicas() == wanted {
		d.neededAt = now
	}
	for _, x := range slices.Backward(d.pods) { // The newest goes first, as in a ReplicaSet.
		if d.replicas() > wanted && now > d.neededAt.Add(p.scaleDownDelay) {
			x.leaving = true
		}
	}
}

// addPod binds a new pod to the fullest node that has room, or else to a new one.
func (p *perModel) addPod(now work.Time, d *deployment) {
	width, best := p.cluster.traffic.Models[d.model].devices(), len(p.nodes)
	for i, n := range p.nodes {
		if n.usedGPUs+width <= p.cluster.costs.hostGPUs() && (best == len(p.nodes) || n.usedGPUs > p.nodes[best].usedGPUs) {
			best = i
		}
	}
	if best == len(p.nodes) {
		p.nodes = append(p.nodes, node{})
	}
	if p.nodes[best].usedGPUs == 0 {
		p.nodes[best].readyAt = now.Add(p.cluster.costs.NodeDelay)
	}
	p.nodes[best].usedGPUs += width
	p.lastPod++
	d.neededAt = now
	d.pods = append(d.pods, &pod{id: p.lastPod, node: best, engine: event.EngineName(engineName(d.model), int(p.lastPod))})
}

// reconcile ends the pods that have drained, starts those whose node has joined, and sends each queued request to the
// ready pod that has the fewest.
func (p *perModel) reconcile(now work.Time, d *deployment) {
	m, usableMiB := &p.cluster.traffic.Models[d.model], cost.Usable(p.cluster.costs.deviceMiB())
	d.pods = slices.DeleteFunc(d.pods, func(x *pod) bool {
		if !x.leaving || x.requests > 0 {
			return false
		}
		p.nodes[x.node].usedGPUs -= m.devices()
		p.cluster.dropWorker(x.id)
		return true
	})
	for _, x := range d.pods {
		if !x.started && p.nodes[x.node].readyAt <= now {
			x.started = true
			p.cluster.addWorker(x.id, strconv.Itoa(x.node), m.devices())
			p.out = append(p.out, event.SetEngineState{
				Worker: x.id, EngineName: x.engine, State: phase.Awake,
				DeviceCount: m.devices(), GPUMiB: usableMiB, KVMiB: usableMiB - m.Memory.BaseMiB(),
			})
		}
	}
	for ; len(d.queue) > 0; d.queue = d.queue[1:] {
		x := d.leastLoaded()
		if x == nil {
			return
		}
		x.requests++
		p.pods[d.queue[0]] = x
		p.out = append(p.out, event.DispatchRequest{Request: d.queue[0], Worker: x.id, Engine: x.engine})
	}
}

func (d *deployment) leastLoaded() (best *pod) {
	for _, x := range d.pods {
		if x.ready && !x.leaving && (best == nil || x.requests < best.requests) {
			best = x
		}
	}
	return best
}
