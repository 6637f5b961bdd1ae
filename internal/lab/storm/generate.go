package storm

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// This file generates random tasks, tenants and pools. w.chance(n) is true n % of the time. pick chooses one of its
// arguments, so repeating an argument makes it more likely. The plan's profile biases a run towards idle tasks,
// resizable tasks or quota limits. Milli is a size in thousandths of a GPU.

// randomSpec returns a submission with a random mix of features. marker is a unique string that identifies the
// submission later; see markerOf.
func (w *world) randomSpec(marker string) work.Spec {
	s := work.Spec{
		Tenant:   pick(w, "a", "b", "c"),
		Pool:     pick(w, "main", "main", "rest"),
		Priority: work.Priority(w.rng.IntN(3)),
		Command:  []string{"train", marker},
	}
	s.Request = pick(w,
		work.Request{GPUs: 1}, work.Request{GPUs: 2}, work.Request{GPUs: 4},
		work.Request{Milli: 300}, work.Request{Milli: 143}, work.Request{Milli: 600, Isolation: work.IsolationAny},
		work.Request{Milli: 250, Isolation: work.IsolationShared}, work.Request{GPUMemMiB: 8 << 10}, work.Request{Profile: "3g.40gb"},
		work.Request{Profile: "1g.10gb+me"}, work.Request{GPUs: 1, Members: 3}, work.Request{Milli: 143, Members: 5},
		work.Request{Milli: 100, Isolation: work.IsolationShared, Members: 2}, work.Request{CPUMilli: 4000},
		work.Request{GPUs: 2, Models: []string{"T4"}})
	if s.Request.CPUMilli == 0 {
		s.Request.CPUMilli = pick[int64](w, 0, 1000, 6000)
	}
	if w.plan.profile.idleTasks && w.chance(80) {
		s.Request = work.Request{GPUs: 1 + w.rng.IntN(2), CPUMilli: s.Request.CPUMilli}
	}
	if w.chance(12) { // Without a command, the task is an external lease: its client runs the process.
		s.Command = nil
		s.LeaseTTL = time.Minute
		s.Name = marker
	}
	if w.chance(75) {
		s.IdempotencyKey = "k" + marker
	}
	s.TTL = pick(w, 0, 0, 2*time.Minute, -1) // the longest wait in the queue: 0 is the pool's default, and -1 is unlimited
	w.randomizeOptions(&s)
	if w.plan.profile.resizableTasks {
		w.makeResizable(&s)
	}
	return s
}

// randomizeOptions sets a spec's class, time limits, idle policy and dependencies.
func (w *world) randomizeOptions(s *work.Spec) {
	s.Class = pick(w, "", work.Training, work.Training, work.Inference, work.Interactive)
	s.Hold = w.chance(5)
	if !s.IsExternalLease() {
		s.Name = pick(w, "", "train-1", "train-2", "eval")
		s.MaxRuntime = pick(w, 0, 0, time.Minute, 10*time.Minute)
		if w.chance(10) {
			s.Array = &work.Array{Last: w.rng.IntN(4), Limit: w.rng.IntN(3)}
		}
	}
	s.OnIdle = pick(w, "", "", work.IdleKeep, work.IdlePark, work.IdleStop)
	if w.plan.profile.idleTasks && w.chance(70) {
		s.OnIdle = work.IdlePark
		s.MaxRuntime = 0
		s.TTL = -1
	}
	s.NoPreempt = w.chance(10)
	s.Estimate = pick(w, 0, 0, 30*time.Second, 5*time.Minute)
	s.CheckpointInterval = pick(w, 0, 0, 20*time.Second)
	if w.chance(10) {
		// Some deadlines are already in the past.
		s.Deadline = w.now.Add(time.Duration(w.rng.IntN(3600)-600) * time.Second)
	}
	if id, ok := w.randomTask(); ok && w.chance(10) {
		s.After = append(s.After, id)
	}
	if id, ok := w.randomTask(); ok && w.chance(10) {
		s.AfterAny = append(s.AfterAny, id)
	}
}

// makeResizable lets a task be resized and moved.
func (w *world) makeResizable(s *work.Spec) {
	if w.chance(90) {
		s.Request = pick(w, work.Request{GPUs: 1}, work.Request{GPUs: 1, Models: []string{"T4"}}, work.Request{GPUs: 2},
			work.Request{Milli: 500, Isolation: work.IsolationShared}, work.Request{Milli: 700, Isolation: work.IsolationShared})
		s.Tenant = pick(w, "a", "a", "b")
	}
	r := s.Request
	if s.LeaseTTL == 0 && w.chance(70) { // Only external leases have a LeaseTTL, and they have no command to restart.
		s.OnResize = work.ResizeRestart
		s.Signal = pick(w, "", "USR1")
	}
	if r.GPUs > 0 && s.OnResize == work.ResizeRestart && w.chance(60) {
		s.MinMilli = pick(w, 0, 1000)
		s.MaxMilli = 1000 * (r.GPUs + w.rng.IntN(3))
	}
	if r.Milli > 100 && r.Isolation == work.IsolationShared && w.chance(60) {
		s.MinMilli = 100
		s.MaxMilli = pick(w, 0, 900)
	}
	s.OnIdle = pick(w, s.OnIdle, work.IdleShare)
	s.NoShare = w.chance(10) && r.Isolation != work.IsolationShared && s.OnIdle != work.IdleShare
	if w.chance(70) {
		s.MaxRuntime = 0
		s.TTL = -1
		s.Array = nil
	}
}

