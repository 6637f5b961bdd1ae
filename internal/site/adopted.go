package site

import (
	"context"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
)

// Adopter is a site where others make programs, which wait there until the pool has a place for them.
type Adopter interface {
	// Recover says which tasks there were before this server began, before anything is wanted of their programs.
	Recover(all []Adopted)
	// Intake makes tasks of what waits, until ctx ends.
	Intake(ctx context.Context, q Queue)
}

// Queue is the pool's line, as an Adopter sees it.
type Queue interface {
	// Submit puts work in line, in this order, and answers for each. Each names its namespace as its tenant, which
	// the configuration may assign to another. A tenant that is not known is made, and a pool that is not named is the first.
	Submit(ctx context.Context, all []work.Spec) []Submitted
	// Hold keeps a task back that waits, as it lacks programs, or lets it go on.
	Hold(ctx context.Context, id work.TaskID, on bool) error
	// Amend gives a task that waits another request. It keeps its place.
	Amend(ctx context.Context, id work.TaskID, r work.Request) error
	// Cancel ends a task whose programs nobody makes any more.
	Cancel(ctx context.Context, id work.TaskID) error
	// Adopted lists the tasks of others' programs that have not ended.
	Adopted() []Adopted
	// Why says of tasks that wait for what: each in a sentence.
	Why(ids []work.TaskID) map[work.TaskID]string
	// Lacks reports whether more GPUs would help a task that waits. It costs less than Why.
	Lacks(id work.TaskID) bool
	// Headroom returns the tenant of a namespace, and the thousandths of GPUs that its quota limit still allows.
	Headroom(namespace string) (tenant string, milli int)
	// SetNodeSets defines the hosts of the node sets that requests name, before those are submitted.
	SetNodeSets(ctx context.Context, sets map[string][]string) error

	Follower
}

// Follower keeps the engine true to what happens to programs after their start.
type Follower interface {
	// Rebind reports where programs are that are not where they were placed. It returns what those
	// members hold afterwards.
	Rebind(ctx context.Context, all []Binding) map[work.Owner]Part
	// Protect replaces the set of tasks whose pods cannot be evicted now.
	Protect(ctx context.Context, tasks map[work.TaskID]bool)
	// TenantOf is the tenant that a namespace has now.
	TenantOf(namespace string) string
	// NoteStatus sets what is shown for running tasks.
	NoteStatus(ctx context.Context, all []Status)
	// StartOverdue requeues a task whose programs have not all started in time.
	StartOverdue(ctx context.Context, x Overdue)
	// WhyStopping is the reason for which a task is told to stop, if it is.
	// final says that a time limit or an idle policy ends it for good.
	WhyStopping(id work.TaskID) (why work.Reason, final bool)
}

// Binding is where a member's program is.
type Binding struct {
	Owner   work.Owner
	Host    string        // "" = nowhere yet
	Request *work.Request // in place of one for quota only; nil = as it is
	Keep    *int          // if set, the member stays where it is and keeps only so many GPUs
}

// Overdue is a task that has not started in full.
type Overdue struct {
	Task   work.TaskID
	Epoch  uint32
	Why    string
	Always bool // requeue it even if no other task is queued
}

// Status is a problem of a running task.
type Status struct {
	Task  work.TaskID
	Epoch uint32
	Text  string // "" = it is over
}

// Submitted is a new task, or why there is none.
type Submitted struct {
	Task work.TaskID
	Err  error
}

// Adopted is a task whose programs others made.
type Adopted struct {
	Task    work.TaskID
	Name    string // as work.Spec.Adopted
	Members int
	Request work.Request
	Waits   bool // in line, or held
	Held    bool
	Stopped bool // it is on hold because its predecessor was stopped for good
	Loose   bool // as work.Spec.Loose
	Tenant  string
	Idles   bool   // its GPUs are not used, or are taken back for that
	Epoch   uint32 // at which its members run
	Parts   []Part // what they have; none while it waits
}

// Part is what the pool gave to a member.
type Part struct {
	Host    string
	Slices  []driver.Slice // none while it holds quota only
	Request work.Request
	Runs    bool // it was let go
	Done    bool // its program has succeeded, and the rest of its gang runs on
}
