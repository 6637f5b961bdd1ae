package state

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/placement"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Phase is the state of a Part, the allocation of one gang member.
type Phase string

// The phases of a part, in order. A closing lease skips ahead to stopping or freeing. The driver manages GPU slices,
// and the runner manages processes.
const (
	PhaseCreatingSlices Phase = "carving"
	PhaseReady          Phase = "ready"    // the slices exist; other members are not ready yet, or an external client uses them
	PhaseStarting       Phase = "starting" // the runner was asked to start the member
	PhaseRunning        Phase = "running"
	PhaseStopping       Phase = "stopping" // the runner was asked to end the member
	PhaseEnded          Phase = "ended"    // the member has exited; the slices still exist
	PhaseFreeing        Phase = "freeing"  // the driver frees the slices
	PhaseFreed          Phase = "freed"

	// Parking suspends a running member and frees its GPUs for other tasks. Waking it later creates slices again, and
	// resumes the same process.
	PhaseSuspending Phase = "suspending" // the runner was asked to suspend the member
	PhaseVacating   Phase = "vacating"   // it is suspended, the driver frees its slices
	PhaseParked     Phase = "parked"     // it is suspended and holds no slices
	PhaseResuming   Phase = "resuming"   // the runner was asked to resume it
)

// Live reports whether a process of the part may exist.
func (p Phase) Live() bool {
	return p == PhaseStarting || p == PhaseRunning || p == PhaseStopping || p.MayBeSuspended() || p == PhaseResuming
}

// MayBeSuspended reports whether the process of the part is suspended, or may be.
func (p Phase) MayBeSuspended() bool {
	return p == PhaseSuspending || p == PhaseVacating || p == PhaseParked
}

// Part is what one member of a gang holds, and its phase.
type Part struct {
	work.Part
	Phase          Phase      `json:"phase"`
	Devices        []string   `json:"devices,omitempty"`
	Exit           *work.Exit `json:"exit,omitempty"`
	FailedCommands int        `json:"tries,omitempty"` // consecutive failed commands
	RetryAt        work.Time  `json:"retry,omitempty"` // when the command is repeated, if FailedCommands > 0
	LastError      string     `json:"why,omitempty"`   // of the last failed command

	ResizeTo     []work.Slice `json:"to,omitempty"`        // the slices after a resize in progress
	ResizeFrom   []work.Slice `json:"back,omitempty"`      // the slices before that resize
	ParkedSlices []work.Slice `json:"was,omitempty"`       // the slices before it was parked
	ParkedMemMiB int64        `json:"extra_mib,omitempty"` // host memory that holds its GPU memory while parked

	Sharing    string `json:"sharing,omitempty"` // how its shares are isolated; see gpu.HostInfo.Sharing
	TimeSliced bool   `json:"turns,omitempty"`   // its shares are time-sliced between tenants that trust each other
}

// Lease is a task's allocation at one epoch. Every placement starts a new epoch. The JSON keys of Lease and Part are
// persisted; do not rename them.
//
// A lease is closing from the decision to end it until its resources are freed. An external client is a program that
// holds a lease without a command, as with salloc, and must renew it.
type Lease struct {
	Task           work.TaskID `json:"task"`
	Epoch          uint32      `json:"epoch"`
	Since          work.Time   `json:"since"`
	LastProgressAt work.Time   `json:"progress,omitempty"` // when its start last reported progress
	Expires        work.Time   `json:"expires,omitempty"`  // external clients only
	Parts          []*Part     `json:"parts"`
	Closing        bool        `json:"closing,omitempty"`
	Detached       bool        `json:"settled,omitempty"` // it is no longer its task's current lease
	NextState      work.State  `json:"then,omitempty"`    // the task's state after closing
	Reason         work.Reason `json:"reason"`            // why it is closing
	Exit           *work.Exit  `json:"exit,omitempty"`    // of the member that decides how the task ended
	// ReleaseRequested is set when an external client must return the lease, which then cannot be renewed.
	ReleaseRequested bool `json:"recalled,omitempty"`

	Preemptor        work.TaskID `json:"for,omitempty"`        // the task for which it was last suspended or asked to release its GPUs
	ResumedFromEpoch uint32      `json:"runs,omitempty"`       // for a woken task, the epoch at which its processes started; otherwise 0
	KeepsLentGPUs    bool        `json:"guaranteed,omitempty"` // it has a parked task's GPUs by right, so that task cannot take them back
	Claim            ParkedClaim `json:"claim,omitzero"`       // only while it is parked
	OwningTask       *Task       `json:"-"`
	Older            *Lease      `json:"-"` // the task's previous lease, while that still holds resources

	// No fact records these, so lease.Lifecycle owns them, and a restart of the server forgets them.
	RenewedAt   work.Time  `json:"-"` // the last renewal by its external client
	SignalledAt work.Time  `json:"-"` // when its program was told to stop
	Notice      stopNotice `json:"-"`
}

