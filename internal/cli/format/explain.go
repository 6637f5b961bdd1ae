package format

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// explainElastic describes a task's utilisation, its size and any planned change.
func (out *lines) explainElastic(t apitype.Task) {
	if t.Usage != nil {
		out.addf("%s", LocalTimes(t.Usage.Text))
	}
	if t.Resized != "" {
		how := "automatically"
		if t.ResizedBy != "" {
			how = "by " + t.ResizedBy
		}
		out.addf("submitted with %s, resized to %s, set %s", t.Request, t.Resized, how)
	}
	if t.Plan != nil { // A restart is planned, to resize or move the task.
		out.addf("%s", LocalTimes(t.Plan.Text))
	}
}

// Explanation returns the sentences that gpupool show prints below a task's reason.
func Explanation(x apitype.Explanation, now time.Time) []string {
	var out lines
	t := x.Task
	if t.State == "queued" {
		out.explainQueued(x, now)
	}
	if t.State == "failed" && t.Exit != nil {
		out.addf("output: gpupool logs %d", t.ID)
	}
	out.explainReruns(t)
	if t.Borrowed != "" { // Borrowed is a sentence that says whose GPUs the task borrows.
		out.addf("%s", LocalTimes(t.Borrowed))
	}

	if f := t.Forecast; f != nil && f.Basis != "none" && !t.Terminal() {
		out.addf("expected run time: median %s, p90 %s, based on %s", f.P50, f.P90, explainBasis(*f))
	}
	if x.RunLeft != "" {
		out.addf("time limit: %s, with %s left", t.MaxRuntime, x.RunLeft)
	}
	if t.Deadline != nil && !t.Terminal() {
		out.addf("deadline: %s", Until(*t.Deadline, now))
	}
	if e := explainIsolation(t.Enforcement); e != "" {
		out.addf("isolation: %s", e)
	}

	if t.Preempted > 0 {
		out.addf("preempted and requeued %s", Times(t.Preempted))
	}
	if t.Retried > 0 {
		out.addf("retried %s after a failure", Times(t.Retried))
	}
	if t.TimeoutRequeues > 0 {
		out.addf("requeued at its time limit %d of at most %d times", t.TimedOut, t.TimeoutRequeues)
	}
	out.explainEndHooks(t)
	startedAgain := t.RestartReason != nil || t.Preempted+t.Retried+t.Drained+t.Failures+t.TimedOut > 0
	if t.Epoch > 1 && startedAgain { // Epoch is the attempt number, but a wake raises it too.
		out.addf("attempt %d; previous output: gpupool logs %d --attempt %d", t.Epoch, t.ID, t.Epoch-1)
	}

	out.explainElastic(t)
	if p := x.Array; p != nil {
		out.addf("array %d: %s", t.Array, arrayProgress(*p))
	}
	for _, d := range x.Detail {
		out.addf("%s", LocalTimes(d))
	}
	return out
}

// arrayProgress counts the tasks of an array by state.
func arrayProgress(p apitype.Progress) string {
	ended := apitype.Failures{Failed: p.Failed - p.Expired - p.Cancelled, Expired: p.Expired, Cancelled: p.Cancelled}
	if p.AfterReruns != nil {
		ended = *p.AfterReruns
	}
	text := fmt.Sprintf("%d done, %d failed, ", p.Succeeded, ended.Failed)
	if ended.Recovered > 0 {
		text += fmt.Sprintf("%d done in a rerun, ", ended.Recovered)
	}
	if ended.Rerunning > 0 {
		text += fmt.Sprintf("%d being rerun, ", ended.Rerunning)
	}
	if ended.Expired > 0 {
		text += fmt.Sprintf("%d expired, ", ended.Expired)
	}
	if ended.Cancelled > 0 {
		text += fmt.Sprintf("%d cancelled, ", ended.Cancelled)
	}
	if p.Parked > 0 {
		text += fmt.Sprintf("%d parked, ", p.Parked)
	}
	return text + fmt.Sprintf("%d running, %d queued, of %d", p.Running-p.Parked, p.Waiting, p.Size)
}

// explainReruns links a task to its reruns, and suggests the command that reruns or adopts it.
func (out *lines) explainReruns(t apitype.Task) {
	if t.RevokedToken != "" {
		out.addf("its token %s was revoked, so it can submit and control nothing; gpupool task release %d adopts it", t.RevokedToken, t.ID)
	}
	if t.RerunOf != 0 {
		out.addf("a rerun of task %d", t.RerunOf)
	}
	switch {
	case t.RerunAs != 0:
		out.addf("was rerun as task %d", t.RerunAs)
	case t.State == "expired" && len(t.Command) > 0:
		out.addf("it never ran; gpupool task rerun %s submits it again", TaskRef(t))
	}
}

