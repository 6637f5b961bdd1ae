package assess

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/lab/sim"
	"github.com/gpupool/gpupool/internal/lab/workload"
	"github.com/gpupool/gpupool/internal/site/driver/fake"
)

// How a replay is judged.
const (
	mostLate = 0.05      // of the times at which a pod began to compute, those that may wait for more than 10 s
	warmUp   = time.Hour // before the time that is looked at, in which those who idle then find their place
	roomMiB  = 1 << 30   // main memory of a host: what it has is not known
)

// atOnce is what carving takes: what pods took to start is in their time already.
var atOnce = fake.Times{SetMIG: -1}

// Of what becomes smaller, as in docs/idle.md: use stays under the spare mark, and there is a quarter more memory than
// was ever seen.
const (
	memoryRoom = 1.25
	measured   = 0.9       // of the time that a pod held must be known to judge it
	shortest   = time.Hour // that a pod must have been measured
)

// needs finds how many GPUs the same work needs, by each means and those before it.
func (x *Result) needs(ctx context.Context, pools []*pool, o Options) error {
	all := Needed{GPUs: x.GPUs, P99: x.GPUs, Most: x.GPUs, Mean: float64(x.GPUs)}
	x.Means = []Means{{Name: "installed", What: "GPUs in the metrics", Soon: all, Cautious: all},
		{Name: "held now", What: "peak allocation"},
		{Name: "parking", What: "idle pods are suspended and their GPUs lent out"},
		{Name: "slices", What: "small workloads get a MIG slice or a fractional GPU"}}
	now, parking, slicing := &x.Means[1], &x.Means[2], &x.Means[3]
	x.held = make([]int32, x.record.n)
	for _, p := range pools {
		held := Needed{GPUs: int(slices.Max(p.held))}
		for i, n := range p.held {
			x.held[i] += n
			held.Mean += float64(n) / float64(len(p.held))
		}
		now.Soon.add(held)
		now.Cautious.add(held)
		if err := x.record.addNeeds(ctx, p, soonAfter, held, &parking.Soon, &slicing.Soon); err != nil {
			return err
		}
		if err := x.record.addNeeds(ctx, p, max(o.IdleAfter, soonAfter), held, &parking.Cautious, &slicing.Cautious); err != nil {
			return err
		}
	}
	if n := parking.Soon; n.parks > 0 {
		x.Parking = &Parking{n.GPUs, n.parks, n.wakes, (n.resuming / time.Duration(max(n.wakes, 1))).Round(100 * time.Millisecond).String()}
	}
	return nil
}

// addNeeds adds to the totals what a pool needs with parking alone, and with slices as well.
func (r *record) addNeeds(ctx context.Context, p *pool, parkAfter time.Duration, held Needed, parking, slicing *Needed) error {
	n, err := r.replay(ctx, p, false, parkAfter, held)
	if err != nil {
		return err
	}
	parking.add(n)
	n.Pods = 0
	n, err = r.replay(ctx, p, true, parkAfter, n)
	slicing.add(n)
	return err
}

// soonAfter is how long a pod idles before it is parked where only GPUs count.
const soonAfter = 10 * time.Second

func (n *Needed) add(x Needed) {
	n.GPUs += x.GPUs
	n.Pods += x.Pods
	n.P99, n.Most, n.Mean = n.GPUs, n.GPUs, n.Mean+x.Mean
	n.parks, n.wakes, n.resuming = n.parks+x.parks, n.wakes+x.wakes, n.resuming+x.resuming
}

// replay seeks the fewest GPUs, and no more than were enough before, on which gpupool's own engine does the same work in
// time. Work waits less on more GPUs, if not at every step.
func (r *record) replay(ctx context.Context, p *pool, withSlices bool, after time.Duration, before Needed) (Needed, error) {
	t, pods := r.trace(p, withSlices)
	if len(t.Tasks) == 0 {
		return before, nil
	}
	best := before
	for low, high := 1, before.GPUs; low <= high; {
		mid := (low + high) / 2
		o, err := sim.Run(ctx, sim.Setup{Trace: t, Hosts: p.hosts(mid), Times: atOnce, GiveUp: mostLate, Elastic: sim.ParkAfter(after)}, work.Dynamic)
		switch {
		case err != nil:
			return best, fmt.Errorf("%s cannot be replayed: %w", p.name, err)
		case o.Stopped || o.Finished < len(t.Tasks):
			low = mid + 1
		default:
			best, high = Needed{GPUs: mid, Pods: pods, parks: o.Parks, wakes: o.Wakes, resuming: o.Resuming}, mid-1
			best.Mean = o.HoursHeld / max(o.Virtual, time.Second).Hours()
		}
	}
	return best, nil
}

