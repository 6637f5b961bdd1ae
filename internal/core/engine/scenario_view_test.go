package engine

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// The lines that a scenario shows.

func (s *scenario) fact(f Fact) string {
	switch f := f.(type) {
	case PoolSet:
		if f.Pool.ConfigPosition == work.PoolRemoved {
			return fmt.Sprintf("pool %s is gone", f.Pool.Name)
		}
		return fmt.Sprintf("pool %s %s %s", f.Pool.Name, f.Pool.Mode, strings.Join(f.Pool.Hosts, ","))
	case TenantSet:
		line := fmt.Sprintf("tenant %s limit %g", f.Tenant.Name, f.Tenant.LimitGPUs)
		if x := f.Tenant; x.GuaranteeGPUs > 0 || x.MaxWaiting > 0 || x.MaxRunning > 0 {
			line += fmt.Sprintf(", guaranteed %g, at most %d waiting and %d running", x.GuaranteeGPUs, x.MaxWaiting, x.MaxRunning)
		}
		return line
	case TenantRemoved:
		return "tenant gone " + f.Name
	case HostJoined:
		return fmt.Sprintf("host %s joins %s with %d GPUs", f.Host.Name, f.Pool, len(f.Host.GPUs))
	case HostAvailabilityChanged:
		return fmt.Sprintf("host %s up %v: %s", s.host(f.Host), f.Up, f.Reason.Msg)
	case HostPoolChanged:
		return fmt.Sprintf("host %s moves to %s", s.host(f.Host), f.Pool)
	case PodBindingChanged, StatusNoted, NodeSetChanged:
		return s.bindingFact(f)
	case Faulted, HostInfoReplaced, HostSharingChanged, ReleaseRequested:
		return s.healthFact(f)
	case GPUHealthChanged:
		line := fmt.Sprintf("GPU %d %s", f.GPU, f.Health)
		if f.QuarantinedUntil > 0 {
			line += fmt.Sprintf(" for %s after %d failures", f.QuarantinedUntil.Sub(s.now), f.AllocFailures)
		}
		if f.Reason != "" {
			line += ": " + f.Reason
		}
		return line
	case Submitted:
		line := fmt.Sprintf("task %d accepted: %s %s, %s", f.Task, f.Spec.Tenant, f.Spec.Priority, f.Spec.Request)
		if f.Spec.TTL > 0 {
			line += fmt.Sprintf(", waits %s at most", f.Spec.TTL)
		}
		if f.Array > 0 {
			line += fmt.Sprintf(", index %d of array %d", f.Index, f.Array)
		}
		if f.RerunOf > 0 {
			line += fmt.Sprintf(", rerun of %d, after %v", f.RerunOf, f.Spec.After)
		}
		if f.OnEndOf > 0 {
			line += fmt.Sprintf(", on end of %d: %v with %v", f.OnEndOf, f.Spec.Command, f.Spec.Env)
		}
		if f.Prediction.P90 > 0 {
			line += fmt.Sprintf(", median %s, p90 %s (%s)", f.Prediction.P50.Round(time.Second), f.Prediction.P90.Round(time.Second), f.Prediction.Basis)
		}
		return line
	case StartTimeReached:
		return fmt.Sprintf("task %d has reached its start time", f.Task)
	case WebhookFinished:
		return fmt.Sprintf("the webhook of task %d is done: %s", f.Task, cmp.Or(f.Err, "delivered"))
	case HoldChanged:
		return fmt.Sprintf("task %d held %v by %s", f.Task, f.On, f.By)
	case Checkpointed:
		if f.Finished {
			return fmt.Sprintf("task %d declares itself finished", f.Task)
		}
		return fmt.Sprintf("task %d has checkpointed", f.Task)
	case ReservationSet:
		return s.reserved(f)
	case ScaleOutRequested:
		return fmt.Sprintf("pool %s requests scale-out: %d tasks need %g GPUs", f.Pool, f.Waiting, f.GPUs)
	case Placed:
		var parts []string
		for _, p := range f.Parts {
			parts = append(parts, s.part(p))
		}
		if f.ResumedFromEpoch != 0 {
			return fmt.Sprintf("task %d holds again, epoch %d, its process of epoch %d: %s", f.Task, f.Epoch, f.ResumedFromEpoch, strings.Join(parts, "; "))
		}
		if b := f.Backfill; b.For != 0 {
			parts = append(parts, fmt.Sprintf("backfilled before task %d for %s", b.For, b.Until.Sub(s.now).Round(time.Second)))
		}
		if f.Backfill.Stays || f.KeepsLentGPUs {
			parts = append(parts, "it stays")
		}
		return fmt.Sprintf("task %d holds, epoch %d: %s", f.Task, f.Epoch, strings.Join(parts, "; "))
	case UtilisationClassified:
		return fmt.Sprintf("task %d uses its GPUs: %s since %s, p95 %.2f", f.Task, cmp.Or(string(f.Utilisation.Kind), "unknown"), f.Utilisation.Since.Std().Format("15:04:05"), f.Utilisation.Compute)
	case Suspending:
		return fmt.Sprintf("suspending %s [%s]: %s", f.Owner, f.Reason.Code, f.Reason.Msg)
	case Suspended:
		return fmt.Sprintf("suspended %s, %d MiB to host memory", f.Owner, f.MemMiB)
	case WakeRequested:
		return fmt.Sprintf("task %d is woken by %s", f.Task, f.By)
	case Resuming:
		return fmt.Sprintf("resuming %s", f.Owner)
	case Resumed:
		return fmt.Sprintf("resumed %s", f.Owner)
	case MoveFailed:
		return fmt.Sprintf("task %d: %s failed: %s", f.Task, f.Move, f.Err)
	case SizeSet:
		if f.Request == nil {
			return fmt.Sprintf("task %d asks for what it was submitted with", f.Task)
		}
		return fmt.Sprintf("task %d asks for %s from now on", f.Task, f.Request)
	case Booked:
		b := f.Booking
		text := fmt.Sprintf("booking %d: %s for %s in %s for %s", b.ID, work.GPUList(b.GPUs), b.Tenant, b.From.Sub(s.now), b.To.Sub(b.From))
		if len(b.UnusableGPUs) > 0 {
			text += ", unusable: " + work.GPUList(b.UnusableGPUs)
		}
		return text
	case BookingReviewed:
		return fmt.Sprintf("booking %d is reviewed in %s, used: %v", f.ID, f.ReviewAt.Sub(s.now), f.UnusedSince == 0)
	case BookingEnded:
		return fmt.Sprintf("booking %d is over: %s", f.ID, f.Reason)
	case SpecChanged:
		if f.Request != nil {
			return fmt.Sprintf("task %d asks for %s", f.Task, f.Request)
		}
		if f.Begin != nil {
			return fmt.Sprintf("task %d may start in %s", f.Task, f.Begin.Sub(s.now))
		}
		if f.Pool != "" {
			return fmt.Sprintf("task %d moves to pool %s", f.Task, f.Pool)
		}
		return fmt.Sprintf("task %d has %s priority, may run %s and wait %s, as %s says", f.Task, f.Priority, f.MaxRuntime, f.TTL, cmp.Or(f.By, "a restart"))
	case ClaimChanged:
		return fmt.Sprintf("the claim of task %d is %+v", f.Task, f.ClaimStatus)
	case TerminalAttached:
		if f.Attached {
			return fmt.Sprintf("the terminal of task %d is attached", f.Task)
		}
		return fmt.Sprintf("the terminal of task %d is detached", f.Task)
	case Warned:
		return fmt.Sprintf("task %d is warned of what comes in %s [%s]: %s", f.Task, f.At.Sub(s.now), f.Reason.Code, f.Reason.Msg)
	case RestartPlanned:
		line := fmt.Sprintf("planned for task %d in %s: %s", f.Task, f.PlannedRestart.At.Sub(s.now), f.PlannedRestart.Move)
		if f.PlannedRestart.To != nil {
			line += " to " + f.PlannedRestart.To.String()
		}
		return line + fmt.Sprintf(", which takes %s [%s]: %s", f.PlannedRestart.Cost.Total().Round(time.Second), f.PlannedRestart.Reason.Code, f.PlannedRestart.Reason.Msg)
	case RestartCancelled:
		return fmt.Sprintf("the plan for task %d is dropped: %s", f.Task, f.Reason)
	case Resizing:
		return fmt.Sprintf("resizing %s to %s [%s]: %s", f.Owner, sliceList(f.Slices), f.Reason.Code, f.Reason.Msg)
	case Resized:
		return fmt.Sprintf("resized %s", f.Owner)
	case ModeSet:
		return modeLine(f)
	case ShadowDecision:
		return fmt.Sprintf("task %d in the shadow: %s [%s]: %s", f.Task, f.Move, f.Reason.Code, f.Reason.Msg)
	case SlicesCreated:
		return fmt.Sprintf("carved %s", f.Owner)
	case Started:
		return fmt.Sprintf("started %s", f.Owner)
	case Exited:
		return fmt.Sprintf("exited %s: %s", f.Owner, f.Exit.Reason().Msg)
	case StateChanged:
		return fmt.Sprintf("task %d is %s [%s]: %s", f.Task, f.State, f.Reason.Code, f.Reason.Msg)
	case LeaseClosing:
		return fmt.Sprintf("lease %d.%d closes, then %s [%s]: %s", f.Task, f.Epoch, f.NextState, f.Reason.Code, f.Reason.Msg)
	case FreeRetry:
		return fmt.Sprintf("freeing %s failed %d times, again in %s: %s", f.Owner, f.FailedCommands, f.RetryAt.Sub(s.now), f.Err)
	case ProcessStateUnknown:
		return fmt.Sprintf("%s may still run, %d failed attempts, again in %s: %s", f.Owner, f.FailedCommands, f.RetryAt.Sub(s.now), f.Err)
	case StartProgressed:
		return fmt.Sprintf("lease %d.%d makes progress: %s", f.Task, f.Epoch, f.Message)
	case Freed:
		return fmt.Sprintf("freed %s", f.Owner)
	case Renewed:
		return fmt.Sprintf("lease %d.%d holds for %s", f.Task, f.Epoch, f.Expires.Sub(s.now))
	case ModelLearned:
		return "model learned: " + f.Model.Key
	case TasksPurged:
		return fmt.Sprintf("forgotten %v", f.Tasks)
	}
	return fmt.Sprintf("%s %+v", f.Kind(), f)
}

