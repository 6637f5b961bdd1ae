package query

import (
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/events"
)

// Explain describes why a task is queued, where it runs, or how it ended.
func (r Reader) Explain(scope Scope, id work.TaskID) (out apitype.Explanation, err error) {
	st := r.lock()
	defer st.Unlock()
	if _, err := st.findTask(scope, id); err != nil {
		return out, err
	}
	x, err := st.Explain(id)
	if err != nil {
		return out, err
	}
	out = apitype.Explanation{Task: st.task(x.Task), Code: string(x.Reason.Code), Message: x.Reason.Msg, Ahead: x.Ahead}
	out.Task.Reason = reason(x.Reason)
	out.Task.Borrowed = st.Borrowed(x.Task)
	if l := x.Task.Lease(); l != nil {
		for i, m := range out.Task.Members {
			if p := l.Parts[i]; p.QuotaMilli > 0 {
				where := "kube-scheduler has not bound its pod yet"
				if p.Bound {
					where = "its pod is on host " + m.Host
				}
				out.Detail = append(out.Detail, fmt.Sprintf("member %d counts as %g GPUs against the quota; %s", i, float64(p.QuotaMilli)/1000, where))
				continue
			}
			what := events.Slices(l.Parts[i].Slices)
			out.Detail = append(out.Detail, fmt.Sprintf("member %d holds %s on host %s since %s and is %s", i, what, m.Host, l.Since.Text(), m.Phase))
			if why := l.Parts[i].Why; why != "" {
				out.Detail = append(out.Detail, fmt.Sprintf("member %d: its slices could not be freed yet: %s", i, why))
			}
		}
	}
	st.addQueueDetails(&out, x)
	if x.Task.Array != 0 {
		out.Array = st.arrayProgress(x.Task)
	}
	if m := st.MaxRun(x.Task); m > 0 && !x.Task.State.Terminal() {
		left := m - x.Task.LimitUsed(st.Now())
		out.RunLeft = work.FormatDuration(max(left, 0).Round(time.Second))
	}
	if x.Pool != "" {
		out.Detail = append(out.Detail, x.Pool)
	}
	if x.Faults != "" {
		out.Detail = append(out.Detail, x.Faults)
	}
	if n := x.Task.Drained; n > 0 {
		out.Detail = append(out.Detail, fmt.Sprintf("%d attempt(s) ended because a GPU was drained or failed", n))
	}
	if x.Task.Failures > 0 {
		out.Detail = append(out.Detail, fmt.Sprintf("allocation or start failed %d time(s) so far", x.Task.Failures))
	}
	return out, nil
}

// addQueueDetails adds the details that only a queued task has.
func (st *State) addQueueDetails(out *apitype.Explanation, x engine.Explanation) {
	if x.Task.State != work.Queued {
		return
	}
	setExpectedStart(&out.Task, x.Start)
	out.Sooner = slices.Clone(x.Sooner)
	if r := st.Reservation(x.Task); r != nil {
		out.Reservation = &apitype.Reservation{At: knownTime(r.ExpectedAt(st.Now())), GPUs: []int{}, Yielding: len(r.Victims) + len(r.OtherVictims)}
		for _, p := range r.Parts {
			for _, s := range p.Slices {
				out.Reservation.GPUs = append(out.Reservation.GPUs, s.GPU)
			}
		}
	}
}

// arrayProgress counts the tasks of an array by state. Tasks that are no longer retained are not counted.
func (st *State) arrayProgress(t *engine.Task) *apitype.Progress {
	out := &apitype.Progress{Size: t.Spec.Array.Size()}
	for i := range out.Size {
		x := st.Task(t.Array + work.TaskID(i))
		switch {
		case x == nil:
		case x.State == work.Succeeded:
			out.Succeeded++
		case x.State == work.Expired:
			out.Failed++
			out.Expired++
		case x.State == work.StateCancel:
			out.Failed++
			out.Cancelled++
		case x.State.Terminal():
			out.Failed++
		case x.Lease() != nil:
			out.Running++
		default:
			out.Waiting++
		}
	}
	return out
}
