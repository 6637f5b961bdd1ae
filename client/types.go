package client

import "github.com/gpupool/gpupool/internal/core/work"

// Code classifies an [Error].
type Code = work.Code

// The codes with which the server rejects a call. See also [CodeUnreachable].
const (
	CodeInvalid      Code = work.CodeInvalid     // the request is malformed or contradicts itself
	CodeImpossible   Code = work.CodeImpossible  // no host of the pool could ever run it
	CodeNotFound     Code = work.CodeNotFound    // the object does not exist, or is hidden from the caller
	CodeConflict     Code = work.CodeConflict    // the object's state does not allow the call
	CodeStaleEpoch   Code = work.CodeStale       // the lease has been granted again since that epoch
	CodeOverLimit    Code = work.CodeLimit       // it exceeds a quota limit of the tenant
	CodeQueueFull    Code = work.CodeQueueFull   // back-pressure; see Error.RetryAfter
	CodeRateLimited  Code = work.CodeRate        // too many calls; see Error.RetryAfter
	CodeUnavailable  Code = work.CodeUnavailable // the server cannot accept work at the moment
	CodeForbidden    Code = work.CodeForbidden   // the token lacks the permission
	CodeUnauthorized Code = work.CodeUnauthed    // the token is missing or unknown
)

// The values of [apitype.Task.State] and [apitype.Lease.State], also for [TaskQuery].
const (
	StateQueued    = string(work.Queued)
	StateStarting  = string(work.Starting)
	StateRunning   = string(work.StateRunning)
	StateYielding  = string(work.Yielding) // being preempted, resized or moved
	StateParked    = string(work.Parked)   // suspended while idle
	StateSucceeded = string(work.Succeeded)
	StateFailed    = string(work.Failed)
	StateCancelled = string(work.StateCancelled)
	StateExpired   = string(work.Expired) // queued for longer than its TTL
)
