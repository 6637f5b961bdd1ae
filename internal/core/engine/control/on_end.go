package control

import (
	"slices"
	"strconv"

	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A task can ask for a command and a webhook when it ends, in any state.
//
// The command is submitted as a task of its own, without GPUs. It thereby has the user, container
// and limits of any other task, runs at most once, and survives a restart. The webhook is called by
// the server, which reports the outcome; until then it is pending, also across restarts.

// SubmitOnEnd submits the on-end commands of the tasks that have ended. They skip admission control:
// each replaces a task that was admitted, and nobody is there to retry a rejection. Package quota limits
// how many of them run at once.
func (ad *Admission) SubmitOnEnd() {
	for id := range ad.TaskStore.OnEndDue.Drain {
		if t := ad.Tasks[id]; t != nil && t.OnEndPending() {
			ad.Emit(state.Submitted{Task: ad.TaskStore.LastID + 1, Spec: onEndSpec(t), OnEndOf: id})
		}
	}
}

// onEndSpec is the spec of an ended task's on-end command.
func onEndSpec(t *state.Task) *work.Spec {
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
		ByPerson:     s.ByPerson,
		ShellEnvName: s.ShellEnvName,
		Container:    s.Container,
	}
}
