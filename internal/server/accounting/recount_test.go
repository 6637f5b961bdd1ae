package accounting

import (
	"fmt"
	"time"

	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// recount is a naive reference implementation of the ledger. It walks every lease after each fact, and keeps every
// interval between facts.
type recount struct {
	e         *engine.Engine
	last      work.Time
	current   map[work.TaskID]interval // each task's current allocation
	gpus      map[string]map[int]bool  // GPUs in use, by pool
	intervals []interval
	peaks     map[string][2]int64 // by pool and day: static, in use
	inUse     map[string]int64
}

type interval struct {
	task         work.TaskID
	pool, tenant string
	from, to     work.Time // for a current allocation, from is its last change
	static, held int64
	kind         Utilisation
}

func newRecount(e *engine.Engine) *recount {
	return &recount{e: e, last: e.Now(), current: map[work.TaskID]interval{}, peaks: map[string][2]int64{}, inUse: map[string]int64{}}
}

func (r *recount) add(f engine.Fact) {
	at := r.e.Now()
	r.advance(at)
	held := r.held()
	for id, x := range held {
		was, known := r.current[id]
		x.from = at
		if known && was.static == x.static && was.held == x.held && was.kind == x.kind && was.pool == x.pool {
			x.from = was.from
		}
		if j, is := f.(engine.UtilisationClassified); is && j.Task == id && x.kind == Idle && was.kind != Idle {
			x.from = max(j.Utilisation.Since, was.from)
			r.backdateIdle(id, x.from)
		}
		held[id] = x
	}
	r.current = held
}

// advance records the intervals up to at.
func (r *recount) advance(at work.Time) {
	for r.last < at {
		end := min((r.last/day+1)*day, at)
		static := map[string]int64{}
		for _, x := range r.current {
			static[x.pool] += x.static / 1000
			x.from, x.to = r.last, end
			r.intervals = append(r.intervals, x)
		}
		took := int64(end)/1e6 - int64(r.last)/1e6
		for pool, n := range static {
			key := fmt.Sprint(pool, " ", int64(r.last/day))
			if took > 0 {
				r.peaks[key] = [2]int64{max(r.peaks[key][0], n), max(r.peaks[key][1], int64(len(r.gpus[pool])))}
				r.inUse[key] += 1000 * took * int64(len(r.gpus[pool]))
			}
		}
		r.last = end
	}
}

func (r *recount) backdateIdle(id work.TaskID, since work.Time) {
	var cut []interval
	for i := range r.intervals {
		x := &r.intervals[i]
		if x.task != id || x.to <= since {
			continue
		}
		if x.from < since {
			before := *x
			before.to = since
			cut = append(cut, before)
			x.from = since
		}
		x.kind = Idle
	}
	r.intervals = append(r.intervals, cut...)
}

// held returns each task's current allocation.
func (r *recount) held() map[work.TaskID]interval {
	out := map[work.TaskID]interval{}
	r.gpus = map[string]map[int]bool{}
	for _, l := range r.e.Leases() {
		t := r.e.Task(l.Task)
		whole := t.Spec.Request.WholeGPUs().GPUs
		for _, p := range l.Parts {
			if p.Phase == engine.PhaseFreed || !r.e.Hosts()[p.Host].Up || whole == 0 {
				continue
			}
			x := out[t.ID]
			x.task = t.ID
			x.pool = t.Spec.Pool
			x.tenant = t.Spec.Tenant
			x.static += int64(1000 * whole)
			x.held += int64(p.Milli())
			x.kind = plainKind(t)
			out[t.ID] = x
			for _, s := range p.Slices {
				if r.gpus[x.pool] == nil {
					r.gpus[x.pool] = map[int]bool{}
				}
				r.gpus[x.pool][s.GPU] = true
			}
		}
	}
	return out
}

func plainKind(t *engine.Task) Utilisation {
	if l := t.Lease(); l != nil {
		switch l.Parts[0].Phase {
		case engine.PhaseSuspending, engine.PhaseVacating, engine.PhaseParked:
			if t.WakeRequested {
				return Unknown
			}
			return Idle
		}
		switch t.Utilisation.Kind {
		case elastic.Idle:
			return Idle
		case elastic.Light, elastic.Steady, elastic.Hot:
			return Busy
		}
	}
	return Unknown
}

// compare returns an error if the ledger differs from the recount.
func (r *recount) compare(b *Ledger) error {
	now := b.e.Now()
	r.advance(now)
	want := map[string]Day{} // by pool, tenant and day
	for _, x := range r.intervals {
		ms, n := int64(x.to)/1e6-int64(x.from)/1e6, int64(x.from)/int64(24*time.Hour)
		for _, tenant := range []string{"", x.tenant} {
			key := fmt.Sprint(x.pool, "/", tenant, " ", n)
			d := want[key]
			d.StaticBaseline[x.kind] += x.static * ms
			d.Allocated[x.kind] += x.held * ms
			want[key] = d
		}
	}
	for name, p := range b.pools {
		of := map[string][]Day{"": p.Total.daysAsOf(now)}
		for tenant, a := range p.Tenants {
			of[tenant] = a.daysAsOf(now)
		}
		for tenant, days := range of {
			for _, d := range days {
				key := fmt.Sprint(name, "/", tenant, " ", d.Day)
				w := want[key]
				delete(want, key)
				pool := fmt.Sprint(name, " ", d.Day)
				if d.StaticBaseline != w.StaticBaseline || d.Allocated != w.Allocated || tenant == "" && (d.OccupiedGPUMicros != r.inUse[pool] || [2]int64{d.PeakStatic, d.PeakOccupiedGPUs} != r.peaks[pool]) {
					return fmt.Errorf("%s: the ledger has %+v; from the facts it is %+v, in use %d, peaks %v", key, d, w, r.inUse[pool], r.peaks[pool])
				}
			}
		}
	}
	for key, d := range want {
		if (d.StaticBaseline != Amounts{}) {
			return fmt.Errorf("%s: the ledger has nothing; from the facts it is %+v", key, d)
		}
	}
	return nil
}
