package events

import (
	"fmt"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/elastic"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

// describeMove describes a fact (a journaled state change) about suspending, resuming, resizing or changing a task. It
// returns "" for other facts. A move is a suspension (park), a resumption (wake), a resize or a migration.
func describeMove(f engine.Fact) string {
	switch f := f.(type) {
	case engine.UtilisationClassified:
		return DescribeUtilisation(f.Utilisation)
	case engine.Suspending:
		return withReason("is being suspended", f.Reason.Msg)
	case engine.Suspended:
		text := "is suspended; its GPUs are being freed"
		if f.MemMiB > 0 {
			text += ", and it held " + work.FormatMiB(f.MemMiB) + " of GPU memory"
		}
		return text
	case engine.WakeRequested:
		return "woken by " + f.By
	case engine.Resuming:
		return "is resuming in place"
	case engine.Resumed:
		return "runs again"
	case engine.MoveFailed:
		text := string(f.Move) + " failed: " + f.Err
		if f.Move == work.MovePark || f.Move == work.MoveResizeInPlace {
			text += "; it keeps running unchanged"
		}
		return text
	case engine.SizeSet:
		text := "requests its original size"
		if f.Request != nil {
			text = "requests " + f.Request.String()
		}
		if f.By != "" {
			return text + ", set by " + f.By
		}
		return text + "; it is sized automatically"
	case engine.SpecChanged:
		if f.Pool != "" && f.By != "" {
			return "moves to pool " + f.Pool + ", set by " + f.By
		}
		if f.Request != nil {
			return "requests " + f.Request.String() + " now, set by " + f.By
		}
		if f.Pool != "" {
			return "moves to pool " + f.Pool + ", because its pool was removed from the configuration"
		}
		if f.By == engine.SparedBy {
			return "is spared by its pool's new time limit, because it had already started"
		}
		text := f.Priority.String() + " priority"
		if f.MaxRuntime > 0 {
			text += ", time limit " + work.FormatDuration(f.MaxRuntime)
		}
		if f.TTL > 0 {
			text += ", queue TTL " + work.FormatDuration(f.TTL)
		}
		if f.By == "" {
			return "has " + text + ", because its time limit passed while no server was running"
		}
		return "has " + text + ", set by " + f.By
	case engine.ClaimChanged:
		return describeClaim(f.ClaimStatus)
	case engine.TerminalAttached:
		if f.Attached {
			return "a client attached to its terminal"
		}
		return "no client is attached to its terminal"
	case engine.PutAtRisk:
		return "after an admin's change, it " + f.Text
	case engine.Warned:
		return "will be preempted at " + f.At.Text() + ": " + f.Reason.Msg
	case engine.RestartPlanned:
		p := apitype.Plan{
			Move:   string(f.PlannedRestart.Move),
			At:     f.PlannedRestart.At.Std(),
			For:    uint64(f.PlannedRestart.Preemptor),
			Reason: apitype.Reason{Message: f.PlannedRestart.Reason.Msg},
		}
		if f.PlannedRestart.To != nil {
			p.To = f.PlannedRestart.To.String()
		}
		return DescribePlan(p)
	case engine.RestartCancelled:
		return "the announced move is cancelled: " + f.Reason
	case engine.Resizing:
		return withReason(memberPrefix(f.Owner)+"is being resized to "+FormatSlices(f.Slices)+" in place", f.Reason.Msg)
	case engine.Resized:
		return memberPrefix(f.Owner) + "is resized"
	case engine.ShadowDecision: // The pool is in shadow (dry-run) mode, so the action was not taken.
		return withReason("a dynamic pool would "+string(f.Move)+" it", f.Reason.Msg)
	}
	return ""
}

// DescribeUtilisation describes a task's GPU utilisation.
func DescribeUtilisation(u elastic.Utilisation) string {
	since := " since " + formatMinute(u.Since)
	switch u.Kind {
	case elastic.Idle:
		if u.MemMiB > 0 {
			since += ", with " + work.FormatMiB(u.MemMiB) + " loaded"
		}
		return "its GPUs are idle" + since
	case elastic.Light:
		return fmt.Sprintf("low GPU utilisation%s: at most %.0f %%", since, 100*u.Compute)
	case elastic.Hot:
		return "full GPU utilisation" + since
	case elastic.Steady:
		return "steady GPU utilisation"
	}
	return "GPU utilisation is unknown"
}

// DescribePlan describes an announced restart.
func DescribePlan(p apitype.Plan) string {
	text := "will be restarted"
	if p.Move == string(work.MoveMigrate) {
		text += " on other GPUs"
	} else if p.To != "" {
		text += " with " + strings.ReplaceAll(p.To, "whole GPU", "GPU")
	}
	text += " at " + work.TimeOf(p.At).Text()
	// Name the task that benefits, unless the reason already does. The spaces keep "task 1" from matching "task 12".
	if beneficiary := fmt.Sprintf("task %d", p.For); p.For != 0 && !strings.Contains(p.Reason.Message+" ", beneficiary+" ") {
		text += ", to make room for " + beneficiary
	}
	return withReason(text, p.Reason.Message)
}

func describeClaim(s engine.ClaimStatus) string {
	switch {
	case len(s.EmptyGPUs) > 0:
		return "keeps " + work.GPUList(s.EmptyGPUs) + " empty while a job waits, which counts as its allocation"
	case s.BlocksJob:
		return "keeps a job waiting for its GPUs"
	case s.Ended:
		return "has no claim on its GPUs, which any job may have; it keeps its state"
	}
	return "keeps no job waiting"
}
