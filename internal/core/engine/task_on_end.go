package engine

import (
	"maps"
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A task can ask for a command and a webhook when it ends, in any state.
//
// The command is submitted as a task of its own, without GPUs. It thereby has the user, container
// and limits of any other task, runs at most once, and survives a restart. The webhook is called by
// the server, which reports the outcome; until then it is pending, also across restarts.

// WebhookDone reports that a task's webhook was delivered or, if Err is set, that delivery was abandoned. It is an
// input event. WebhookFinished has the same fields, and is the fact (journal record) that results from it.
type WebhookDone WebhookFinished

func (ev WebhookDone) apply(e *Engine) {
	if e.taskStore.webhooks[ev.Task] {
		e.step.emit(WebhookFinished(ev))
	}
}

// OnEndPending reports whether the task has ended and its on-end command is not yet submitted.
func (t *Task) OnEndPending() bool {
	return len(t.Spec.OnEnd) > 0 && t.HasEnded() && t.OnEndTask == 0
}

// WebhookPending reports whether the task has ended and its webhook has no outcome yet.
func (t *Task) WebhookPending() bool {
	return t.Spec.Webhook != "" && t.HasEnded() && !t.WebhookFinished
}

// PendingWebhooks lists the ended tasks whose webhooks have no outcome yet, by ID.
func (e *Engine) PendingWebhooks() []work.TaskID {
	return slices.Sorted(maps.Keys(e.taskStore.webhooks))
}

// trackEndHooks registers an ended task's pending on-end command and webhook.
func (ts *taskStore) trackEndHooks(t *Task) {
	if t.OnEndPending() {
		ts.onEndDue.add(t.ID)
	}
	if t.WebhookPending() {
		ts.webhooks[t.ID] = true
	}
}

func (ts *taskStore) applyWebhookFinished(f WebhookFinished) {
	t := ts.tasks[f.Task]
	t.WebhookFinished = true
	t.WebhookErr = f.Err
	delete(ts.webhooks, t.ID)
}

// submitOnEnd submits the on-end commands of the tasks that have ended. They skip admission control:
// each replaces a task that was admitted, and nobody is there to retry a rejection. Package quota limits
// how many of them run at once.
func (ad *admission) submitOnEnd() {
	for id := range ad.taskStore.onEndDue.drain {
		if t := ad.tasks[id]; t != nil && t.OnEndPending() {
			ad.emit(Submitted{Task: ad.taskStore.lastID + 1, Spec: onEndSpec(t), OnEndOf: id})
		}
	}
}

// onEndSpec is the spec of an ended task's on-end command.
func onEndSpec(t *Task) *work.Spec {
	s, id := t.Spec, strconv.FormatUint(uint64(t.ID), 10)
	code, index := "", ""
	if t.Exit != nil && t.Exit.LostReason == "" { // A process that was lost has no exit code.
		code = strconv.Itoa(t.Exit.Code)
	}
	if t.Array != 0 {
		index = strconv.Itoa(t.Index)
	}
	env := slices.Concat(s.Env, []string{
		"GPUPOOL_ENDED_TASK=" + id, "GPUPOOL_ENDED_NAME=" + s.Name, "GPUPOOL_ENDED_INDEX=" + index,
		"GPUPOOL_ENDED_STATE=" + string(t.State), "GPUPOOL_ENDED_REASON=" + string(t.Reason.Code), "GPUPOOL_ENDED_EXIT_CODE=" + code,
	})
	return &work.Spec{
		Name:         "on-end-" + id,
		Tenant:       s.Tenant,
		Pool:         s.Pool,
		Priority:     s.Priority,
		Class:        s.Class,
		Request:      work.Request{Hosts: s.Request.Hosts},
		Command:      s.OnEnd,
		Dir:          s.Dir,
		Env:          env,
		Secrets:      s.Secrets,
		Trace:        s.Trace,
		User:         s.User,
		Groups:       s.Groups,
		ByOwner:      s.ByOwner,
		ByAdmin:      s.ByAdmin,
		ByToken:      s.ByToken,
		ShellEnvName: s.ShellEnvName,
		Container:    s.Container,
	}
}

// onEndCount is 1 for a task that runs the on-end command of another task (OnEndOf), and otherwise 0.
func (t *Task) onEndCount() int {
	if t.OnEndOf == 0 {
		return 0
	}
	return 1
}