func (s *scenario) reserved(f ReservationSet) string {
	if len(f.Parts) == 0 {
		return fmt.Sprintf("the reservation for task %d is dropped", f.Task)
	}
	if len(state.GPUsOf(f.Parts)) == 0 {
		return fmt.Sprintf("task %d keeps its turn", f.Task)
	}
	var parts []string
	for _, p := range f.Parts {
		parts = append(parts, s.part(p))
	}
	line := fmt.Sprintf("reserved for task %d: %s; ", f.Task, strings.Join(parts, "; "))
	if f.Renewed {
		line = "still " + line
	}
	if f.At == 0 {
		line += "nobody knows until when"
	} else {
		line += fmt.Sprintf("free in %s", f.At.Sub(s.now).Round(time.Second))
	}
	if f.Uncertain {
		line += " at a guess"
	}
	if len(f.OtherVictims) > 0 {
		line += fmt.Sprintf(", waiting for %v to leave", f.OtherVictims)
	}
	if len(f.ReclaimVictims) > 0 {
		line += fmt.Sprintf(", preempting %v", f.ReclaimVictims)
	}
	return line
}

func (s *scenario) host(n int) string { return s.e.Hosts()[n].Info.Name }

func (s *scenario) part(p work.Part) string {
	var slices []string
	for _, x := range p.Slices {
		slices = append(slices, x.String())
	}
	line := s.host(p.Host)
	if len(slices) > 0 {
		line += " " + strings.Join(slices, " + ")
	}
	if p.CPUMilli > 0 {
		line += fmt.Sprintf(" %g CPUs", float64(p.CPUMilli)/1000)
	}
	return line
}

