package engine

import (
	"github.com/gpupool/gpupool/internal/core/engine/control"
	"github.com/gpupool/gpupool/internal/core/engine/explain"
	"github.com/gpupool/gpupool/internal/core/engine/idle"
	"github.com/gpupool/gpupool/internal/core/engine/lease"
	"github.com/gpupool/gpupool/internal/core/engine/state"
)

// The engine's packages declare these types, and its callers use them.
//
//nolint:revive // Each has its comment where it is declared.
type (
	Expiry         = control.Expiry
	Move           = control.Move
	TenantFile     = control.TenantFile
	Explanation    = explain.Explanation
	NextGPU        = explain.NextGPU
	StartEstimate  = explain.StartEstimate
	Viewer         = explain.Viewer
	UsageSample    = idle.UsageSample
	Binding        = lease.Binding
	Fault          = lease.Fault
	ObservedPart   = lease.ObservedPart
	Verdict        = lease.Verdict
	ClaimStatus    = state.ClaimStatus
	Config         = state.Config
	Fact           = state.Fact
	FaultRecord    = state.FaultRecord
	GPUFaults      = state.GPUFaults
	GPUHealth      = state.GPUHealth
	Lease          = state.Lease
	Output         = state.Output
	Part           = state.Part
	Phase          = state.Phase
	RenewalFailure = state.RenewalFailure
	Reservation    = state.Reservation
	RestartPlan    = state.RestartPlan
	Rules          = state.Rules
	Task           = state.Task
	VerdictRecord  = state.VerdictRecord
)

// Each fact is declared by the package that applies it. Callers and the journal see one set.
//
//nolint:revive // Each has its comment where it is declared.
type (
	Booked                  = state.Booked
	BookingEnded            = state.BookingEnded
	BookingReviewed         = state.BookingReviewed
	Checkpointed            = state.Checkpointed
	ClaimChanged            = state.ClaimChanged
	DefaultsSet             = state.DefaultsSet
	Exited                  = state.Exited
	Faulted                 = state.Faulted
	FloorSet                = state.FloorSet
	FreeRetry               = state.FreeRetry
	Freed                   = state.Freed
	GPUHealthChanged        = state.GPUHealthChanged
	HoldChanged             = state.HoldChanged
	HostAvailabilityChanged = state.HostAvailabilityChanged
	HostInfoReplaced        = state.HostInfoReplaced
	HostJoined              = state.HostJoined
	HostPoolChanged         = state.HostPoolChanged
	HostSharingChanged      = state.HostSharingChanged
	LeaseClosing            = state.LeaseClosing
	ModeSet                 = state.ModeSet
	ModelDefinitionSet      = state.ModelDefinitionSet
	ModelLearned            = state.ModelLearned
	MoveFailed              = state.MoveFailed
	NodeSetChanged          = state.NodeSetChanged
	Placed                  = state.Placed
	PodBindingChanged       = state.PodBindingChanged
	PoolSet                 = state.PoolSet
	ProcessStateUnknown     = state.ProcessStateUnknown
	PutAtRisk               = state.PutAtRisk
	ReleaseRequested        = state.ReleaseRequested
	Renewed                 = state.Renewed
	ReservationSet          = state.ReservationSet
	Resized                 = state.Resized
	Resizing                = state.Resizing
	RestartCancelled        = state.RestartCancelled
	RestartPlanned          = state.RestartPlanned
	Resumed                 = state.Resumed
	Resuming                = state.Resuming
	ScaleOutRequested       = state.ScaleOutRequested
	ShadowDecision          = state.ShadowDecision
	SizeSet                 = state.SizeSet
	SlicesCreated           = state.SlicesCreated
	SpecChanged             = state.SpecChanged
	StartProgressed         = state.StartProgressed
	StartTimeReached        = state.StartTimeReached
	Started                 = state.Started
	StateChanged            = state.StateChanged
	StatusNoted             = state.StatusNoted
	Submitted               = state.Submitted
	Suspended               = state.Suspended
	Suspending              = state.Suspending
	TasksPurged             = state.TasksPurged
	TeamRemoved             = state.TeamRemoved
	TeamSet                 = state.TeamSet
	TenantRemoved           = state.TenantRemoved
	TenantSet               = state.TenantSet
	TerminalAttached        = state.TerminalAttached
	TokenRemoved            = state.TokenRemoved
	TokenSet                = state.TokenSet
	TokenSpent              = state.TokenSpent
	UtilisationClassified   = state.UtilisationClassified
	WakeRequested           = state.WakeRequested
	Warned                  = state.Warned
	WebhookFinished         = state.WebhookFinished
)

// These constants belong to the types above.
const (
	SparedBy            = control.SparedBy
	BackfillAny         = state.BackfillAny
	BackfillNone        = state.BackfillNone
	ByThrashGuard       = state.ByThrashGuard
	PhaseCreatingSlices = state.PhaseCreatingSlices
	PhaseEnded          = state.PhaseEnded
	PhaseFreed          = state.PhaseFreed
	PhaseFreeing        = state.PhaseFreeing
	PhaseParked         = state.PhaseParked
	PhaseReady          = state.PhaseReady
	PhaseResuming       = state.PhaseResuming
	PhaseRunning        = state.PhaseRunning
	PhaseStopping       = state.PhaseStopping
	PhaseSuspending     = state.PhaseSuspending
	PhaseVacating       = state.PhaseVacating
)
