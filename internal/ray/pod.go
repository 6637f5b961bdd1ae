package ray

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/program"
)

// configurePod makes a worker run plain `ray start`, so that its image needs no gpupool binary. Ray drains the node on
// SIGTERM by itself, but never releases an idle node; see releaseIdlePods.
func (a *autoscaler) configurePod(spec *apitype.TaskSpec, shape workerShape) {
	// Unset the gang's rank variables. Ray's tasks inherit the environment, and would mistake them for their own.
	unset := `[ -z "$` + program.PeersVariable + `" ] || unset ` + strings.Join(program.GangVariables(), " ") + "; "
	// The instance ID lets the autoscaler match the Ray node to its task.
	script := unset + `RAY_CLOUD_INSTANCE_ID=$GPUPOOL_TASK.$GPUPOOL_EPOCH.$GPUPOOL_MEMBER exec ray "$@"`
	spec.Command = append([]string{"sh", "-c", script, "ray"}, joinArgs(a.gcs.address, shape.gpus, shape.cpus)...)
	timeoutEnv := drainTimeoutPrefix + strconv.Itoa(int(a.drainTimeout().Seconds()))
	spec.Env = slices.Concat([]string{timeoutEnv}, spec.Env, []string{"RAY_NODE_TYPE_NAME=gpupool", "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO=1"})
	if a.gcs.token != "" {
		spec.Env = append(spec.Env, "RAY_AUTH_MODE="+os.Getenv("RAY_AUTH_MODE"), "RAY_AUTH_TOKEN="+a.gcs.token)
	}
}

const drainTimeoutPrefix = "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S="

// drainTimeout returns how long Ray drains a pod after SIGTERM. The worker's environment can override it.
func (a *autoscaler) drainTimeout() time.Duration {
	for _, kv := range slices.Backward(a.Worker.Env) {
		if d, err := time.ParseDuration(strings.TrimPrefix(kv, drainTimeoutPrefix) + "s"); err == nil {
			return d
		}
	}
	// Leave time to stop Ray's processes, but drain for at least half of the grace period.
	return (a.Grace - min(a.Grace/2, stopTimeout+time.Second)).Truncate(time.Second)
}

// reportPreemptedPods marks draining pods as preempted shortly before their deadline. Ray stops such a node at
// about the deadline, and if that happens slightly early, each of the node's tasks loses a retry.
func (a *autoscaler) reportPreemptedPods(ctx context.Context, s State, now time.Time) {
	const leadTime = 2 * time.Second // two poll intervals
	if a.Worker.Image == "" {        // Workers without an image are not pods, and supervise themselves.
		return
	}
	deadlines := map[string]time.Time{}
	for _, n := range s.nodes {
		if n.status != draining || a.workers[n.task()] == nil {
			continue
		}
		// A node keeps the deadline that it got when it was first seen draining. That drain began after the previous
		// poll.
		earliestStart := cmp.Or(a.lastPoll, now)
		deadlines[n.id] = cmp.Or(a.deadlines[n.id], earliestStart.Add(a.drainTimeout()))
		if now.Add(leadTime).After(deadlines[n.id]) {
			a.gcs.markPreempted(ctx, n.id) //nolint:errcheck // retried at the next poll
		}
	}
	a.deadlines = deadlines
	a.lastPoll = now
}

// releaseIdlePods cancels workers whose nodes have exceeded the idle timeout, unless Ray rejects the drain.
func (a *autoscaler) releaseIdlePods(ctx context.Context, s State) {
	if a.Worker.Image == "" { // Workers without an image are not pods, and supervise themselves.
		return
	}
	idleNodes := map[uint64][]node{}
	for _, n := range s.nodes {
		if id := n.task(); a.workers[id] != nil && n.status == idling && n.idle > a.IdleTimeout && !s.neededForMinimum(n, a.MinGPUs) {
			idleNodes[id] = append(idleNodes[id], n)
		}
	}
	for id, nodes := range idleNodes { // map order is irrelevant: workers are independent
		if len(nodes) < a.workers[id].members { // A gang is released only when all members are idle.
			continue
		}
		for _, n := range nodes {
			refused, err := a.gcs.drain(ctx, n.id, drainIdle, "idle: releasing its GPUs to gpupool", time.Time{})
			if err != nil || refused != "" {
				return
			}
		}
		if err := a.cancel(ctx, id); err != nil {
			fmt.Fprintf(a.Err, "gpupool: cannot stop idle worker %d: %s\n", id, err)
		}
	}
}