// stopNotice tracks whether a lease's processes knew that they had to stop, which decides whether exit code 0 means
// that the work is done. It is not journaled, so after a server restart the task is requeued: repeating finished work
// is safer than dropping unfinished work.
type stopNotice struct {
	// ClosedWithoutSignalAt is when this engine closed the lease. It is reset to 0 as soon as a member exits that may
	// have received the stop signal.
	ClosedWithoutSignalAt work.Time
	// StopRequestedInRenewal is set while the last renewal told the program that it must stop. It may then
	// exit with 0 without having received a signal.
	StopRequestedInRenewal bool
}

func (l *Lease) String() string { return fmt.Sprintf("lease %d.%d", l.Task, l.Epoch) }

// Compare orders leases by task and epoch.
func (l *Lease) Compare(m *Lease) int {
	return cmp.Or(cmp.Compare(l.Task, m.Task), cmp.Compare(l.Epoch, m.Epoch))
}

// MatchesEpoch reports whether epoch is the lease's own or the one at which its processes were started.
func (l *Lease) MatchesEpoch(epoch uint32) bool { return epoch == l.Epoch || epoch == l.ProcessEpoch() }

// ProcessEpoch is the epoch by which runners know the lease's members.
func (l *Lease) ProcessEpoch() uint32 { return cmp.Or(l.ResumedFromEpoch, l.Epoch) }

// ProcessOwner identifies a member's process, whose epoch is older than the lease's after a wake.
func (l *Lease) ProcessOwner(member int) work.Owner {
	return work.Owner{Task: l.Task, Epoch: l.ProcessEpoch(), Member: member}
}

// Owner identifies a member's slices.
func (l *Lease) Owner(member int) work.Owner {
	return work.Owner{Task: l.Task, Epoch: l.Epoch, Member: member}
}

// Tenant is the tenant of the lease's task.
func (l *Lease) Tenant() string { return l.OwningTask.Tenant() }

// HasPart reports whether any part matches.
func (l *Lease) HasPart(match func(*Part) bool) bool { return slices.ContainsFunc(l.Parts, match) }

// Holder describes a member to the placement index.
func (l *Lease) Holder(member int) placement.Holder {
	return placement.Holder{Owner: l.Owner(member), Tenant: l.Tenant(), Priority: l.OwningTask.Spec.Priority, Party: l.OwningTask.Party()}
}

// Milli is how much the lease holds, in thousandths of GPUs.
func (l *Lease) Milli() (n int) {
	for _, p := range l.Parts {
		if p.Phase != PhaseFreed {
			n += p.Milli()
		}
	}
	return n
}

// HeldParts lists what each member still holds.
func (l *Lease) HeldParts() (out []work.Part) {
	for _, p := range l.Parts {
		if p.Phase == PhaseFreed {
			out = append(out, work.Part{Host: p.Host})
			continue
		}
		out = append(out, p.Part)
	}
	return out
}

// MayHaveProcess reports whether a part's process may exist, which includes a woken task that awaits slices.
func (l *Lease) MayHaveProcess(p *Part) bool {
	return p.Phase.Live() || l.ResumedFromEpoch != 0 && p.Phase == PhaseCreatingSlices
}

// MayBeSuspended reports whether a process that is recorded as running may in fact be suspended: parking it failed, but
// a retry may have succeeded and its reply been lost. Only such processes are resumed as a precaution, since any other
// may have been stopped deliberately by its user.
func (l *Lease) MayBeSuspended(p *Part) bool {
	return p.Phase == PhaseRunning && l.OwningTask.FailedMoves > 0 && len(p.Slices) > 0 && p.Slices[0].Mode == gpu.ModeWhole
}

