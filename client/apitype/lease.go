package apitype

import "time"

// Renewal is the request to renew one lease.
//
// A lease grants GPUs to a client until it expires. Its epoch is a fencing token: it changes if the lease is
// granted again, so that a stale holder cannot renew it.
type Renewal struct {
	Epoch uint32 `json:"epoch" minimum:"1" doc:"Epoch at which the lease was granted"`
}

// Renewals is the request to renew several leases at once.
type Renewals struct {
	Leases []Held `json:"leases" nullable:"false" minItems:"1" maxItems:"1000" doc:"Leases to renew, without duplicates"`
}

// Held is one item of a [Renewals] request. It identifies a lease that the client holds, and can report its
// utilisation. A running task may also send its own ID, to learn whether it is being preempted.
type Held struct {
	ID    uint64 `json:"id" minimum:"1"`
	Epoch uint32 `json:"epoch" minimum:"1" doc:"Epoch at which the lease was granted; a task finds it in GPUPOOL_EPOCH"`

	Load *float64 `json:"load,omitempty" minimum:"0" maximum:"1" doc:"Utilisation, 0 to 1. If reported at least once a minute it overrides the measured value; 0 means idle" example:"0.4"`
}

// Renewed is the response to [Renewals]. It has one [Term] for each [Held] of the request, in the same order, including
// the leases that could not be renewed.
type Renewed struct {
	Leases []Term `json:"leases" nullable:"false"`
}

// Term is the result of renewing one lease.
//
// There are three outcomes:
//   - If Reason is nil, the lease was renewed.
//   - If Recalled is set, the lease is being preempted, and the server asks the client to release it before Expires.
//   - Otherwise the lease is lost, and the client must stop using its GPUs.
type Term struct {
	ID       uint64     `json:"id"`
	Expires  *time.Time `json:"expires,omitempty" doc:"New expiry; absent if the lease is lost (see reason), and for a task that is not being preempted"`
	Recalled bool       `json:"recalled,omitempty" doc:"The lease is being preempted (see reason): release it before it expires. A task should checkpoint and exit"`
	Reason   *Reason    `json:"reason,omitempty" doc:"Why it was not renewed; absent if it was"`
}
