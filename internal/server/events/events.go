// Package events renders the engine's facts (journaled state changes) as one-line events for the API, the CLI and the
// web UI. It removes secrets from them.
package events

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/rollout"
)

// Of converts a fact to an event. tenant owns the fact's task, if there is one. Environments, webhook URLs and
// token hashes are redacted, and long commands and labels are shortened.
func Of(seq uint64, at work.Time, f engine.Fact, tenant string) apitype.Event {
	text := Text(f) // Describe the original fact: a redacted model definition would look like a removal.
	switch x := f.(type) {
	case engine.Submitted:
		spec := *x.Spec
		spec.Env = nil
		spec.Webhook = ""
		spec.Command, spec.OnEnd = ShortCommand(spec.Command), ShortCommand(spec.OnEnd)
		spec.Labels = ShortLabels(spec.Labels)
		x.Spec = &spec
		f = x
	case engine.TenantSet:
		x.Tenant.Tokens = nil
		f = x
	case engine.TokenSet:
		x.Token.Hash = ""
		x.Token.PreviousHash = ""
		f = x
	case engine.ModelDefinitionSet: // A model's environment may contain secrets.
		x.Model = x.Model[:0]
		f = x
	}
	return apitype.Event{Seq: seq, At: at.Std(), Kind: f.Kind(), Task: uint64(engine.TaskOf(f)), Tenant: tenant, Text: text, Fact: f}
}

// Text describes a fact. A description of a task has no subject, as in "is running".
func Text(f engine.Fact) string {
	switch f := f.(type) {
	case engine.Submitted:
		return describeSubmission(f)
	case engine.HoldChanged:
		if f.On {
			return "held by " + f.By
		}
		return "released by " + f.By
	case engine.ClockSet:
		return describeClock(f)
	case engine.StartTimeReached:
		return "has reached its start time"
	case engine.WebhookFinished:
		if f.Err != "" {
			return "its webhook failed: " + f.Err
		}
		return "its webhook was delivered"
	case engine.Checkpointed:
		if f.Finished {
			return "has declared itself finished"
		}
		return "checkpointed"
	case engine.ReservationSet:
		return describeReservation(f)
	case engine.StateChanged:
		if f.State == work.Succeeded || f.State == work.Failed || f.State == work.Expired {
			return withReason("has "+string(f.State), f.Reason.Msg)
		}
		return withReason("is "+string(f.State), f.Reason.Msg)
	case engine.TasksPurged:
		return fmt.Sprintf("%d ended tasks were deleted from the history", len(f.Tasks))
	}
	for _, describe := range []func(engine.Fact) string{describeLease, describeMove, describeCluster, rollout.Describe} {
		if text := describe(f); text != "" {
			return text
		}
	}
	return ""
}

func describeSubmission(f engine.Submitted) string {
	s := f.Spec
	text := "submitted"
	if s.Name != "" {
		text += " as " + s.Name
	}
	text += fmt.Sprintf(": %s in pool %s, %s priority", s.Request, s.Pool, s.Priority)
	if s.MaxMilli > 1000*s.Request.GPUs+s.Request.Milli { // The task may grow. Both sides are in milli-GPUs.
		text += fmt.Sprintf(", up to %g", float64(s.MaxMilli)/1000)
	}
	if f.Array != 0 {
		text += fmt.Sprintf(", index %d of array %d", f.Index, f.Array)
	}
	if len(s.Command) == 0 {
		return text + ", a lease"
	}
	return text + ": " + work.CommandText(ShortCommand(s.Command))
}

func describeReservation(f engine.ReservationSet) string {
	if len(f.Parts) == 0 {
		return "its reservation is released"
	}
	if !slices.ContainsFunc(f.Parts, func(p work.Part) bool { return len(p.Slices) > 0 }) {
		return "another task has a right to its reserved GPUs; it is next after that task"
	}
	if f.OpenUntil != 0 {
		return "it is first; " + formatParts(f.Parts) + " will be kept for it from " + formatMinute(f.OpenUntil) +
			", and until then from heavier users"
	}
	text := formatParts(f.Parts) + " reserved for it"
	if f.Renewed {
		text = formatParts(f.Parts) + " still reserved for it"
	}
	if f.At > 0 && f.At < math.MaxInt64 && !f.Uncertain { // Show the time only if it is known, finite and not a guess.
		text += ", free about " + formatMinute(f.At)
	}
	if victims := slices.Concat(f.ReclaimVictims, f.OtherVictims); len(victims) > 0 {
		ids := strings.Trim(fmt.Sprint(victims), "[]")
		text += "; preempting task " + strings.ReplaceAll(ids, " ", ", ")
	}
	return text
}

