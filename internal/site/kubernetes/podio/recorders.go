// Package podio carries the input and output of pods: recorded and live logs, attach, exec, signals and
// forwarded ports. Each recorded pod costs one connection through the API server.
package podio

import (
	"context"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/site/kubernetes/wrapper"
	"github.com/gpupool/gpupool/internal/site/tasklog"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubeapi"
	"github.com/gpupool/gpupool/internal/site/kubernetes/podinfo"
	"github.com/gpupool/gpupool/internal/site/runner"
	corev1 "k8s.io/api/core/v1"
)

// AnnotationPort is the rendezvous port of a gang whose pods use their nodes' network.
const AnnotationPort = "gpupool.dev/port"

const trimInterval = time.Minute

// Recorders tracks the pods of tasks, including ended pods, and records the output of those that gpupool created. A
// running pod costs one connection through the API server.
type Recorders struct {
	api         *kubeapi.Client
	archive     *tasklog.Archive // nil: output is read from the kubelet only
	lifetimeCtx context.Context  // ends at shutdown
	wg          *sync.WaitGroup

	mu        sync.Mutex
	pods      map[runner.ID]*corev1.Pod
	active    map[runner.ID]*recorder
	unwrapped map[string]bool   // images in which the startup script (package wrapper) has failed
	ports     map[runner.ID]int // rendezvous ports of live host-network gangs, by the ID of member 0
}

// NewRecorders returns a set that records nothing until EnableRecording is called.
func NewRecorders(a *kubeapi.Client) *Recorders {
	return &Recorders{
		api:       a,
		pods:      map[runner.ID]*corev1.Pod{},
		active:    map[runner.ID]*recorder{},
		unwrapped: map[string]bool{},
		ports:     map[runner.ID]int{},
	}
}

// EnableRecording enables recording, unless dir is empty. It is called before the first pod is observed.
func (rs *Recorders) EnableRecording(ctx context.Context, wg *sync.WaitGroup, dir string) (err error) {
	if dir != "" {
		rs.lifetimeCtx, rs.wg = ctx, wg
		rs.archive, err = tasklog.OpenArchive(dir, func() tasklog.Disk { return tasklog.DiskOf(filepath.Dir(dir)) })
	}
	return err
}

// TrimOutput runs until ctx ends. The journal, the audit log and the request log also grow while no pod writes.
func (rs *Recorders) TrimOutput(ctx context.Context) {
	for rs.archive != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(trimInterval):
			rs.archive.Trim()
		}
	}
}

// RemoveOutput deletes the recording of a member whose task has ended.
func (rs *Recorders) RemoveOutput(id runner.ID) error {
	if rs.archive == nil {
		return nil
	}
	return rs.archive.Remove(id)
}

// Observe records the latest state of a member's pod, and starts its recorder if needed.
func (rs *Recorders) Observe(id runner.ID, p *corev1.Pod, gone bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	ended := gone || hasEnded(p)
	if old := rs.pods[id]; old != nil && old.UID != p.UID && ended {
		return // This is a late event for a pod that its controller has replaced.
	}
	rs.pods[id] = p
	if gone {
		delete(rs.pods, id)
	}
	if wrapper.LacksShell(p) {
		rs.unwrapped[podinfo.TaskContainer(p).Image] = true
	}
	if port, err := strconv.Atoi(p.Annotations[AnnotationPort]); err == nil {
		rs.trackPort(id, port, ended)
	}
	if rs.active[id] == nil && rs.shouldRecord(p) {
		// If the pod ended before recording began, ensureRecording fetches its output on demand.
		if exists, complete := rs.archive.Has(id); !complete && (exists || !ended) {
			rs.start(id, p)
		}
	}
	if r := rs.active[id]; r != nil {
		r.update(p, ended)
	}
}

// hasEnded reports whether a pod's container has run or failed to start, and will not run again.
// In a pod that gpupool created (one without AnnotationAdopted), it is enough that the main container has terminated.
func hasEnded(p *corev1.Pod) bool {
	return podinfo.IsTerminal(p) || wrapper.LacksShell(p) ||
		slices.ContainsFunc(p.Status.ContainerStatuses, func(s corev1.ContainerStatus) bool {
			return p.Annotations[podinfo.AnnotationAdopted] == "" && s.Name == podinfo.ContainerName && s.State.Terminated != nil
		})
}

