package apitype

import "time"

// RolloutSpec is the request to start a rollout, which changes the mode of pools or tenants one at a
// time. In dynamic mode a pool suspends idle tasks and lends their GPUs. Shadow mode is a dry run of that.
//
// Each pool or tenant is first measured in its old mode (the baseline), and then in the new one (the trial). If queue
// times or failures rise by more than the limits below, the change is rolled back.
type RolloutSpec struct {
	Pools           []string `json:"pools" minItems:"1" maxItems:"100" doc:"Pools to change, in this order; exactly one if tenants are named"`
	Tenants         []string `json:"tenants,omitempty" maxItems:"1000" doc:"Tenants of the one pool to change, in this order"`
	Mode            string   `json:"mode,omitempty" enum:"dynamic,shadow" doc:"The new mode; default dynamic"`
	Step            string   `json:"step,omitempty" maxLength:"32" example:"1h" doc:"Length of each baseline and each trial; default 1h"`
	MaxWaitRatio    float64  `json:"max_wait_ratio,omitempty" minimum:"0" doc:"A trial passes with a mean wait up to this multiple of the baseline's, plus 10 s; default 1.2"`
	MaxMoreFailures float64  `json:"max_more_failures,omitempty" minimum:"0" maximum:"1" doc:"A trial passes with a failure rate up to this much above the baseline's; default 0.05"`
}

// Rollout is the progress of a rollout.
type Rollout struct {
	By              string        `json:"by"`
	Begun           time.Time     `json:"begun"`
	Mode            string        `json:"mode"`
	State           string        `json:"state" enum:"baseline,trial,passed,rolled_back,stopped"`
	Why             string        `json:"why,omitempty"`
	Until           *time.Time    `json:"until,omitempty" doc:"End of the current baseline or trial"`
	Ended           *time.Time    `json:"ended,omitempty"`
	Step            string        `json:"step"`
	MaxWaitRatio    float64       `json:"max_wait_ratio"`
	MaxMoreFailures float64       `json:"max_more_failures"`
	Steps           []RolloutStep `json:"steps"`
	Summary         []string      `json:"words" doc:"One line for the rollout, then one for each step"`
}

// RolloutStep is a pool, or a tenant of a pool, in a rollout. Its State is "kept" if the rollout was stopped at this
// step without a rollback.
type RolloutStep struct {
	Pool     string   `json:"pool"`
	Tenant   string   `json:"tenant,omitempty"`
	State    string   `json:"state" enum:"waiting,on trial,passed,kept,rolled back"`
	Baseline Measured `json:"baseline"`
	Trial    Measured `json:"trial"`
}

// Measured holds the queue times and failures of a baseline or a trial.
type Measured struct {
	Waits     int     `json:"waits" doc:"Tasks that were placed, or still queued at the end"`
	WaitMeanS float64 `json:"wait_mean_s" doc:"Mean seconds that the tasks counted in waits were queued within the period"`
	Ended     int     `json:"ended" doc:"Number of tasks that ended, excluding cancelled tasks"`
	Failed    int     `json:"failed" doc:"Number of tasks that failed or expired"`
}
