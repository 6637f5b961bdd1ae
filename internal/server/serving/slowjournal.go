package serving

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/fsutil"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/resolve"
)

// A query of the server's state waits while the journal is written. Every model request passes through the endpoint's
// loop, so that must not wait for a journal whose disk stalls. It gets the last answer instead, which is as good: the
// state cannot change until the write has ended.

// lastAnswers runs queries for callers that must not wait.
type lastAnswers struct {
	journal fsutil.Guard

	mu      sync.Mutex
	byQuery map[queryKey]any
}

// queryKey names a query and its argument.
type queryKey struct {
	name     string
	argument any
}

// ask returns the answer to a query. While the journal stalls, that is the last one, or else the zero value, and stalled
// is a channel that is closed when the stall ends.
func ask[T any](a *lastAnswers, key queryKey, query func() T) (answer T, stalled <-chan struct{}) {
	answer, stalled = fsutil.Try(&a.journal, fsutil.Patience, query)
	if stalled == nil {
		a.remember(key, answer)
		return answer, nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	answer, _ = a.byQuery[key].(T)
	return answer, stalled
}

func (a *lastAnswers) remember(key queryKey, answer any) {
	const maxAnswers = 10_000 // Those about workers would add up. What is still needed is asked again within a second.
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byQuery == nil {
		a.byQuery = map[queryKey]any{}
	}
	if len(a.byQuery) > maxAnswers {
		maps.DeleteFunc(a.byQuery, func(old queryKey, _ any) bool {
			_, isOfWorker := old.argument.(work.TaskID)
			return isOfWorker
		})
	}
	a.byQuery[key] = answer
}

func lastAnswer[A comparable, T any](a *lastAnswers, name string, argument A, query func(A) T) T {
	answer, _ := ask(a, queryKey{name, argument}, func() T { return query(argument) })
	return answer
}

// promptPool is the workers' pool as the endpoint sees it.
type promptPool struct {
	*workerPool
	answers *lastAnswers
}

type workerList struct {
	all     []endpoint.Task
	changed <-chan struct{}
}

func (p promptPool) list() (l workerList) {
	l.all, l.changed = p.workerPool.Tasks()
	return l
}

// Tasks implements endpoint.Pool.
func (p promptPool) Tasks() ([]endpoint.Task, <-chan struct{}) {
	l, stalled := ask(p.answers, queryKey{name: "Tasks"}, p.list)
	if stalled != nil {
		l.changed = stalled
	}
	return slices.Clone(l.all), l.changed
}

// Submit implements endpoint.Pool. The last answer must list the new worker, or the endpoint would submit another.
func (p promptPool) Submit(ctx context.Context, s endpoint.Submission) error {
	err := p.workerPool.Submit(ctx, s)
	p.refresh()
	return err
}

// refresh renews the last answer of Tasks, however long that takes.
func (p promptPool) refresh() { p.answers.remember(queryKey{name: "Tasks"}, p.list()) }

// ExpectedStart implements endpoint.Pool.
func (p promptPool) ExpectedStart(id work.TaskID) work.Time {
	return lastAnswer(p.answers, "ExpectedStart", id, p.workerPool.ExpectedStart)
}

// promptSharing is sharing as the endpoint sees it. Floor never waits, and PoolsWithFloor is asked before any model is served.
type promptSharing struct {
	*sharing
	answers *lastAnswers
}

// Reclaim implements control.Sharing.
func (s promptSharing) Reclaim(pool string, idle []work.TaskID) []work.Reclaim {
	idle = slices.Clone(idle) // The query may outlast this call.
	return lastAnswer(s.answers, "Reclaim", pool, func(pool string) []work.Reclaim { return s.Loop.Reclaim(pool, idle) })
}

// HasSpareGPUs implements control.Sharing.
func (s promptSharing) HasSpareGPUs(pool string, r work.Request) bool {
	return lastAnswer(s.answers, "HasSpareGPUs "+r.String(), pool, func(pool string) bool { return s.Loop.HasSpareGPUs(pool, r) })
}

// JobsInTheWay implements control.Sharing.
func (s promptSharing) JobsInTheWay(worker work.TaskID) work.JobsInTheWay {
	return lastAnswer(s.answers, "JobsInTheWay", worker, s.Loop.JobsInTheWay)
}

// ModelGPUs implements control.Sharing.
func (s promptSharing) ModelGPUs(pool string) []work.HostGPUs {
	return lastAnswer(s.answers, "ModelGPUs", pool, s.Loop.ModelGPUs)
}

// TasksWillMakeRoom implements control.Sharing.
func (s promptSharing) TasksWillMakeRoom(worker work.TaskID) bool {
	return lastAnswer(s.answers, "TasksWillMakeRoom", worker, s.Loop.TasksWillMakeRoom)
}

// WasDismissed implements control.Sharing.
func (s promptSharing) WasDismissed(worker work.TaskID) bool {
	return lastAnswer(s.answers, "WasDismissed", worker, s.Loop.WasDismissed)
}

// secretsPatience is longer than fsutil.Patience, because an engine cannot start without its secrets.
const secretsPatience = 2 * time.Second

// readSecrets is Machine.secretEnv for the endpoint's loop.
func (rs *resolver) readSecrets(names []string) ([]string, error) {
	if len(names) == 0 {
		return nil, nil
	}
	type result struct {
		env []string
		err error
	}
	r, stalled := fsutil.Try(&rs.secretsDisk, secretsPatience, func() (r result) {
		r.env, r.err = rs.Machine.secretEnv(names)
		return r
	})
	if stalled != nil {
		return nil, fmt.Errorf("its secrets are in %s, whose file system does not respond", rs.Machine.Secrets.Dir)
	}
	return r.env, r.err
}

// hungAfter is how long a user's path may take before it is said to hang. An automount or a disk that spins up is faster.
const hungAfter = 5 * time.Second

// hungPath returns a path of a model whose file system does not respond, or "".
func (rs *resolver) hungPath(def catalog.Model) string {
	if rs.Remote && !rs.SharedHome {
		return ""
	}
	spec := def.WithCommand()
	paths := append([]string{spec.Adapter, spec.SourcePath}, engine.Paths(spec.Command, spec.Dir)...)
	for _, text := range spec.Volumes {
		v, _ := work.ParseVolume(text) // CheckForm reports a bad one.
		paths = append(paths, v.Source)
	}
	if path := rs.prober.Hung(hungAfter, paths...); path != "" {
		return path
	}
	return rs.prober.Hung(hungAfter, engine.SearchPaths(rs.engineEnv(def))...)
}

// waitError says what a model waits for whose files have not responded.
func (rs *resolver) waitError(def catalog.Model) error {
	if path := rs.hungPath(def); path != "" {
		return resolve.Invalid(def.Name, errors.New(engine.DescribeWait(path)))
	}
	return resolve.Invalid(def.Name, resolve.ErrReading)
}
