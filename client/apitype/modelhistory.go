package apitype

import "time"

// ModelRequest is an entry of the request log. It holds no text of the prompt or the answer: Prompt and Answer are
// their lengths in tokens.
type ModelRequest struct {
	ID      string    `json:"id,omitempty" doc:"The X-Request-Id of its response; absent if a release before 0.14.0 logged it"`
	At      time.Time `json:"at" doc:"When it arrived"`
	Model   string    `json:"model"`
	Tenant  string    `json:"tenant"`
	Key     string    `json:"key" doc:"ID of the API token, or of the user if authenticated without one"`
	KeyName string    `json:"key_name,omitempty"`
	Status  string    `json:"status" doc:"ok, left (the client disconnected), or the code of its error"`
	Cause   string    `json:"cause,omitempty" doc:"Why it was refused or failed. It quotes neither the request nor its engine"`
	Verdict string    `json:"verdict,omitempty" enum:"good,bad" doc:"Whether the request met the model's SLOs; set only for streamed requests and server-side failures"`
	Prompt  int       `json:"prompt_tokens"`
	Answer  int       `json:"completion_tokens"`

	QueueS  float64 `json:"queue_s" doc:"Seconds that it waited for a GPU, for memory or for its turn"`
	StartS  float64 `json:"start_s" doc:"Seconds that it waited for its engine's cold start"`
	WakeS   float64 `json:"wake_s" doc:"Seconds that it waited for its engine to wake"`
	TTFTS   float64 `json:"ttft_s" doc:"Time to first token in seconds, including queue_s, start_s and wake_s; 0 unless the response was streamed"`
	PausedS float64 `json:"paused_s" doc:"Seconds that its engine was swapped out during the answer"`
	TotalS  float64 `json:"total_s"`

	Cached int `json:"cached_tokens,omitempty" doc:"The part of prompt_tokens that the engine reported as read from its prefix cache"`

	Mistake bool `json:"mistake,omitempty" doc:"Its model rejected it through the client's fault, such as a prompt that is too long. Usage does not count it as failed"`

	Selector string     `json:"selector,omitempty" doc:"The selector that the request named; model is then the one that it ended with"`
	Skipped  ModelSkips `json:"skipped,omitempty" doc:"The selector's targets that were passed over or failed it"`
	Split    bool       `json:"split,omitempty" doc:"Its model got it by a share of the selector's split"`

	WentOut string `json:"went_out,omitempty" enum:"requested,cold,full,failing" doc:"Why a remote model got it: as requested, or because a selector's better target was cold, full or failing"`

	TenantCreated time.Time `json:"tenant_created,omitzero" doc:"When its tenant was created, which tells that from a removed one of the same name"`

	Removed bool `json:"removed,omitempty" doc:"Its model has been removed since, although another may have its name; not in the log"`

	WhyTarget string `json:"why_target,omitempty" doc:"Why its selector did not simply use the first target, in words; not in the log"`
}

// ModelSpan is a time that an engine spent in one state.
type ModelSpan struct {
	Model   string    `json:"model" doc:"Empty if the caller may not use the model"`
	State   string    `json:"state" enum:"starting,waking,awake,asleep"`
	Devices []string  `json:"devices" doc:"IDs of its GPUs"`
	From    time.Time `json:"from"`
	To      time.Time `json:"to,omitzero" required:"false" doc:"When the engine left this state; absent if it is still in it"`

	Why      string `json:"why,omitempty" doc:"Why the engine entered this state; for callers who see all tenants"`
	WhyEnded string `json:"why_ended,omitempty" doc:"Why it then slept or stopped"`
	Removed  bool   `json:"removed,omitempty" doc:"Its model has been removed, although another may have its name"`
}