// describeLease describes a fact about a lease (a task's allocation) or its gang members, or returns "".
func describeLease(f engine.Fact) string {
	switch f := f.(type) {
	case engine.Placed:
		if f.ResumedFromEpoch != 0 {
			return "resumes on " + formatParts(f.Parts)
		}
		if f.Backfill.Stays {
			return "backfilled on " + formatParts(f.Parts)
		}
		if f.Backfill.For != 0 {
			return "backfilled on " + formatParts(f.Parts) + "; it may be preempted from " + formatMinute(f.Backfill.Until)
		}
		return "placed on " + formatParts(f.Parts)
	case engine.SlicesCreated:
		return memberPrefix(f.Owner) + "slices are ready"
	case engine.Started:
		return memberPrefix(f.Owner) + "runs"
	case engine.Exited:
		return memberPrefix(f.Owner) + f.Exit.Reason().Msg
	case engine.LeaseClosing:
		return withReason("is stopping and will be "+string(f.NextState), f.Reason.Msg)
	case engine.FreeRetry:
		return memberPrefix(f.Owner) + "its slices could not be freed: " + f.Err + "; retrying at " + f.RetryAt.Text()
	case engine.ProcessStateUnknown:
		return memberPrefix(f.Owner) + "its state is unknown: " + f.Err + "; checking again at " + f.RetryAt.Text()
	case engine.PodBindingChanged:
		return memberPrefix(f.Owner) + describeBinding(f.Part)
	case engine.StatusNoted:
		return f.Status
	case engine.StartProgressed:
		return "is not running yet: " + f.Message
	case engine.Freed:
		return memberPrefix(f.Owner) + "its slices are free"
	case engine.ReleaseRequested:
		return f.Reason.Msg
	case engine.Renewed:
		return "renewed until " + f.Expires.Text()
	}
	return ""
}

// describeCluster describes a fact about hardware, pools, bookings, tenants, tokens or models, or returns "".
func describeCluster(f engine.Fact) string {
	switch f := f.(type) {
	case engine.PoolSet:
		if f.Pool.ConfigPosition == work.PoolRemoved {
			return fmt.Sprintf("pool %s was removed from the configuration", f.Pool.Name)
		}
		return fmt.Sprintf("pool %s is configured, mode %s", f.Pool.Name, f.Pool.Mode)
	case engine.Booked:
		b := f.Booking
		text := fmt.Sprintf("%s has booked %s from %s to %s", b.Tenant, work.BookedGPUs(b.GPUs, b.Kind), b.From.Text(), b.To.Text())
		if problem := b.ProblemForOwner(); problem != "" {
			text += "; " + problem
		}
		return text
	case engine.BookingReviewed:
		if f.UnusedSince == 0 {
			return fmt.Sprintf("booking %d is in use", f.ID)
		}
		return fmt.Sprintf("booking %d is not in use", f.ID)
	case engine.BookingEnded:
		return fmt.Sprintf("booking %d has ended: %s", f.ID, f.Reason)
	case engine.FloorSet:
		if f.Floor == nil {
			return fmt.Sprintf("pool %s has no models", f.Pool)
		}
		return fmt.Sprintf("the models of pool %s regularly need %d GPU(s), and recently needed %d of those", f.Pool, f.Floor.GPUs, min(f.Floor.Needed, f.Floor.GPUs))
	case engine.ScaleOutRequested:
		return fmt.Sprintf("pool %s requested more GPUs: %d queued tasks need %g GPUs", f.Pool, f.Waiting, f.GPUs)
	case engine.ModeSet:
		return describeMode(f)
	case engine.DefaultsSet:
		return "the default quotas for new tenants are configured"
	case engine.TenantSet:
		if f.Tenant.FillsDisk {
			return "tenant " + f.Tenant.Name + " is held, because its logs fill the server's disk"
		}
		return describeQuotaSet(f.Tenant)
	case engine.TeamSet:
		return describeQuotaSet(f.Team)
	case engine.TeamRemoved:
		return work.DescribeHolder(f.Name) + " is removed"
	case engine.TenantRemoved:
		return "tenant " + f.Name + " is removed"
	case engine.TokenSet:
		return describeToken(f.Token)
	case engine.TokenSpent:
		return fmt.Sprintf("key %s has used %d tokens today, and %d this month", f.ID, f.Spent.Day, f.Spent.Month)
	case engine.TokenRemoved:
		return "token " + f.ID + " is revoked"
	case engine.ModelDefinitionSet:
		if len(f.Model) == 0 {
			return "model " + f.Name + " is removed"
		}
		return "model " + f.Name + " is configured"
	case engine.ModelLearned:
		return "discovered GPU model " + f.Model.Key
	case engine.HostJoined:
		return fmt.Sprintf("host %s with %d GPUs joined pool %s", f.Host.Name, len(f.Host.GPUs), f.Pool)
	case engine.HostInfoReplaced:
		if f.Info.Name == "" {
			return withReason(fmt.Sprintf("host %d is removed", f.Host), f.Reason)
		}
		return fmt.Sprintf("host %s has %d GPUs, %g CPUs and %s for tasks",
			f.Info.Name, len(f.Info.GPUs), float64(f.Info.CPUMilli)/1000, work.FormatMiB(f.Info.MemMiB))
	case engine.HostAvailabilityChanged:
		return withReason(fmt.Sprintf("host %d %s be used", f.Host, map[bool]string{true: "can", false: "cannot"}[f.Up]), f.Reason.Msg)
	case engine.HostPoolChanged:
		return fmt.Sprintf("host %d belongs to pool %s", f.Host, f.Pool)
	case engine.NodeSetChanged:
		return fmt.Sprintf("node set %s has %d nodes", f.Name, len(f.Hosts))
	case engine.HostSharingChanged:
		return fmt.Sprintf("GPUs of host %d are shared by %s from now on",
			f.Host, map[bool]string{true: "MPS", false: "time-slicing"}[f.Sharing == gpu.SharingMPS])
	case engine.GPUHealthChanged:
		return describeHealth(f)
	case engine.Faulted:
		text := fmt.Sprintf("GPU %d reported %s at %s", f.GPU, f.Code, f.At.Text())
		if f.Description != "" {
			text += ": " + f.Description
		}
		if f.Reason != nil {
			text += "; its task had already ended: " + f.Reason.Msg
		}
		return text
	}
	return ""
}

