package control

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
	"github.com/gpupool/gpupool/internal/core/work"
)

type (
	// Cancel ends a task.
	Cancel struct {
		Task   work.TaskID
		By     string // describes the caller in messages
		Caller string // the name of the user or token, if any; see work.Reason.By
	}
	// CancelAll is a Cancel of several tasks, which costs one scheduling pass. It skips those that have ended.
	CancelAll struct {
		Tasks      []work.TaskID
		By, Caller string
	}
	// Hold holds or releases a queued task.
	Hold state.HoldChanged
	// Checkpoint reports that a running task has written a checkpoint.
	Checkpoint struct{ Task work.TaskID }
	// DeclareFinished reports that a task has done all of its work, so that it is not requeued if it is told to stop.
	DeclareFinished struct{ Task work.TaskID }
	// Requeue requeues a running task at a user's request.
	Requeue lease.TaskRequest
	// ChangeSpec changes a task's priority, limits or place; nil keeps a value. Once it has started, only MaxRuntime can
	// change.
	ChangeSpec struct {
		Task       work.TaskID
		By         string
		Priority   *work.Priority
		MaxRuntime *time.Duration // 0 = no limit
		TTL        *time.Duration // 0 = no limit
		Begin      *work.Time     // the earliest start; a time in the past means at once
		Operator   bool           // may exceed the pool's time limit, delay reservations and use restricted priorities
		Request    *work.Request  // must keep the number of members; only sites change it, for adopted pods

		SubPriority *int32 // likewise

		MinRuntime *time.Duration // 0 = no minimum
		Move       *Move

		Token *string // replaces Spec.ByToken; the other changes are then ignored
	}
	// SetMode overrides a pool's mode (static or dynamic allocation) until the configuration names another.
	SetMode struct {
		Pool   string
		Mode   work.PoolMode
		By     string
		Reason string
		Log    []string // the events that led to the change
	}
)