// ActivePhase is the phase of a part that is in use. An external client has no process to start.
func (l *Lease) ActivePhase() Phase {
	if l.OwningTask.Spec.IsExternalLease() {
		return PhaseReady
	}
	return PhaseRunning
}

// AllIn reports whether every part is in the phase.
func (l *Lease) AllIn(phase Phase) bool {
	return !l.HasPart(func(p *Part) bool { return p.Phase != phase })
}

// Phase is the phase of the first member. It stands for the whole lease in parking and waking, because a gang is
// never parked.
func (l *Lease) Phase() Phase { return l.Parts[0].Phase }

// Waking reports whether a woken task has GPUs again but does not run yet.
func (l *Lease) Waking() bool {
	return l.ResumedFromEpoch != 0 &&
		l.OwningTask.IsParked() &&
		(l.Phase() == PhaseCreatingSlices || l.Phase() == PhaseResuming)
}

// External reports whether an external client is using the lease now, whereas Spec.IsExternalLease is also true before
// the GPUs are granted. The client can be asked to release the lease, but cannot be sent a signal.
func (l *Lease) External() bool {
	return l.OwningTask.Spec.IsExternalLease() && l.OwningTask.IsRunning()
}

// ExpiresAt is when an external client's lease expires unless it is renewed.
func (l *Lease) ExpiresAt() work.Time {
	if l.ReleaseRequested || l.RenewedAt == 0 {
		return l.Expires
	}
	return max(l.Expires, l.RenewedAt.Add(l.OwningTask.Spec.LeaseTTL))
}

// Finished reports whether the task of a closing lease has done its work and need not be requeued. That is so if the
// task declared itself finished, or if all its members exited with code 0 before they learned that they had to stop,
// whether from a signal or from a renewal. A later exit code 0 may only mean that a checkpoint was written.
func (l *Lease) Finished() (work.Reason, bool) {
	unfinished := func(p *Part) bool { return p.Exit == nil || !p.Exit.OK() || p.Exit.KilledExternally }
	switch {
	case l.NextState != work.Queued || l.Reason.Code == work.Retried: // It is not to be requeued, or it has failed.
		return work.Reason{}, false
	case l.OwningTask.DeclaredFinished:
		return work.Finished.Reasonf("it was told to stop, and had declared itself finished"), true
	// No member learned of the stop from a signal or from a renewal, and all of them exited with code 0.
	case l.Notice.ClosedWithoutSignalAt != 0 && !l.Notice.StopRequestedInRenewal && !l.HasPart(unfinished):
		return work.ExitZero.Reasonf("exited with code 0 before it was told to stop"), true
	}
	return work.Reason{}, false
}

// HeldBeforeParking reports whether the part had a slice of GPU g when it was parked.
func (p *Part) HeldBeforeParking(g int) bool {
	return slices.ContainsFunc(p.ParkedSlices, func(s work.Slice) bool { return s.GPU == g })
}

// Enforcement is the weakest isolation among the part's slices.
func (p *Part) Enforcement() (out work.Enforcement) {
	for _, s := range p.Slices {
		out = work.Weaker(out, enforcementOf(s.Mode, p.Sharing))
	}
	return out
}

// Enforcement is the weakest isolation among the lease's parts.
func (l *Lease) Enforcement() (out work.Enforcement) {
	for _, p := range l.Parts {
		out = work.Weaker(out, p.Enforcement())
	}
	return out
}

// enforcementOf returns the isolation of a slice. With gpu.SharingReplicas, Kubernetes' device plugin offers each
// device several times, so even a whole GPU or a MIG instance is shared.
func enforcementOf(m gpu.Mode, sharing string) work.Enforcement {
	switch {
	case m == gpu.ModeMIG && sharing != gpu.SharingReplicas:
		return work.EnforcedHard
	case m == gpu.ModeWhole && sharing != gpu.SharingReplicas:
		return work.EnforcedExclusive
	case sharing == gpu.SharingMPS:
		return work.EnforcedMemory
	}
	return work.EnforcedSoft
}

// RenewalFailure is a lease that could not be renewed, and why.
type RenewalFailure struct {
	Task work.TaskID
	Err  error
}