// randomTenant returns a tenant with random quotas. It sets limits only if profile.quotaLimits is set, and never for
// tenant "a".
func (w *world) randomTenant(name string) work.Tenant {
	x := work.Tenant{Name: name, Weight: pick(w, 0, 0, 0.5, 3)}
	if w.chance(40) {
		x.GuaranteeGPUs = pick(w, 0.5, 1, 2, 4)
	}
	if !w.plan.profile.quotaLimits || name == "a" {
		return x
	}
	if w.chance(50) {
		x.LimitGPUs = float64(1 + w.rng.IntN(4))
	}
	if w.chance(30) {
		x.MaxRunning = 1 + w.rng.IntN(3)
	}
	if w.chance(30) {
		x.MaxWaiting = 2 + w.rng.IntN(5)
	}
	return x
}

// randomPools returns two pools with random policies, which may borrow from each other.
func (w *world) randomPools() []work.Pool {
	mode := pick(w, work.Dynamic, work.Dynamic, work.Dynamic, work.Static)
	if w.plan.profile.resizableTasks {
		mode = work.Dynamic
	}
	pools := []work.Pool{{
		Name:  "main",
		Hosts: pick(w, []string{"h0", "h1"}, []string{"h0", "h1"}, []string{"h0", "h2"}, []string{"h*"}),
		Mode:  mode,
		TTL:   time.Hour,
	},
		{Name: "rest", Mode: work.Dynamic}}
	for i := range pools {
		w.randomizePolicy(&pools[i], pools[1-i].Name)
	}
	return pools
}

func (w *world) randomizePolicy(p *work.Pool, other string) {
	bias := w.plan.profile
	if w.chance(30) {
		x := pick(w, 0, 0.5, 1)
		p.PriorityWeight = &x
	}
	if bias.quotaLimits && w.chance(30) {
		p.MaxQueueLength = 3 + w.rng.IntN(10)
		p.BackPressureFraction = pick(w, 0.5, 0.8, 1)
	}
	if w.chance(50) {
		p.BacklogThreshold = 1 + w.rng.IntN(3)
		p.BorrowFrom = []string{"nowhere", other} // The first pool does not exist.
		p.ScaleOutEvery = pick(w, 0, time.Minute)
	}
	if bias.quotaLimits && w.chance(30) {
		p.LatencyReserveGPUs = pick(w, 0.5, 1, 2) // GPUs reserved for inference and interactive tasks
	}
	if w.chance(30) {
		p.MinRuntime = pick(w, 30*time.Second, 2*time.Minute)
	}
	if w.chance(50) {
		p.PreemptPerHour = pick(w, 1, 1, 1, 3)
	}
	if w.chance(50) || bias.idleTasks {
		p.Elastic = work.PoolElastic{
			Cooldown:    10 * time.Second,
			OnIdle:      map[work.Class]work.IdleAction{work.Training: work.IdlePark, work.Interactive: work.IdlePark},
			IdleTimeout: map[work.Class]time.Duration{work.Training: time.Minute},
		}
	}
	if bias.resizableTasks {
		p.Elastic.Cooldown = 10 * time.Second
		p.Elastic.MaxTaskRestartsPerHour = 5
		p.Elastic.RestartNotice = pick(w, time.Second, 30*time.Second)
		p.TTL = 0
		p.LatencyReserveGPUs = 0
		p.Elastic.OnIdle = nil
	}
	if w.chance(30) {
		// The guard makes a thrashing pool fall back to static mode. A threshold of -1 is disabled.
		p.Elastic.Guard = work.Guard{
			Window:              2 * time.Minute,
			MaxMovesPerTaskHour: pick(w, -1.0, 2),
			MaxFailedMoveRatio:  pick(w, -1, 0.3),
			MaxSliceFailures:    pick(w, -1, 3),
		}
	} else if w.chance(50) {
		p.Elastic.Guard = work.NoGuard()
	}
}

// markerOf returns the unique marker of the request that created a task.
func markerOf(s *work.Spec) string {
	if n := len(s.Command); n > 0 {
		return s.Command[n-1]
	}
	return s.Name
}