// explainEndHooks describes the status of a task's on-end command and webhook.
func (out *lines) explainEndHooks(t apitype.Task) {
	if t.OnEndOf != 0 {
		out.addf("the on-end command of task %d", t.OnEndOf)
	}
	if t.OnEndAs != 0 {
		out.addf("its on-end command was submitted as task %d", t.OnEndAs)
	}
	if w := t.Webhook; w != nil {
		out.addf("%s", strings.TrimSuffix(fmt.Sprintf("webhook to %s: %s: %s", w.Host, w.State, w.Error), ": "))
	}
}

// explainQueued describes a queued task: its position, expected start, reservation and TTL.
func (out *lines) explainQueued(x apitype.Explanation, now time.Time) {
	t := x.Task
	ineligible := t.Held || x.Code == string(work.WaitDependencies) || x.Code == string(work.WaitBegin) // it has no queue position
	if ineligible {
		out.addf("not eligible to start yet; waiting for %s", Duration(now.Sub(t.Submitted)))
	} else {
		out.addf("%d task(s) ahead of it in the queue; waiting for %s", x.Ahead, Duration(now.Sub(t.Submitted)))
	}
	if x.Behind != "" {
		out.addf("%s", x.Behind)
	}
	switch {
	case t.StartBy != nil:
		out.addf("expected start: by %s at the latest, from time limits; sooner if tasks end early", Clock(*t.StartBy, now))
	case t.ExpectedStart == nil && t.QuotaRoomAt != nil:
		out.addf("expected start: once its quota has room, which is at about %s by the time limits", Clock(*t.QuotaRoomAt, now))
	case t.ExpectedStart == nil && !ineligible:
		out.addf("expected start: unknown")
	case t.ExpectedStart == nil: // The previous line has said that it is not eligible.
	case t.MayStartSooner:
		out.addf("expected start: about %s, or sooner if a task of unknown length ends", Clock(*t.ExpectedStart, now))
	case t.ExpectedStartLate == nil:
		out.addf("expected start: about %s, based on estimates and earlier runs", Clock(*t.ExpectedStart, now))
	default:
		out.addf("expected start: about %s (p90: %s), based on estimates and earlier runs",
			Clock(*t.ExpectedStart, now), Clock(*t.ExpectedStartLate, now))
	}

	if r := x.Reservation; r != nil {
		text := fmt.Sprintf("reserved for it: %s", gpuNumbers(r.GPUs))
		if r.At != nil {
			text += ", expected to be free about " + Clock(*r.At, now)
		}
		if r.Yielding > 0 {
			text += fmt.Sprintf("; %d task(s) are being preempted", r.Yielding)
		}
		out.addf("%s", text)
	}

	for _, s := range x.Sooner { // Each is a suggestion that would shorten the wait.
		out.addf("to start sooner: %s", s)
	}
	if t.WaitsUntil != nil { // This is when its queue TTL runs out.
		out.addf("expires at %s, if it is still queued behind other tenants", Until(*t.WaitsUntil, now))
		if t.ExpiresFirst {
			out.addf("it may expire before it can start; to let it wait: gpupool task set %d --ttl none", t.ID)
		}
	}
}

func explainIsolation(kind string) string {
	meaning := map[work.Enforcement]string{
		work.EnforcedExclusive: "whole GPUs, not shared", work.EnforcedHard: "MIG: compute, memory and faults are isolated in hardware",
		work.EnforcedMemory: "MPS: memory is capped, but a fault affects all tasks on the GPU",
		work.EnforcedSoft:   "time-slicing: limits are not enforced",
	}[work.Enforcement(kind)]
	if meaning == "" {
		return kind
	}
	return kind + " (" + meaning + ")"
}

func gpuNumbers(numbers []int) string {
	switch len(numbers) {
	case 0:
		return "CPU and memory"
	case 1:
		return "GPU " + Numbers(numbers)
	}
	return "GPUs " + Numbers(numbers)
}

// explainBasis describes the history that a forecast is based on.
func explainBasis(f apitype.Forecast) string {
	text := map[string]string{
		"task_model":       "the tenant's tasks with this name, command, request and GPU model",
		"task":             "the tenant's tasks with this name, command and request",
		"tenant_request":   "the tenant's tasks with this request",
		"tenant":           "the tenant's tasks",
		"everyone_request": "all tasks with this request",
		"everyone":         "all tasks",
		"estimate":         "its estimate",
		"as_long_again":    "its run time so far, which exceeds all similar tasks",
	}[f.Basis]
	text = cmp.Or(text, f.Basis) // A newer server may send a basis that is not listed here.
	if f.Samples > 0 {
		text += fmt.Sprintf(" (%d)", f.Samples)
	}
	return text
}

// lines collects the lines of an explanation.
type lines []string

func (out *lines) addf(format string, args ...any) { *out = append(*out, fmt.Sprintf(format, args...)) }
