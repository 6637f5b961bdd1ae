package apitype

import (
	"net/url"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Script identifies a file that a task's command runs, by its digest at submission.
type Script struct {
	Path   string `json:"path" maxLength:"4096" doc:"Absolute, or relative to the task's working directory"`
	SHA256 string `json:"sha256" pattern:"^[0-9a-f]{64}$" patternDescription:"64 hexadecimal digits" doc:"Digest of its content"`
}

// Webhook is the state of a task's webhook. Its URL is not shown, because it often holds a key.
type Webhook struct {
	Host  string `json:"host"`
	State string `json:"state" enum:"waiting,pending,delivered,failed" doc:"waiting until the task ends, then pending until it is delivered or given up"`
	Error string `json:"error,omitempty" doc:"Why it failed"`
}

// EarlierAttempt is a run of a task that ended with a requeue.
type EarlierAttempt struct {
	Started    time.Time `json:"started" doc:"Its start, or its last wake"`
	Ended      time.Time `json:"ended"`
	Code       string    `json:"code" doc:"Reason code of the requeue" example:"preempted"`
	Exit       *Exit     `json:"exit,omitempty"`
	Pool       string    `json:"pool"`
	Kind       string    `json:"kind,omitempty" doc:"GPU model that it had"`
	Partition  string    `json:"partition,omitempty" doc:"As for the task"`
	MaxRuntime string    `json:"max_runtime,omitempty"`
}

// TaskEnded is the JSON body that is posted to a task's webhook.
type TaskEnded struct {
	Text       string    `json:"text"` // one sentence, which chat services display
	ID         uint64    `json:"id"`
	Name       string    `json:"name,omitempty"`
	Tenant     string    `json:"tenant"`
	Pool       string    `json:"pool"`
	Array      uint64    `json:"array,omitempty"`
	Index      *int      `json:"index,omitempty"`
	State      string    `json:"state"`
	Reason     Reason    `json:"reason"`
	ExitCode   *int      `json:"exit_code,omitempty"` // absent if it never ran, or its exit is unknown
	Ended      time.Time `json:"ended"`
	RunSeconds float64   `json:"run_seconds"`
}

// addBatch converts the sbatch-style options: further dependencies, requeues, output files, completion hooks,
// script digests and the earliest start.
func (s TaskSpec) addBatch(out *work.Spec) (err error) {
	out.AfterFailure, out.AfterEach = taskIDs(s.AfterFailure), taskIDs(s.AfterEach)
	out.AfterSingle = taskIDs(s.AfterSingle)
	out.LimitPerAttempt = s.LimitPerAttempt
	out.TimeoutRequeues = s.TimeoutRequeues
	out.OutputFile = s.OutputFile
	out.ErrorFile = s.ErrorFile
	out.AppendOutput = s.AppendOutput
	out.OnEnd = s.OnEnd
	out.Webhook = s.Webhook
	if s.Webhook != "" && !isHTTPURL(s.Webhook) {
		return work.Invalidf("the webhook is not a valid URL: expected one such as https://hooks.example.org/gpupool")
	}
	for _, x := range s.Scripts {
		out.Scripts = append(out.Scripts, work.Script(x))
	}
	if out.MinRuntime, err = parseMinRuntime(s.MinRuntime); err != nil {
		return err
	}
	if s.Begin != "" {
		out.Begin, err = parseTime("begin", s.Begin)
	}
	return err
}

func isHTTPURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Hostname() != ""
}

// BeginTime parses Begin. It returns the zero time if Begin is empty, and an error if it is not RFC
// 3339.
func (c TaskChange) BeginTime() (time.Time, error) {
	if c.Begin == "" {
		return time.Time{}, nil
	}
	at, err := parseTime("begin", c.Begin)
	return time.Unix(0, int64(at)), err
}

// MinTimeLimit parses MinRuntime. It returns nil if that does not change, and 0 for no minimum.
func (c TaskChange) MinTimeLimit() (*time.Duration, error) {
	if c.MinRuntime == "" {
		return nil, nil //nolint:nilnil // nil keeps the value, as in Work
	}
	limit, err := parseMinRuntime(c.MinRuntime)
	return &limit, err
}

func parseMinRuntime(text string) (time.Duration, error) {
	limit, err := work.ParseTimeLimit(text)
	if err != nil {
		return 0, work.Invalidf("invalid min_runtime %q: expected %s", text, work.TimeLimitForms)
	}
	return limit, nil
}
