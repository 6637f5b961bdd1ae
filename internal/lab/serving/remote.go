package serving

import (
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/schedule"
)

// remoteTarget is the remote model of the selector scenarios. It never fails or queues, so its requests are all good.
const (
	remoteTarget = "remote"

	remoteWait     = time.Second
	remoteInterval = 20 * time.Millisecond
)

// remoteScenario is office-forty on fewer GPUs, where each model is the first target of a selector with a remote.
func remoteScenario(name string, gpus int) SelectorScenario {
	o := officeForty()
	o.gpus = gpus
	return SelectorScenario{Name: name, office: o, percent: 100, hasRemote: true, route: func(model int, _ bool) []int { return []int{model} }}
}

func remoteOutlook() schedule.Outlook {
	return schedule.Outlook{Remote: true, Awake: true, Wait: remoteWait}
}

// answerRemotely completes a request at once, with the times that the remote would take.
func (g *selectorGateway) answerRemotely(now work.Time, r *selectedRequest) {
	r.client.Add(now.Sub(r.arrival)+remoteWait, remoteInterval, r.Output)
	r.wentOut, r.lastToken = true, r.arrival.Add(r.client.Last)
	g.pool.finish(r.request, true)
}

// spillOver follows strategySpillover in llama-swap's internal/server/selector.go, with its default of one request for each target.
// Its other strategies never choose a peer for a model that it has itself. A tie goes to the local model.
func (g *selectorGateway) spillOver(now work.Time, r *selectedRequest) string {
	open := slices.DeleteFunc(g.spilling[r.Model], func(x *selectedRequest) bool { return x.finished && (!x.wentOut || x.lastToken <= now) })
	g.spilling[r.Model] = append(open, r)
	here, there := 0, 0
	for _, x := range open {
		if x.wentOut {
			there++
		} else {
			here++
		}
	}
	if here > there {
		return remoteTarget
	}
	return r.Order[0]
}
