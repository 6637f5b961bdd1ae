package query

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/accounting"
	"github.com/gpupool/gpupool/internal/server/rollout"
)

// Pools lists the pools with their capacity and load. It scans all GPUs and leases.
func (r Reader) Pools(scope Scope) []apitype.Pool {
	st := r.lock()
	defer st.Unlock()
	var out []apitype.Pool
	index := map[string]int{}
	removed := map[string]bool{}
	for i, p := range st.Pools() {
		index[p.Name] = i
		removed[p.Name] = p.ConfigPosition == work.PoolRemoved
		x := apitype.Pool{
			Name:       p.Name,
			Mode:       string(p.EffectiveMode),
			Waiting:    p.Waiting,
			Idle:       p.Idle,
			Parked:     p.Parked,
			Capacity:   p.MaxQueueLength,
			BorrowFrom: slices.Clone(p.BorrowFrom),
			Reserve:    p.LatencyReserveGPUs,
			LendGPUs:   p.LendGPUs,
		}
		x.Throttled = st.Throttled(p.Name) // queued tasks that their arrays' limits hold back
		x.NormalUpTo, x.LowUpTo = admissionLimits(p.Pool)
		if p.TTL > 0 {
			x.TTL = work.FormatDuration(p.TTL)
		}
		addModes(&x, p, scope)
		st.addTimeLimits(&x, p, scope)
		x.Shadow, _ = st.shadow(p.Name) // what the pool would need in dynamic mode; nil if it is dynamic already
		out = append(out, x)
	}

	for _, balance := range st.Ledger.LoanBalances() { // A balance sums up the GPUs that one pool has lent to another.
		if i, ok := index[balance.Lender]; ok {
			out[i].Lent = append(out[i].Lent, loanToAPI(balance))
		}
	}

	// Count each pool's hosts and GPUs.
	states := st.GPUStates()
	allocatedMilliGPUs := make([]int, len(out))
	for _, h := range st.Hosts() {
		i, ok := index[h.Pool]
		if !ok {
			continue
		}
		out[i].Hosts++
		for _, n := range h.GPUs {
			g := st.GPUs()[n]
			out[i].GPUs++
			allocatedMilliGPUs[i] += g.AllocatedMilli
			switch state, _ := states.Of(n); state {
			case engine.GPUUnusable:
				out[i].Unusable++
				if g.Health.OutOfService() && g.Health != gpu.HealthBroken {
					out[i].Cordoned++
				}
			case engine.GPUFree:
				out[i].FreeGPUs++
			case engine.GPUKept:
				out[i].KeptGPUs++
			default:
			}
		}
	}

	for _, l := range st.Leases() {
		t := st.Task(l.Task)
		if i, ok := index[t.Spec.Pool]; ok && t.Epoch == l.Epoch && t.Lease() != nil { // Count only a task's current lease.
			out[i].Running++
		}
	}

	for i := range out {
		p := &out[i]
		p.HeldGPUs = float64(allocatedMilliGPUs[i]) / 1000
		switch {
		case p.Hosts == 0:
			p.Warning = "it has no hosts"
		case p.GPUs < work.PoolSizeLow || p.GPUs > work.PoolSizeHigh:
			p.Warning = fmt.Sprintf("it has %d GPUs; %d to %d are recommended when an admin divides hosts into pools, but any size works",
				p.GPUs, work.PoolSizeLow, work.PoolSizeHigh)
		}
	}

	// A pool that was removed from the configuration is listed until it has no hosts or tasks left.
	return slices.DeleteFunc(out, func(p apitype.Pool) bool { return removed[p.Name] && p.Hosts+p.Waiting+p.Running == 0 })
}

// admissionLimits returns the queue lengths up to which a pool admits normal and low priority. Nil means unlimited.
func admissionLimits(p work.Pool) (normal, low *int) {
	if p.MaxQueueLength > 0 {
		n := int(float64(p.MaxQueueLength) * p.BackPressureFraction)
		normal, low = &n, &n
	}
	if p.TTL > 0 && p.BacklogThreshold > 0 && (low == nil || p.BacklogThreshold < *low) {
		low = &p.BacklogThreshold
	}
	return normal, low
}

func loanToAPI(d accounting.LoanBalance) apitype.Loan {
	x := apitype.Loan{
		Borrower: d.Borrower,
		GPUs:     float64(d.Milli) / 1000,
		GPUHours: float64(d.GPUMs) / 3.6e6, // from GPU milliseconds
		Loans:    d.Loans,
		Called:   d.Reclaims, // loans that the lender reclaimed
		LongestS: d.MaxReclaimTime.Seconds(),
	}
	if d.Reclaims > 0 {
		x.MeanS = d.ReclaimTime.Seconds() / float64(d.Reclaims)
	}
	return x
}

// addModes adds a pool's mode overrides. A tenant sees only its own.
func addModes(out *apitype.Pool, p engine.PoolView, scope Scope) {
	out.Fallbacks = p.Fallbacks
	out.Fallback = p.FallbackReason
	out.TenantModes = map[string]string{}
	for tenant, mode := range p.TenantModes {
		if scope.Includes(tenant) {
			out.TenantModes[tenant] = string(mode)
		}
	}
	if change := p.Change; change != nil {
		out.ModeSince = new(change.At.Std())
		if scope.All {
			out.ModeBy = change.By
			out.ModeWhy = change.Reason
			out.ModeLog = change.Log
		}
	}
}