// ModelActivity is the recent past of the models. It is kept in memory.
type ModelActivity struct {
	Now      time.Time      `json:"now"`
	Spans    []ModelSpan    `json:"spans,omitempty"`
	Requests []ModelRequest `json:"requests,omitempty" doc:"Recent requests, up to 50 per model and selector and 50 refusals, newest first; a tenant sees only its own"`

	Matching   int    `json:"matching" doc:"Requests that match the filters, also those that are not listed"`
	Unsearched string `json:"unsearched" doc:"Which requests the filters were not applied to"`

	GPUs []ModelGPUCount `json:"gpus,omitempty" doc:"Changes of the GPUs needed and held, for up to 24 hours, oldest first"`

	Total      RequestSummary            `json:"total" doc:"Of all requests that ended in the period, also those that are not listed"`
	ByModel    map[string]RequestSummary `json:"by_model,omitempty" doc:"The same for each model and selector"`
	Incomplete string                    `json:"incomplete,omitempty" doc:"What these summaries lack of the period; absent if they cover it"`

	Latest map[string]RequestSummary `json:"latest,omitempty" doc:"Of each model's and selector's listed requests, whatever their age"`
}

// RequestSummary sums up requests.
type RequestSummary struct {
	Requests int     `json:"requests"`
	Failed   int     `json:"failed" doc:"Without those that the client stopped, or that failed by its fault"`
	Judged   int     `json:"judged" doc:"Requests evaluated against the SLOs"`
	Good     int     `json:"good"`
	TTFTP50S float64 `json:"ttft_p50_s,omitempty" doc:"Median time to first token in seconds; absent if none was streamed"`
	TTFTP95S float64 `json:"ttft_p95_s,omitempty"`
}

// ModelGPUCount is what the models of all pools needed and held, from one time until the next count.
type ModelGPUCount struct {
	At     time.Time `json:"at"`
	Needed float64   `json:"needed_gpus"`
	Held   float64   `json:"held_gpus"`
}

// ModelSavings compares the GPU hours of the model endpoint with the alternatives. docs/savings.md defines them.
//
// HeldHours is what was actually allocated to the workers, the tasks that run inference engines. DedicatedHours
// and StaticHours are estimates for deployments without model swapping. A model is "in use" from its first
// response until 24 hours after its last. Judged counts the requests that were evaluated against the SLOs, and Good
// those that met them.
type ModelSavings struct {
	Day            string  `json:"day,omitempty" example:"2026-11-01"`
	Hours          float64 `json:"hours" doc:"Wall-clock hours in which models were in use or held GPUs"`
	HeldHours      float64 `json:"held_gpu_hours" doc:"GPU hours allocated to the workers, the tasks that run inference engines"`
	DedicatedHours float64 `json:"dedicated_gpu_hours" doc:"Estimated GPU hours if each model in use had dedicated GPUs"`
	StaticHours    float64 `json:"static_gpu_hours" doc:"Estimated GPU hours if all models in use stayed awake, bin-packed onto GPUs by memory"`
	Judged         int64   `json:"judged" doc:"Number of requests evaluated against the SLOs (streamed requests and server-side failures)"`
	Good           int64   `json:"good" doc:"Number of evaluated requests that met the SLOs"`

	KeptHours   float64 `json:"kept_gpu_hours,omitempty" doc:"GPU hours that the models' floor kept from other tasks without using them; they are not saved"`
	NeededHours float64 `json:"needed_gpu_hours,omitempty" doc:"Estimated GPU hours that the SLOs needed"`

	WentOut map[string]RemoteUsage `json:"went_out,omitempty" doc:"What remote models answered, by the went_out of the request log"`
}

// ModelReport is the models' part of a Report.
type ModelReport struct {
	ModelSavings
	GoodShare *float64       `json:"good_share,omitempty" doc:"SLO attainment (good divided by judged), from 0 to 1; absent if no request was evaluated"`
	Days      []ModelSavings `json:"days" nullable:"false"`

	WhyOut []RemoteReason `json:"why_out,omitempty" doc:"The same as went_out, with its reasons in words"`
}
