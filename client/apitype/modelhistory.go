package apitype

import "time"

// ModelRequest is an entry of the request log. It holds nothing of the prompt or the answer.
type ModelRequest struct {
	At      time.Time `json:"at" doc:"When it arrived"`
	Model   string    `json:"model"`
	Tenant  string    `json:"tenant"`
	Key     string    `json:"key" doc:"ID of the token, or of the user who needed none"`
	KeyName string    `json:"key_name,omitempty"`
	Status  string    `json:"status" doc:"ok, left (the client disconnected), or the code of its error"`
	Verdict string    `json:"verdict,omitempty" enum:"good,bad" doc:"By the model's SLOs; only streams and the server's failures have one"`
	Prompt  int       `json:"prompt_tokens"`
	Answer  int       `json:"completion_tokens"`

	QueueS  float64 `json:"queue_s" doc:"Seconds that it waited for a GPU, for memory or for its turn"`
	StartS  float64 `json:"start_s" doc:"Seconds that it waited for its engine's cold start"`
	WakeS   float64 `json:"wake_s" doc:"Seconds that it waited for its engine to wake"`
	TTFTS   float64 `json:"ttft_s" doc:"Seconds to the first token, including those three; 0 unless it streamed"`
	PausedS float64 `json:"paused_s" doc:"Seconds that its engine was swapped out during the answer"`
	TotalS  float64 `json:"total_s"`
}

// ModelSpan is a time that an engine spent in one state.
type ModelSpan struct {
	Model   string    `json:"model" doc:"Empty if the caller may not use the model"`
	State   string    `json:"state" enum:"starting,waking,awake,asleep"`
	Devices []string  `json:"devices" doc:"IDs of its GPUs"`
	From    time.Time `json:"from"`
	To      time.Time `json:"to,omitzero" required:"false" doc:"Absent while it lasts"`
}

// ModelActivity is the recent past of the models. It is kept in memory.
type ModelActivity struct {
	Now      time.Time      `json:"now"`
	Spans    []ModelSpan    `json:"spans,omitempty"`
	Requests []ModelRequest `json:"requests,omitempty" doc:"Up to 50 for each model, newest first; a tenant sees only its own"`
}

// ModelSavings compares the GPU hours of the model endpoint with the alternatives. docs/savings.md defines them.
//
// HeldHours is what was actually allocated to the workers, the tasks that run inference engines. DedicatedHours
// and StaticHours are estimates for deployments without model swapping. A model is "in use" from its first
// response until 24 hours after its last. Judged counts the requests that were evaluated against the SLOs.
type ModelSavings struct {
	Day            string  `json:"day,omitempty" example:"2026-11-01"`
	Hours          float64 `json:"hours" doc:"Wall-clock hours in which models were in use or held GPUs"`
	HeldHours      float64 `json:"held_gpu_hours" doc:"GPU hours of the workers"`
	DedicatedHours float64 `json:"dedicated_gpu_hours" doc:"With GPUs of its own for each model in use"`
	StaticHours    float64 `json:"static_gpu_hours" doc:"With the models in use always awake, packed by their memory"`
	Judged         int64   `json:"judged" doc:"Streams and the server's failures"`
	Good           int64   `json:"good" doc:"Those that met the SLOs"`
}

// ModelReport is the models' part of a Report.
type ModelReport struct {
	ModelSavings
	GoodShare *float64       `json:"good_share,omitempty" doc:"Of the judged requests, if there are any"`
	Days      []ModelSavings `json:"days" nullable:"false"`
}