// Shadow estimates a pool's allocation in dynamic mode. It fails if the pool is dynamic already.
func (r Reader) Shadow(pool string) (*apitype.Shadow, error) {
	st := r.lock()
	defer st.Unlock()
	return st.shadow(pool)
}

// shadow compares what a pool has really allocated with what the same tasks would have needed in dynamic mode, in which
// idle tasks are parked (suspended).
func (st *State) shadow(pool string) (*apitype.Shadow, error) {
	est, err := st.Ledger.Shadow(pool)
	if err != nil {
		return nil, err
	}
	out := apitype.Shadow{
		Pool:       pool,
		Mode:       string(est.Mode),
		TellsMoves: est.Mode == work.Shadow, // whether hypothetical parks, resizes and migrations are reported as events
		Since:      st.Now().Add(-est.For).Std(),
		GPUs:       est.Static,        // actual mean allocation
		Needed:     est.GPUs,          // GPUs that dynamic mode would need
		Mean:       est.Mean,          // mean allocation in dynamic mode
		Most:       est.Peak,          // peak allocation in dynamic mode
		Parks:      est.Parks,         // how often idle tasks would have been suspended
		Wakes:      est.Wakes,         // how often they would have been resumed
		Idle:       est.Idle,          // actual idle fraction of the allocated GPUs
		IdleIf:     est.IdleIfDynamic, // idle fraction in dynamic mode
	}

	out.Sentence = fmt.Sprintf("%s holds %.1f GPUs; dynamic would have needed about %d", est.Mode, est.Static, est.GPUs)
	if est.Wakes > 0 {
		out.Sentence += fmt.Sprintf(", so that %.0f %% of %d wakes find a GPU at once", 100*est.WakeHitRate, est.Wakes)
	}
	out.Sentence += fmt.Sprintf(", %.1f of them allocated on average; it would have made %d moves; idle %.0f %% now, %.0f %% if dynamic",
		est.Mean, est.Parks+est.Wakes, 100*est.Idle, 100*est.IdleIfDynamic)
	return &out, nil
}

// PoolConfigs lists the configuration of each pool.
func (r Reader) PoolConfigs() (pools []work.Pool) {
	st := r.lock()
	defer st.Unlock()
	for _, p := range st.Pools() {
		pools = append(pools, p.Pool)
	}
	return pools
}

// PoolOrFirst returns name, or the name of the first pool if that is empty.
func (r Reader) PoolOrFirst(name string) string {
	if name == "" {
		if pools := r.PoolConfigs(); len(pools) > 0 {
			return pools[0].Name
		}
	}
	return name
}

// OnKubernetes reports whether the pools belong to a Kubernetes cluster.
func (r Reader) OnKubernetes() bool {
	return slices.ContainsFunc(r.PoolConfigs(), func(p work.Pool) bool { return p.RunsPods() })
}

// DailyUsage returns each pool's usage over a range of day numbers, and the time up to which it is counted.
func (r Reader) DailyUsage(from, to int) ([]accounting.PoolUsage, work.Time) {
	st := r.lock()
	defer st.Unlock()
	return st.Ledger.Days(from, to), st.Now()
}

// Rollout returns the running rollout, or else the last one, or nil.
func (r Reader) Rollout() *rollout.Rollout {
	st := r.lock()
	defer st.Unlock()
	return st.Rollouts.Last()
}

// Bookings lists the bookings by start time.
func (r Reader) Bookings(scope Scope) (all []apitype.Booking) {
	st := r.lock()
	defer st.Unlock()
	for _, b := range st.Bookings() {
		problem := b.Problem()
		if scope.Includes(b.Tenant) {
			problem = b.ProblemForOwner()
			if note := st.noteOnBooking(&b, scope); note != "" {
				problem = strings.TrimPrefix(problem+"; "+note, "; ")
			}
		}
		all = append(all, apitype.Booking{ID: b.ID, Tenant: b.Tenant, Pool: b.Pool, GPUs: b.GPUs, From: b.From.Std(), To: b.To.Std(),
			All: b.All, Kind: st.KindOfBooking(&b), Problem: problem})
	}
	return all
}

// Booking returns a booking of a tenant in scope.
func (r Reader) Booking(scope Scope, id uint64) (apitype.Booking, error) {
	for _, b := range r.Bookings(scope) {
		if b.ID == id && scope.Includes(b.Tenant) {
			return b, nil
		}
	}
	return apitype.Booking{}, work.NotFoundf("booking %d does not exist, has ended, or belongs to another tenant", id)
}

// noteOnBooking tells a booking's owner if plain jobs would not use it, and an operator which jobs a maintenance window meets.
func (st *State) noteOnBooking(b *work.Booking, scope Scope) string {
	if !b.All {
		kind := st.KindOfBooking(b)
		if plain := st.KindsOfPlainJob(b.Pool, b.Tenant); kind != "" && len(plain) > 0 && !slices.Contains(plain, kind) {
			return fmt.Sprintf("jobs that name no kind get %s, so name this one to use it: --gpus N:%s", strings.Join(plain, " or "), kind)
		}
		return ""
	}
	if !scope.All {
		return ""
	}
	return st.DescribeTasksInTheWay(b)
}
