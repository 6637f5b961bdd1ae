// Package events tells people what happened: each fact in one sentence, made here for the
// command line, the page and whoever asks the API, and without what nobody should see. An
// event costs what its fact is long.
package events

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/rollout"
)

// Of is a fact as an event, about a task of a tenant if it is about one. The environment and the
// webhook of a task, which may hold secrets, and the hashes of tokens are left out.
func Of(seq uint64, at work.Time, f engine.Fact, tenant string) apitype.Event {
	switch x := f.(type) {
	case engine.Submitted:
		spec := *x.Spec
		spec.Env, spec.Webhook, x.Spec = nil, "", &spec
		f = x
	case engine.TenantSet:
		x.Tenant.Tokens = nil
		f = x
	case engine.TokenSet:
		x.Token.Hash, x.Token.Old = "", ""
		f = x
	case engine.ServedSet: // its environment may hold secrets
		x.Model = x.Model[:0]
		return apitype.Event{Seq: seq, At: at.Std(), Kind: f.Kind(), Text: Text(f), Fact: x}
	}
	return apitype.Event{Seq: seq, At: at.Std(), Kind: f.Kind(), Task: uint64(engine.TaskOf(f)), Tenant: tenant, Text: Text(f), Fact: f}
}

// Text puts a fact into words. What is about a task leaves the task out: "is running".
func Text(f engine.Fact) string {
	switch f := f.(type) {
	case engine.Submitted:
		return submitted(f)
	case engine.Held:
		if f.On {
			return "held by " + f.By
		}
		return "released by " + f.By
	case engine.BeginReached:
		return "has reached its start time"
	case engine.Notified:
		if f.Err != "" {
			return "its webhook failed: " + f.Err
		}
		return "its webhook was delivered"
	case engine.Checkpointed:
		if f.Finished {
			return "has declared itself finished"
		}
		return "checkpointed"
	case engine.Reserved:
		return reserved(f)
	case engine.Became:
		return because("is "+string(f.State), f.Reason)
	case engine.Forgotten:
		return fmt.Sprintf("%d ended tasks were deleted from the history", len(f.Tasks))
	}
	for _, say := range []func(engine.Fact) string{lease, move, site, rollout.Describe} {
		if text := say(f); text != "" {
			return text
		}
	}
	return ""
}

func submitted(f engine.Submitted) string {
	s := f.Spec
	text := "submitted"
	if s.Name != "" {
		text += " as " + s.Name
	}
	text += fmt.Sprintf(": %s in pool %s, %s priority", s.Request, s.Pool, s.Priority)
	if s.MaxMilli > 1000*s.Request.GPUs+s.Request.Milli {
		text += fmt.Sprintf(", up to %g", float64(s.MaxMilli)/1000)
	}
	if f.Array != 0 {
		text += fmt.Sprintf(", index %d of array %d", f.Index, f.Array)
	}
	if len(s.Command) == 0 {
		return text + ", a lease"
	}
	return text + ": " + strings.Join(s.Command, " ")
}

func reserved(f engine.Reserved) string {
	if len(f.Parts) == 0 {
		return "its reservation is released"
	}
	text := holding(f.Parts) + " reserved for it"
	if f.At > 0 && f.At < math.MaxInt64 && !f.Guess {
		text += ", free about " + minute(f.At)
	}
	if from := append(append([]work.TaskID{}, f.Victims...), f.Givers...); len(from) > 0 {
		ids := strings.Trim(fmt.Sprint(from), "[]")
		text += "; preempting task " + strings.ReplaceAll(ids, " ", ", ")
	}
	return text
}

// lease is about what a task holds, and about its members.
func lease(f engine.Fact) string {
	switch f := f.(type) {
	case engine.Placed:
		if f.Runs != 0 {
			return "resumes on " + holding(f.Parts)
		}
		if f.Backfill.For != 0 {
			return "backfilled on " + holding(f.Parts) + "; it may be preempted if it still runs at " + minute(f.Backfill.Until)
		}
		return "placed on " + holding(f.Parts)
	case engine.Carved:
		return member(f.Owner) + "slices are ready"
	case engine.Started:
		return member(f.Owner) + "runs"
	case engine.Exited:
		return member(f.Owner) + f.Exit.Reason().Msg
	case engine.Closing:
		return because("is stopping and will be "+string(f.Then), f.Reason)
	case engine.FreeRetry:
		return member(f.Owner) + "its slices could not be freed: " + f.Why + "; retrying at " + f.Until.Text()
	case engine.Unclear:
		return member(f.Owner) + "its state is unknown: " + f.Why + "; checking again at " + f.Until.Text()
	case engine.Rebound:
		return member(f.Owner) + rebound(f.Part)
	case engine.StatusNoted:
		return f.Status
	case engine.Progressed:
		return "is not running yet: " + f.What
	case engine.Freed:
		return member(f.Owner) + "its slices are free"
	case engine.Recalled:
		return f.Reason.Msg
	case engine.Renewed:
		return "renewed until " + f.Expires.Text()
	}
	return ""
}

