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

// Workers in containers of their own, such as pods, need Ray alone: its program moves the work of its node when it is
// told to end. It does not give back what idles, so the feeder does.

// inPod makes a worker one that runs in its image.
func (f *feeder) inPod(spec *apitype.TaskSpec, o size) {
	// Ray's tasks inherit the environment, and must not take themselves for ranks of the workers' gang.
	unset := `[ -z "$` + program.PeersVariable + `" ] || unset ` + strings.Join(program.GangVariables(), " ") + "; "
	spec.Command = append([]string{"sh", "-c", unset + `RAY_CLOUD_INSTANCE_ID=$GPUPOOL_TASK.$GPUPOOL_EPOCH.$GPUPOOL_MEMBER exec ray "$@"`, "ray"}, joins(f.gcs.address, o.gpus, o.cpus)...)
	moves := movesVariable + strconv.Itoa(int(f.moves().Seconds()))
	spec.Env = slices.Concat([]string{moves}, spec.Env, []string{"RAY_NODE_TYPE_NAME=gpupool", "RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO=1"})
	if f.gcs.token != "" {
		spec.Env = append(spec.Env, "RAY_AUTH_MODE="+os.Getenv("RAY_AUTH_MODE"), "RAY_AUTH_TOKEN="+f.gcs.token)
	}
}

const movesVariable = "RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S="

// moves is how long Ray moves the work of a pod that was told to end, unless its user says another time.
func (f *feeder) moves() time.Duration {
	for _, kv := range slices.Backward(f.Worker.Env) {
		if d, err := time.ParseDuration(strings.TrimPrefix(kv, movesVariable) + "s"); err == nil {
			return d
		}
	}
	return (f.Grace - min(f.Grace/2, endTimeout+time.Second)).Truncate(time.Second)
}

// seeOff says that pods are preempted whose time to leave is nearly over. Ray would end such a node
// at about its deadline. If that is a moment too early, each of its tasks loses a retry.
func (f *feeder) seeOff(ctx context.Context, s State, now time.Time) {
	const early = 2 * time.Second // a look comes each second
	if f.Worker.Image == "" {
		return
	}
	deadlines := map[string]time.Time{}
	for _, n := range s.nodes {
		if n.status != draining || f.workers[n.task()] == nil {
			continue
		}
		deadlines[n.id] = cmp.Or(f.deadlines[n.id], cmp.Or(f.looked, now).Add(f.moves()))
		if now.Add(early).After(deadlines[n.id]) {
			f.gcs.preempted(ctx, n.id) //nolint:errcheck // said again at the next look, or Ray ends it
		}
	}
	f.deadlines, f.looked = deadlines, now
}

// rest gives back the GPUs of pods in which nothing has run for a while, unless Ray has work for them again.
func (f *feeder) rest(ctx context.Context, s State) {
	if f.Worker.Image == "" {
		return
	}
	rests := map[uint64][]node{}
	for _, n := range s.nodes {
		if id := n.task(); f.workers[id] != nil && n.status == idling && n.idle > f.Idle && !s.keeps(n, f.Least) {
			rests[id] = append(rests[id], n)
		}
	}
	for id, nodes := range rests { // order: each by itself
		if len(nodes) < f.workers[id].members { // a gang rests as one
			continue
		}
		for _, n := range nodes {
			if refused, err := f.gcs.drain(ctx, n.id, idle, "idle: releasing its GPUs to gpupool", time.Time{}); err != nil || refused != "" {
				return
			}
		}
		if err := f.cancel(ctx, id); err != nil {
			fmt.Fprintf(f.Err, "gpupool: cannot stop idle worker %d: %s\n", id, err)
		}
	}
}