// hosts are as many GPUs in hosts of the most common kind, and what is left in one more.
func (p *pool) hosts(gpus int) (out []gpu.HostInfo) {
	for left := gpus; left > 0; left -= p.host {
		name := fmt.Sprintf("host-%05d", len(out))
		out = append(out, sim.FakeHost(workload.Host{Name: name, GPUs: min(left, p.host), Model: p.name, CPUMilli: 1 << 30, MemoryMiB: roomMiB}))
	}
	return out
}

// trace is what was held of a pool as work to replay, and how many pods are parked or, withSlices, get a slice. A pod computes when it did;
// in between it idles, and may be parked.
func (r *record) trace(p *pool, withSlices bool) (*workload.Trace, int) {
	t := &workload.Trace{Name: p.name}
	pods := map[*pod]bool{}
	for i := range p.runs {
		x := &p.runs[i]
		task := r.task(x)
		if x.profile != nil {
			task.GPUs, task.Milli, task.GPUMemoryMiB = 0, p.kind.Milli(*x.profile), x.profile.MemoryMiB
		} else if milli, mem := r.part(x, p); withSlices && milli > 0 {
			task.GPUs, task.Milli, task.GPUMemoryMiB = 0, milli, mem
			pods[x.pod] = true
		} else if !withSlices && slices.ContainsFunc(x.parts, func(s part) bool { return s.state == idle }) {
			pods[x.pod] = true
		}
		t.Tasks = append(t.Tasks, task)
	}
	slices.SortStableFunc(t.Tasks, func(a, b workload.Task) int { return cmp.Compare(a.Submit, b.Submit) })
	return t, len(pods)
}

// task is a run as work: what it did is requests.
func (r *record) task(x *run) workload.Task {
	at := func(step int32) time.Duration { return warmUp + r.time(int(step)) }
	first, last := x.parts[0], x.parts[len(x.parts)-1]
	t := workload.Task{Priority: "normal", Class: workload.Interactive, Submit: at(first.from), Utilisation: -1}
	if x.pod != nil {
		t.Name, t.Tenant, t.UsedMiB = x.pod.name, workload.TenantName(x.pod.namespace), int64(max(x.pod.use.memMiB, 0))
	}
	if first.from == 0 { // those who compute have their GPUs first
		t.Submit = 0
		if first.state == idle {
			t.Submit = time.Minute
		}
	}
	for i, s := range x.parts {
		t.GPUs = max(t.GPUs, int(s.gpus))
		switch {
		case s.state == idle:
		case i > 0 && x.parts[i-1].state != idle:
			t.Requests[len(t.Requests)-1].Takes += r.time(int(s.to - s.from))
		default:
			begins := at(s.from)
			if i == 0 {
				begins = t.Submit
			}
			t.Requests = append(t.Requests, workload.Request{At: begins, Takes: at(s.to) - begins})
		}
	}
	t.Duration = at(last.to) - t.Submit
	return t
}

// part is what a pod needs of one GPU, in thousandths and MiB; 0 where it needs all of it, or that is not known, or it is
// worth more parked: a part cannot be.
func (r *record) part(x *run, p *pool) (milli int, memMiB int64) {
	if x.pod == nil {
		return 0, 0
	}
	u := &x.pod.use
	held, active := 0, 0
	for _, s := range x.parts {
		if s.gpus > 1 {
			return 0, 0
		}
		held += int(s.to - s.from)
		if s.state != idle {
			active += int(s.to - s.from)
		}
	}
	if p.kind == nil || u.memMiB < 0 || float64(u.known) < measured*float64(held) || r.time(u.known) < shortest {
		return 0, 0
	}
	milli, memMiB = max(int(math.Ceil(1000*u.p95()/spare())), 1), int64(math.Ceil(memoryRoom*u.memMiB))
	if p.mig() {
		i := p.kind.Smallest(milli, memMiB)
		if i < 0 {
			return 0, 0
		}
		milli, memMiB = p.kind.Milli(p.kind.Profiles[i]), p.kind.Profiles[i].MemoryMiB
	} else if milli > 500 || 2*memMiB > p.kind.MemoryMiB { // nobody would fit beside it
		return 0, 0
	}
	if milli >= 1000 || 1000*active <= milli*held {
		return 0, 0
	}
	return milli, memMiB
}

// spare is the mark that use stays under in what becomes smaller.
func spare() float64 { return elastic.MarksOf(work.PoolElastic{}).Spare }