// site is about hardware, pools, tenants and tokens.
func site(f engine.Fact) string {
	switch f := f.(type) {
	case engine.PoolSet:
		if f.Pool.Place == work.PoolGone {
			return fmt.Sprintf("pool %s was removed from the configuration", f.Pool.Name)
		}
		return fmt.Sprintf("pool %s is configured, mode %s", f.Pool.Name, f.Pool.Mode)
	case engine.Booked:
		b := f.Booking
		return fmt.Sprintf("%s has booked %s from %s to %s", b.Tenant, work.GPUList(b.GPUs), b.From.Text(), b.To.Text())
	case engine.BookingSeen:
		if f.Empty == 0 {
			return fmt.Sprintf("booking %d is in use", f.ID)
		}
		return fmt.Sprintf("booking %d is not in use", f.ID)
	case engine.BookingOver:
		return fmt.Sprintf("booking %d has ended: %s", f.ID, f.Why)
	case engine.AskedForMore:
		return fmt.Sprintf("pool %s requested more GPUs: %d queued tasks need %g GPUs", f.Pool, f.Waiting, f.GPUs)
	case engine.ModeSet:
		return mode(f)
	case engine.DefaultsSet:
		return "the default quotas for new tenants are configured"
	case engine.TenantSet:
		return "tenant " + f.Tenant.Name + " is configured"
	case engine.TenantRemoved:
		return "tenant " + f.Name + " is removed"
	case engine.TokenSet:
		return token(f.Token)
	case engine.TokenRemoved:
		return "token " + f.ID + " is revoked"
	case engine.ServedSet:
		if len(f.Model) == 0 {
			return "model " + f.Name + " is removed"
		}
		return "model " + f.Name + " is configured"
	case engine.ModelLearned:
		return "discovered GPU model " + f.Model.Key
	case engine.HostJoined:
		return fmt.Sprintf("host %s with %d GPUs joined pool %s", f.Host.Name, len(f.Host.GPUs), f.Pool)
	case engine.HostSet:
		if f.Info.Name == "" {
			return because(fmt.Sprintf("host %d is removed", f.Host), work.Reason{Msg: f.Why})
		}
		return fmt.Sprintf("host %s has %d GPUs, %g CPUs and %s for tasks", f.Info.Name, len(f.Info.GPUs), float64(f.Info.CPUMilli)/1000, work.FormatMiB(f.Info.MemMiB))
	case engine.HostChanged:
		return because(fmt.Sprintf("host %d %s be used", f.Host, map[bool]string{true: "can", false: "cannot"}[f.Up]), f.Reason)
	case engine.HostMoved:
		return fmt.Sprintf("host %d belongs to pool %s", f.Host, f.Pool)
	case engine.NodeSetChanged:
		return fmt.Sprintf("node set %s has %d nodes", f.Name, len(f.Hosts))
	case engine.HostShares:
		return fmt.Sprintf("GPUs of host %d are shared by %s from now on", f.Host, map[bool]string{true: "MPS", false: "time-slicing"}[f.Sharing == gpu.SharingMPS])
	case engine.GPUChanged:
		return health(f)
	case engine.Faulted:
		text := fmt.Sprintf("GPU %d reported %s at %s", f.GPU, f.Code, f.At.Text())
		if f.What != "" {
			text += ": " + f.What
		}
		if f.Reason != nil {
			text += "; its task had already ended: " + f.Reason.Msg
		}
		return text
	}
	return ""
}

func token(t work.Token) string {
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

func mode(f engine.ModeSet) string {
	text := "pool " + f.Pool
	if f.Tenant != "" {
		text += " for tenant " + f.Tenant
	}
	text += " is " + cmp.Or(string(f.Mode), "back in its previous mode")
	if f.By == engine.ByGuard {
		text += ": automatic fallback"
	} else {
		text += ", set by " + f.By
	}
	text = because(text, work.Reason{Msg: f.Reason})
	if len(f.Log) > 0 {
		text += "; gpupool pools shows the last moves"
	}
	return text
}

func health(f engine.GPUChanged) string {
	text := fmt.Sprintf("GPU %d is %s", f.GPU, f.Health)
	if f.Until > 0 && f.Health == gpu.HealthSuspect {
		text += " until " + f.Until.Text()
	}
	text = because(text, work.Reason{Msg: f.Why})
	if s := f.Operator; s != nil {
		text += fmt.Sprintf(" (%s, by %s)", s.Do, s.By)
	}
	if s := f.Driver; s != nil {
		text += fmt.Sprintf(" (%s, by driver %s)", s.Do, s.By)
		if s.Mend != "" {
			text += "; to fix it: " + s.Mend
		}
	}
	return text
}

// member begins a sentence about one; a task of one member is not told from it.
func member(o work.Owner) string {
	if o.Member == 0 {
		return ""
	}
	return fmt.Sprintf("member %d: ", o.Member)
}

func because(what string, why work.Reason) string {
	if why.Msg == "" {
		return what
	}
	return what + ": " + why.Msg
}

// holding names the slices of all parts.
func holding(parts []work.Part) string {
	var all []work.Slice
	for _, p := range parts {
		all = append(all, p.Slices...)
	}
	return Slices(all)
}

// Slices names what a task holds of GPUs.
func Slices(slices []work.Slice) string {
	var out []string
	for _, s := range slices {
		out = append(out, s.String())
	}
	return cmp.Or(strings.Join(out, ", "), "CPU and memory only")
}

// minute writes a time whose seconds say nothing.
func minute(t work.Time) string { return (t - t%work.Time(time.Minute)).Text() }
