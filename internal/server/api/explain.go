package api

import (
	"fmt"
	"math"
	"net/url"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/events"
)

// addSchedule adds a task's times, limits and dependencies.
func (v view) addSchedule(out *apitype.Task, t *engine.Task) {
	s := t.Spec
	if t.Array != 0 {
		out.Array, out.Index, out.Size, out.ArraySpec = uint64(t.Array), new(t.Index), s.Array.Size(), s.Array.String()
	}
	out.Held, out.After, out.AfterAny = t.Held && t.State == work.Queued, numbers(s.After), numbers(s.AfterAny)
	out.MaxRuntime, out.Estimate, out.Checkpoint = span(v.MaxRun(t)), span(s.Estimate), span(s.Checkpoint)
	out.Deadline = knownTime(s.Deadline)
	if !s.External() {
		out.Forecast = forecastOf(t)
	}
	out.WaitsUntil = knownTime(t.Expires())
	out.RerunOf, out.RerunAs = uint64(t.RerunOf), uint64(t.RerunAs)
	out.RunsUntil = knownTime(v.RunsUntil(t))
	out.Begin, out.AfterFailure, out.AfterEach = knownTime(s.Begin), numbers(s.AfterFailure), numbers(s.AfterEach)
	out.LimitPerAttempt, out.TimeoutRequeues, out.TimedOut = s.LimitPerAttempt, s.TimeoutRequeues, t.TimedOut
	out.Restarts = t.Preempted + t.Retried + t.TimedOut + t.Drained + t.Interrupted
	out.Consumed = consumed(t.Consumed())
	out.RunSeconds = t.RunTime(v.wallClock()).Round(time.Millisecond).Seconds()
	out.OutputFile, out.ErrorFile, out.Dir = s.OutputFile, s.ErrorFile, s.Dir
	out.OnEnd, out.OnEndAs, out.OnEndOf, out.Webhook = slices.Clone(s.OnEnd), uint64(t.OnEndAs), uint64(t.OnEndOf), webhookOf(t)
	out.GPUs = float64(s.Request.GPUs) + float64(s.Request.Milli)/1000
	if s.User != nil {
		out.User = s.User.Name
	}
}

func consumed(u *work.Usage) *apitype.Consumed {
	if u == nil {
		return nil
	}
	out := &apitype.Consumed{UserCPUSeconds: u.UserCPU.Seconds(), SystemCPUSeconds: u.SystemCPU.Seconds(), MaxRSSKiB: u.MaxRSSKiB, GPUMemoryMiB: u.GPUMemMiB}
	if u.GPUSampled > 0 {
		out.GPUUtilization = new(math.Round(1000*u.GPUBusy.Seconds()/u.GPUSampled.Seconds()) / 1000)
	}
	return out
}

// wallClock is the current time. The engine's clock stands still between events.
func (v view) wallClock() work.Time { return max(v.Now(), work.TimeOf(time.Now())) }

func webhookOf(t *engine.Task) *apitype.Webhook {
	if t.Spec.Webhook == "" {
		return nil
	}
	out := &apitype.Webhook{State: "waiting", Error: t.NotifyErr}
	if u, err := url.Parse(t.Spec.Webhook); err == nil {
		out.Host = u.Host
	}
	switch {
	case t.WebhookPending():
		out.State = "pending"
	case t.NotifyErr != "":
		out.State = "failed"
	case t.Notified:
		out.State = "delivered"
	}
	return out
}

func numbers(ids []work.TaskID) (out []uint64) {
	for _, id := range ids {
		out = append(out, uint64(id))
	}
	return out
}

// span formats a rounded duration, or returns "" if it is not positive.
func span(d time.Duration) string {
	if d <= 0 {
		return ""
	}
	if d < time.Second {
		return work.FormatDuration(d.Round(time.Millisecond))
	}
	return work.FormatDuration(d.Round(time.Second))
}

// forecastOf is the run time that was predicted at a task's submission, or nil if there was no evidence for it.
func forecastOf(t *engine.Task) *apitype.Forecast {
	f := t.Said
	if !f.Evident() {
		return nil
	}
	return &apitype.Forecast{P50: span(f.P50), P90: span(f.P90), Basis: string(f.Basis), Samples: f.Samples}
}

// knownTime converts a time, or returns nil if it is unset or infinite.
func knownTime(t work.Time) *time.Time {
	if t == math.MaxInt64 {
		return nil
	}
	return optional(t)
}

// explanation converts the engine's explanation, and describes the task's allocation.
func (v view) explanation(x engine.Explanation) apitype.Explanation {
	out := apitype.Explanation{Task: v.task(x.Task), Code: string(x.Reason.Code), Message: x.Reason.Msg, Ahead: x.Ahead}
	out.Task.Reason, out.Task.Borrowed = reason(x.Reason), v.Borrowed(x.Task)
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
	v.addQueueDetails(&out, x)
	if x.Task.Array != 0 {
		out.Array = v.progress(x.Task)
	}
	if m := v.MaxRun(x.Task); m > 0 && !x.Task.State.Terminal() {
		left := m - x.Task.LimitUsed(v.Now())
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
	return out
}

// addQueueDetails adds the details that only a queued task has.
func (v view) addQueueDetails(out *apitype.Explanation, x engine.Explanation) {
	if x.Task.State != work.Queued {
		return
	}
	setExpectedStart(&out.Task, x.Start)
	out.Sooner = slices.Clone(x.Sooner)
	if r := v.Reservation(x.Task); r != nil {
		out.Reservation = &apitype.Reservation{At: knownTime(r.ExpectedAt(v.Now())), GPUs: []int{}, Yielding: len(r.Victims) + len(r.Givers)}
		for _, p := range r.Parts {
			for _, s := range p.Slices {
				out.Reservation.GPUs = append(out.Reservation.GPUs, s.GPU)
			}
		}
	}
}

// progress counts the tasks of an array by state. Tasks that are no longer retained are not counted.
func (v view) progress(t *engine.Task) *apitype.Progress {
	out := &apitype.Progress{Size: t.Spec.Array.Size()}
	for i := range out.Size {
		x := v.Task(t.Array + work.TaskID(i))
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