// shouldRecord reports whether recording is enabled and gpupool created the pod, rather than adopting it from another
// controller.
func (rs *Recorders) shouldRecord(p *corev1.Pod) bool {
	return rs.archive != nil && p.Annotations[podinfo.AnnotationAdopted] == ""
}

// start starts the recorder of a pod. After a disk error, the next pod event tries again.
// The caller holds the lock.
func (rs *Recorders) start(id runner.ID, p *corev1.Pod) {
	existed, _ := rs.archive.Has(id)
	out, err := rs.archive.Record(id, p.Labels["gpupool.dev/tenant"])
	if err != nil {
		return
	}
	r := newRecorder(rs, id, p, out, existed)
	rs.active[id] = r
	rs.wg.Go(func() {
		r.run(rs.lifetimeCtx)
		rs.mu.Lock()
		defer rs.mu.Unlock()
		delete(rs.active, id)
		out.Close(rs.lifetimeCtx.Err() == nil) // The recording is complete unless a shutdown has interrupted it.
	})
}

// ensureRecording starts a member's recorder if its output has yet to be recorded. It returns the member's pod, which
// is nil if it is gone, and whether its output is recorded. caughtUp is closed once the recording has all output so
// far. It is nil if there is nothing to wait for.
func (rs *Recorders) ensureRecording(id runner.ID) (pod *corev1.Pod, recorded bool, caughtUp <-chan struct{}) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	pod = rs.pods[id]
	if rs.archive == nil {
		return pod, false, nil
	}
	if _, complete := rs.archive.Has(id); !complete && rs.active[id] == nil && pod != nil && rs.shouldRecord(pod) {
		rs.start(id, pod)
	}
	if r := rs.active[id]; r != nil {
		return pod, true, r.upToDate()
	}
	recorded, _ = rs.archive.Has(id)
	return pod, recorded, nil
}

// Wraps reports whether new pods of an image get the wrapper, a script that holds the command back until the server
// has attached to record its output.
func (rs *Recorders) Wraps(image string) bool {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.archive != nil && !rs.unwrapped[image]
}

func (rs *Recorders) stopWrapping(image string) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.unwrapped[image] = true
}

// peers returns the IP addresses of the first n pods of a member's gang. known is false until all of them have one.
func (rs *Recorders) peers(id runner.ID, n int) (all []netip.Addr, known bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for id.Member = range n {
		p := rs.pods[id]
		if p == nil {
			return nil, false
		}
		ip, err := netip.ParseAddr(p.Status.PodIP)
		if err != nil {
			return nil, false
		}
		all = append(all, ip.WithZone(""))
	}
	return all, true
}

// HostPort returns the rendezvous port of a gang that uses host networking. No other gang in the cluster has that port.
func (rs *Recorders) HostPort(id runner.ID, installation string) (int, error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	id.Member = 0
	if port, known := rs.ports[id]; known {
		return port, nil
	}
	if p := rs.pods[id]; p != nil {
		return strconv.Atoi(p.Annotations[AnnotationPort])
	}
	taken := map[int]bool{}
	for gang, port := range rs.ports { // map order is irrelevant: a set
		if gang.Task == id.Task && gang.Epoch+1 < id.Epoch { // Drop the ports of old attempts, whose pods may never have been created.
			delete(rs.ports, gang)
		}
		taken[port] = true
	}
	port, err := runner.GangPort(installation+id.String(), func(port int) bool { return !taken[port] })
	if err == nil {
		rs.ports[id] = port
	}
	return port, err
}

// trackPort learns a gang's port from its pods, so that the port survives a server restart. The port is free again
// once member 0 has ended. For members that start after that, HostPort reads it from member 0's pod.
// The caller holds the lock.
func (rs *Recorders) trackPort(id runner.ID, port int, ended bool) {
	first := id
	first.Member = 0
	if p := rs.pods[first]; !ended && (p == nil || !hasEnded(p)) { // Neither this pod nor member 0's has ended.
		rs.ports[first] = port
	} else if id == first || p == nil { // The pod that ended is member 0, or member 0 has no pod.
		delete(rs.ports, first)
	}
}
