package site

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// This file is the interface between the scheduler and Kubernetes pods that gpupool did not create. Such pods wait
// behind a scheduling gate. The Kubernetes backend adopts them: it submits one task for each pod or gang of pods, and
// removes the gates once the scheduler has placed that task.
//
// Each pod is a member of its task. A task's epoch grows with each placement, and a work.Owner identifies one member at
// one epoch. A quota-only request counts against the tenant's quota, but leaves the choice of node to kube-scheduler.

// Adopter is a site (a backend that runs tasks) whose workloads are created externally, such as pods behind a
// scheduling gate. It submits them as tasks, and lets them run once they are placed.
type Adopter interface {
	// Recover passes in the tasks that were restored from the journal. It is called before the site gets its first
	// command.
	Recover(tasks []Adopted)
	// Intake submits pending workloads as tasks until ctx is cancelled.
	Intake(ctx context.Context, q Queue)
}

// Authenticated is an Adopter that has to present credentials to its cluster.
type Authenticated interface {
	// CredentialsRefused reports whether the cluster's last answer was to refuse them.
	CredentialsRefused() bool
}

// Queue is the part of the scheduler that an Adopter uses.
type Queue interface {
	// Submit queues tasks in the given order, and returns one result for each. A spec's tenant is its namespace,
	// which the configuration may map to another tenant. Unknown tenants are created, and the pool defaults to the
	// first one.
	Submit(ctx context.Context, specs []work.Spec) []Submitted
	// Hold keeps a queued task from starting while some of its pods are missing. If on is false, it releases the task.
	Hold(ctx context.Context, id work.TaskID, on bool) error
	// Amend replaces the resource request of a queued task, which keeps its queue position.
	Amend(ctx context.Context, id work.TaskID, r work.Request) error
	// SetSubPriority changes work.Spec.SubPriority of a queued task.
	SetSubPriority(ctx context.Context, id work.TaskID, value int32) error
	// Cancel cancels a task whose pods will not be created again.
	Cancel(ctx context.Context, id work.TaskID) error
	// Adopted lists the unfinished tasks of external workloads.
	Adopted() []Adopted
	// PendingReasons explains, in one sentence for each task, why it is still queued.
	PendingReasons(ids []work.TaskID) map[work.TaskID]string
	// NeedsCapacity reports whether more GPUs would help a queued task. It is cheaper than a full explanation.
	NeedsCapacity(id work.TaskID) bool
	// QueuedWorkers returns what each queued model worker requires of a new host.
	QueuedWorkers() map[work.TaskID]work.Request
	// Headroom returns the tenant of a namespace, and the thousandths of GPUs that its quota limit still allows.
	Headroom(namespace string) (tenant string, milli int)
	// TeamHeadroom is Headroom for the team of a namespace's tenant, which is "" if there is none.
	TeamHeadroom(namespace string) (team string, milli int)
	// SetNodeSets defines named sets of hosts. Call it before submitting requests that refer to them.
	SetNodeSets(ctx context.Context, sets map[string][]string) error
	// SetPodRules replaces the rules that preemption respects, by work.Spec.AdoptedWorkload. Call it before submitting
	// their tasks, and do not modify the map afterwards.
	SetPodRules(ctx context.Context, rules map[string]work.PodRules) error
	// SetRejected replaces the list of workloads whose pods cannot be queued.
	SetRejected(all []Rejected)

	PodSync
}

// PodSync is the part of Queue that keeps the scheduler in sync with the pods after their task is placed.
type PodSync interface {
	// Rebind reports members that are not on the host where they were placed, and returns their new allocations.
	Rebind(ctx context.Context, bindings []Binding) map[work.Owner]Part
	// Protect replaces the set of tasks whose pods cannot be evicted now.
	Protect(ctx context.Context, tasks map[work.TaskID]bool)
	// NoteObstacles replaces what explanations say of pods that stay on their GPUs.
	NoteObstacles(ctx context.Context, obstacles work.PodObstacles)
	// KeptByBudgets lists the protected tasks that keep a queued task from its guaranteed quota.
	KeptByBudgets() []work.TaskID
	// Outranked lists the running tasks that a queued task may preempt now by its priority, the least urgent first.
	Outranked(id work.TaskID) []work.TaskID
	// WithinGuarantee reports whether a tenant's guaranteed quota has room for some more thousandths of GPUs.
	WithinGuarantee(tenant string, milli int) bool
	// TenantOf returns the current tenant of a namespace.
	TenantOf(namespace string) string
	// NoteStatus sets the status messages of running tasks.
	NoteStatus(ctx context.Context, statuses []Status)
	// StartOverdue reports that a task's members have not all started in time, so that it can be requeued.
	StartOverdue(ctx context.Context, x Overdue)
	// StopReason returns the reason for which a task is being stopped, if it is. final is true if a time limit or
	// an idle policy ends the task permanently.
	StopReason(id work.TaskID) (why work.Reason, final bool)
}

// Binding is the host on which a gang member actually runs.
type Binding struct {
	Owner    work.Owner
	Host     string        // empty while the member is unbound
	Request  *work.Request // replaces a quota-only request; nil means no change
	KeepGPUs *int          // if set, the member stays on its host and shrinks to this number of GPUs
}

// Overdue identifies a task whose members did not all start in time.
type Overdue struct {
	Task             work.TaskID
	Epoch            uint32
	Reason           string
	EvenIfQueueEmpty bool // requeue it even if no other task is queued
}

// Status describes a problem with a running task.
type Status struct {
	Task  work.TaskID
	Epoch uint32
	Text  string // empty once the problem is resolved
}

// Submitted is the result of one submission.
type Submitted struct {
	Task work.TaskID
	Err  error
}

// Rejected is a workload whose pods have no task, because they cannot be queued.
type Rejected struct {
	Namespace, Name string
	Pool            string // empty for the default pool
	Pods            int
	Reason          string
}

// Adopted is the task of an external workload.
type Adopted struct {
	Task           work.TaskID
	Name           string // the backend's name for the task's pods
	Members        int    // the number of pods
	Request        work.Request
	SubPriority    int32
	Queued         bool // queued or held
	Held           bool // it may not start until it is released
	HeldAfterLimit bool // held because a time limit or an idle policy ended the workload's previous task
	Inferred       bool // its pods were grouped heuristically: they start together, but each may outlive the others
	Tenant         string
	Idle           bool   // its GPUs are idle, or are being reclaimed as idle
	QuotaReduced   bool   // its tenant holds more than a guaranteed quota that was reduced, as after the loss of a node
	YieldsToModels bool   // it runs above its tenant's guaranteed quota, so a lost model worker's successor may preempt it
	Epoch          uint32 // the current attempt
	Parts          []Part // one for each member; empty while it is queued
}

// Part is the allocation of one member.
type Part struct {
	Host           string
	Slices         []driver.Slice // none if it only counts against the quota and is not placed on GPUs
	Request        work.Request
	Ungated        bool // its scheduling gate was removed
	SucceededEarly bool // it has succeeded while the rest of its gang is still running
}

// Record is what the journal knows of an attempt that a site finds running.
type Record int

// The kinds of Record.
const (
	Recorded   Record = iota
	Unrecorded        // the journal has issued its task's ID, but lacks this attempt, as after a restore
	Unissued          // the journal would give its task's ID to another task
)