func describeToken(t work.Token) string {
	text := "token " + t.ID
	if t.Name != "" {
		text += " (" + t.Name + ")"
	}
	text += " is issued, role " + string(t.Role)
	if t.Tenant != "" {
		text += " of tenant " + t.Tenant
	}
	return text
}

func describeMode(f engine.ModeSet) string {
	text := "pool " + f.Pool
	if f.Tenant != "" {
		text += " for tenant " + f.Tenant
	}
	text += " is " + cmp.Or(string(f.Mode), "back in its previous mode")
	if f.By == engine.ByThrashGuard {
		text += ": automatic fallback"
	} else {
		text += ", set by " + f.By
	}
	text = withReason(text, f.Reason)
	if len(f.Log) > 0 {
		text += "; gpupool pools shows the last moves"
	}
	return text
}

func describeHealth(f engine.GPUHealthChanged) string {
	text := fmt.Sprintf("GPU %d is %s", f.GPU, f.Health)
	if f.QuarantinedUntil > 0 && f.Health == gpu.HealthSuspect {
		text += " until " + f.QuarantinedUntil.Text()
	}
	text = withReason(text, f.Reason)
	if s := f.OperatorVerdict; s != nil {
		text += fmt.Sprintf(" (%s, by %s)", s.Action, s.By)
	}
	if s := f.Overruled; s != nil {
		text += fmt.Sprintf(" (%s overruled the cordon for %s)", s.By, s.Reason)
	}
	if s := f.DriverVerdict; s != nil {
		text += fmt.Sprintf(" (%s, by driver %s)", s.Action, s.By)
		if s.Remedy != "" {
			text += "; to fix it: " + s.Remedy
		}
	}
	return text
}

// memberPrefix returns the prefix that identifies a gang member. Member 0 has none, because most tasks have only one.
func memberPrefix(o work.Owner) string {
	if o.Member == 0 {
		return ""
	}
	return fmt.Sprintf("member %d: ", o.Member)
}

func withReason(text, reason string) string {
	if reason == "" {
		return text
	}
	return text + ": " + reason
}

// formatParts lists the GPU slices of all gang members.
func formatParts(parts []work.Part) string {
	var all []work.Slice
	for _, p := range parts {
		all = append(all, p.Slices...)
	}
	return FormatSlices(all)
}

// FormatSlices formats a list of GPU slices.
func FormatSlices(all []work.Slice) string {
	var out []string
	for _, s := range all {
		out = append(out, s.String())
	}
	return cmp.Or(strings.Join(out, ", "), "CPU and memory only")
}

// formatMinute formats an approximate time, truncated to the minute.
func formatMinute(t work.Time) string { return (t - t%work.Time(time.Minute)).Text() }

func describeQuotaSet(t work.Tenant) string {
	text := work.DescribeHolder(t.Name) + " is configured"
	if team := t.InForce().Team; team != "" {
		text += ", in team " + team
	}
	if end := t.NextOverrideEnd(); end != 0 {
		text += ", with a temporary quota until " + end.Text()
	}
	return text
}
