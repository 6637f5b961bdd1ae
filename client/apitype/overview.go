package apitype

import "time"

// TaskOverview lists running, queued and ended tasks together. The tasks of an array share one row in each list.
type TaskOverview struct {
	Running TaskRows `json:"running" doc:"Tasks that are starting, running, yielding or parked: the caller's first, then the newest"`
	Queued  TaskRows `json:"queued" doc:"By queue position; tasks that have none come last"`
	Ended   TaskRows `json:"ended" doc:"The latest to end comes first"`
}

// TaskRows is the head of one list of a [TaskOverview].
type TaskRows struct {
	Rows  []TaskRow `json:"rows" nullable:"false"`
	Tasks int       `json:"tasks" doc:"Number of matching tasks, including those beyond the limit"`
	More  int       `json:"more" doc:"Number of rows that are left out"`
}

// TaskRow is one task, or the first of several tasks of one array.
type TaskRow struct {
	Task     Task      `json:"task"`
	Count    int       `json:"count" doc:"Number of tasks that the row stands for"`
	Progress *Progress `json:"progress,omitempty" doc:"Of its whole array; absent for another tenant's"`

	Held   int `json:"held,omitempty" doc:"Those of its tasks that are on hold"`
	Parked int `json:"parked,omitempty" doc:"Those of its tasks that are parked"`
}

// NextGPU says when a task for one whole GPU would start, if the caller submitted it to a pool now.
type NextGPU struct {
	Pool       string     `json:"pool"`
	Available  int        `json:"available" doc:"GPUs that are free, booked by the caller's tenant and empty, or used by models only until a task wants them"`
	Blocked    *Reason    `json:"blocked,omitempty" doc:"The quota limit that the task would exceed"`
	Guaranteed bool       `json:"guaranteed,omitempty" doc:"The task would be within its tenant's guaranteed quota, and may preempt borrowers"`
	Ahead      int        `json:"ahead" doc:"Queued tasks that would rank before it"`
	Start      *time.Time `json:"start,omitempty" doc:"Estimated start if no GPU is available, without backfill or preemption; absent if unknown"`

	StartBy        *time.Time `json:"start_by,omitempty" doc:"Latest start in the present order, from time limits. If present, start is no estimate: show this instead"`
	MayStartSooner bool       `json:"may_start_sooner,omitempty" doc:"A task of unknown length could end before start"`
	NoneInService  bool       `json:"none_in_service,omitempty" doc:"None is available, and every GPU of the pool is cordoned, drained, broken or unreachable"`

	EndsBy *time.Time `json:"ends_by,omitempty" doc:"None is available, but a task whose time limit ends by then would start now"`
	Kinds  []string   `json:"kinds,omitempty" doc:"The only kinds of GPU that are counted, because a task that names none gets the pool's default kind"`
}

// UseHistory is a task's measured GPU use over time. It is kept in memory, and gets coarser as the task runs on.
type UseHistory struct {
	StepS  float64    `json:"step_s" doc:"Seconds that each point covers"`
	Points []UsePoint `json:"points" nullable:"false" doc:"Oldest first; periods without samples are left out"`
}

// UsePoint is one period of a [UseHistory].
type UsePoint struct {
	At        time.Time `json:"at"`
	Compute   float64   `json:"compute" doc:"Mean compute utilisation of the task's slices, 0 to 1; negative if unknown"`
	MemoryMiB int64     `json:"memory_mib" doc:"Peak memory on all its GPUs together; negative if unknown"`
}
