package apitype

import "time"

// Report compares the GPU hours that were allocated with those that static allocation would have
// needed for the same tasks. docs/savings.md defines every figure.
type Report struct {
	From  string      `json:"from" doc:"First day (UTC), inclusive" example:"2026-11-01"`
	To    string      `json:"to" doc:"Last day, inclusive" example:"2026-11-30"`
	Since time.Time   `json:"since" doc:"Start of the period: the start of the first day, or of accounting if that is later"`
	Until time.Time   `json:"until" doc:"End of the period: the end of the last day, or the last recorded time if that is earlier"`
	By    string      `json:"by" enum:"pool,tenant,day,kind,team"`
	Rows  []ReportRow `json:"rows" nullable:"false"`
	Total ReportRow   `json:"total" doc:"Total of everything that the caller may see"`

	KeptGPUs        int `json:"kept_gpus,omitempty" doc:"Empty GPUs that are now kept for models, a booking or a queued task"`
	ReclaimableGPUs int `json:"reclaimable_gpus,omitempty" doc:"GPUs that models now use above their floor, until any task wants them"`

	Models *ModelReport `json:"models,omitempty" doc:"GPU hours and SLO attainment of model serving, once models have run; only for callers who see all tenants. The rows include the model workers as ordinary tasks"`

	Incomplete string `json:"incomplete,omitempty" doc:"What the server lacks of the period that was asked for; absent if the answer is complete"`
}

// ReportRow holds the figures of one pool, tenant or day, or of a tenant on one kind of GPU.
//
// The Held fields are what was actually allocated. The Static fields are the baseline, in which every task has
// whole GPUs. A parked task is suspended and its GPUs are lent, until it is woken.
type ReportRow struct {
	Pool   string  `json:"pool,omitempty"`
	Team   string  `json:"team,omitempty" doc:"The tenant's team at the time. A row with a team and no tenant is the total of its members"`
	Tenant string  `json:"tenant,omitempty"`
	Kind   string  `json:"kind,omitempty" doc:"GPU model; unknown for the hours from before 0.14.0"`
	Day    string  `json:"day,omitempty" example:"2026-11-01"`
	Hours  float64 `json:"hours" doc:"Wall-clock hours that the row covers"`

	StaticHours   float64 `json:"static_gpu_hours" doc:"GPU hours under static allocation: whole GPUs for a task's entire run, even while parked"`
	StaticIdle    float64 `json:"static_idle_gpu_hours" doc:"Static GPU hours in which the task was idle or parked"`
	StaticUnknown float64 `json:"static_unknown_gpu_hours" doc:"Static GPU hours without utilisation samples"`
	HeldHours     float64 `json:"held_gpu_hours" doc:"Allocated GPU hours; slices count by their share of compute"`
	HeldIdle      float64 `json:"held_idle_gpu_hours" doc:"Allocated GPU hours in which the task was idle or being parked"`
	HeldUnknown   float64 `json:"held_unknown_gpu_hours" doc:"Allocated GPU hours without utilisation samples"`

	HeldIdleShare *float64 `json:"held_idle_share,omitempty" doc:"Idle part of the allocated hours that were measured, from 0 to 1; absent if none were"`

	StaticPeak int      `json:"static_gpus_peak" doc:"Peak GPUs under static allocation; for several pools or tenants, the sum of their peaks"`
	StaticMean float64  `json:"static_gpus_mean" doc:"Mean GPUs under static allocation"`
	InUsePeak  *int     `json:"in_use_gpus_peak,omitempty" doc:"Peak GPUs with any allocation; for pools only, because tenants may share a GPU"`
	InUseMean  *float64 `json:"in_use_gpus_mean,omitempty" doc:"Mean GPUs with any allocation"`

	Placed     int     `json:"placed" doc:"Placements, including those after a requeue"`
	WaitedS    float64 `json:"waited_s" doc:"Total queue wait of those placements, in seconds"`
	MeanWaitS  float64 `json:"mean_wait_s" doc:"Their mean queue wait; 0 if there were none"`
	Woken      int     `json:"woken" doc:"Parked tasks that got GPUs again"`
	WokenS     float64 `json:"woken_s" doc:"Total wait of woken tasks for GPUs, in seconds"`
	Succeeded  int     `json:"succeeded"`
	Failed     int     `json:"failed"`
	Cancelled  int     `json:"cancelled"`
	Expired    int     `json:"expired"`
	Moves      int     `json:"moves" doc:"Parks, resizes and restarts of running tasks"`
	MoveFailed int     `json:"moves_failed"`
	Preempted  int     `json:"preempted"`
}

// IdleShare returns the idle part of the hours that were measured, or nil if none were.
func IdleShare(idle, all, unknown float64) *float64 {
	if all <= unknown {
		return nil
	}
	return new(idle / (all - unknown))
}