func sliceList(all []work.Slice) string {
	var out []string
	for _, x := range all {
		out = append(out, x.String())
	}
	return strings.Join(out, " + ")
}

func commandLine(c work.Command) string {
	switch c.Action {
	case work.CreateSlices:
		return fmt.Sprintf("carve %s on %s %v", c.Owner, c.Host, c.GPUIDs)
	case work.Free:
		return fmt.Sprintf("free %s on %s", c.Owner, c.Host)
	case work.Start:
		return fmt.Sprintf("start %s on %s %v", c.Owner, c.Host, c.Devices)
	case work.Resize:
		return fmt.Sprintf("resize %s on %s %v to %s", c.Owner, c.Host, c.GPUIDs, sliceList(c.Slices))
	case work.Stop:
		if c.Signal != "" {
			return fmt.Sprintf("stop %s by SIG%s within %s", c.Owner, c.Signal, c.Grace)
		}
		return fmt.Sprintf("stop %s within %s", c.Owner, c.Grace)
	case work.Resume:
		return fmt.Sprintf("resume %s on %v", c.Owner, c.Devices)
	case work.Watch, work.Suspend:
	}
	return fmt.Sprintf("%s %s", c.Action, c.Owner)
}

// view implements the read-only directives.
func (s *scenario) view(t *testing.T, d *datadriven.TestData) string {
	var b strings.Builder
	switch d.Cmd {
	case "explain": // TASK
		x, err := s.e.Explain(work.TaskID(number(t, d, 0)))
		if err != nil {
			return fmt.Sprintln("!", err)
		}
		fmt.Fprintf(&b, "%s, %d ahead [%s]: %s\n", x.Task.State, x.Ahead, x.Reason.Code, x.Options.After(x.Reason, work.RoleTenant).Msg)
		if x.PoolFallback != "" {
			fmt.Fprintln(&b, x.PoolFallback)
		}
		if x.Faults != "" {
			fmt.Fprintln(&b, x.Faults)
		}
		for _, w := range x.Alternatives.For(work.RoleTenant) {
			fmt.Fprintln(&b, "sooner:", w)
		}
	case "starts": // TASK: its estimated start
		x, err := s.e.Explain(work.TaskID(number(t, d, 0)))
		if err != nil || x.Start.Likely == 0 {
			return fmt.Sprintln("not known", err)
		}
		return fmt.Sprintf("in %s, at the latest in %s\n", x.Start.Likely.Sub(s.now), x.Start.Late.Sub(s.now))
	case "health": // lists the GPUs that are unhealthy or have faults
		return s.health()
	case "enforced": // TASK
		return fmt.Sprintln(s.e.Task(work.TaskID(number(t, d, 0))).Lease().Enforcement())
	case "tasks":
		for _, x := range s.e.Tasks() {
			fmt.Fprintf(&b, "%d %s %s %s, epoch %d, %d failed allocations", x.ID, x.Spec.Tenant, x.Spec.Request, x.State, x.Epoch, x.AllocFailures)
			if x.Exit != nil {
				fmt.Fprintf(&b, ", %s", x.Exit.Reason().Msg)
			}
			b.WriteString("\n")
		}
	case "lease": // TASK: every lease of it that holds something
		for _, l := range s.e.Leases() {
			if l.Task != work.TaskID(number(t, d, 0)) {
				continue
			}
			fmt.Fprintf(&b, "%d.%d closing %v settled %v", l.Task, l.Epoch, l.Closing, l.Detached)
			if l.Expires > 0 {
				fmt.Fprintf(&b, ", expires in %s", l.ExpiresAt().Sub(s.now))
			}
			for _, p := range l.Parts {
				fmt.Fprintf(&b, "; %s: %s", p.Phase, s.part(p.Part))
			}
			b.WriteString("\n")
		}
	case "line": // [POOL]: the order of the queue
		pool := "p"
		if len(d.CmdArgs) > 0 {
			pool = d.CmdArgs[0].Key
		}
		p := s.e.pools.ByName[pool]
		for w := p.Queue.Walk(s.e.pools.Rank(p)); ; w.SkipTask() {
			_, x, ok := w.Next()
			if !ok {
				break
			}
			t := s.e.Task(x.ID)
			fmt.Fprintf(&b, "%d %s %s, %s\n", x.ID, t.Spec.Tenant, t.Spec.Priority, t.Spec.Request)
		}
	case "kept":
		for _, p := range s.e.pools.All {
			for _, r := range p.Reservations {
				fmt.Fprintln(&b, s.reserved(ReservationSet{Task: r.Task, At: r.At, Parts: r.Parts, ReclaimVictims: r.ReclaimVictims, OtherVictims: r.OtherVictims, Uncertain: r.Uncertain}))
			}
		}
	case "tenants":
		for _, x := range s.e.Tenants() {
			fmt.Fprintf(&b, "%s holds %g GPUs, limit %g\n", x.Name, float64(s.e.Usage(x.Name).Milli)/1000, x.LimitGPUs)
		}
	case "gpus":
		for _, g := range s.e.GPUs() {
			fmt.Fprintf(&b, "%d on %s %s", g.Number, s.host(g.Host), g.Mode)
			if g.Health != gpu.HealthOK {
				fmt.Fprintf(&b, " %s", g.Health)
			}
			for _, h := range g.Allocations {
				fmt.Fprintf(&b, ", %s %s: %s", h.Owner, s.e.Task(h.Owner.Task).Spec.Tenant, strings.TrimSuffix(h.Slice.String(), fmt.Sprintf(" of GPU %d", g.Number)))
			}
			b.WriteString("\n")
		}
	}
	if b.Len() == 0 {
		return "none\n"
	}
	return b.String()
}
