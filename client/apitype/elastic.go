package apitype

import (
	"maps"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Judged is the utilisation class that the scheduler has derived from a task's recent GPU use. With the default
// thresholds, a task is idle below 5 % compute utilisation, light if it stays below 60 %, hot if it stays above 90 %,
// and otherwise steady.
type Judged struct {
	Kind      string    `json:"kind" doc:"idle, light, steady or hot. Later versions may add values" example:"idle"`
	Since     time.Time `json:"since"`
	Compute   float64   `json:"compute,omitempty" doc:"Recent p95 compute utilisation, 0 to 1"`
	MemoryMiB int64     `json:"memory_mib,omitempty" doc:"GPU memory in use; absent if none or unknown"`
	Text      string    `json:"text" doc:"Human-readable description" example:"uses its GPUs"`
}

// Plan is an announced restart or migration of a running task. The scheduler re-evaluates it when it
// is due, and carries it out only if it still helps. For example, Move "restart", To "2 whole GPUs" and For 12 mean
// that the task will be restarted on two GPUs, so that task 12 can have the rest.
type Plan struct {
	Move   string    `json:"move" doc:"restart: with another size. move: on other GPUs. Later versions may add values" example:"restart"`
	At     time.Time `json:"at"`
	To     string    `json:"to,omitempty" doc:"The new request per member; absent if unchanged" example:"2 whole GPUs"`
	For    uint64    `json:"for,omitempty" doc:"The queued task that gets the freed GPUs, if it belongs to the same tenant"`
	Reason Reason    `json:"reason"`
	Text   string    `json:"text" doc:"Human-readable description" example:"will be restarted with 2 GPUs at 2026-12-22 10:30:30Z, to make room for task 12"`
}

// Resize is the request to change a task's GPUs.
type Resize struct {
	GPUs string `json:"gpus" format:"share-or-auto" minLength:"1" maxLength:"32" doc:"GPUs per member, whole or a fraction as in the original request; auto restores automatic sizing" example:"4"`
}

// SizeAuto is the value of [Resize.GPUs] that restores automatic sizing.
const SizeAuto = "auto"

// Milli returns the size in thousandths of a GPU, or 0 for [SizeAuto]. It returns an error unless GPUs
// is "auto", a count or a fraction.
func (r Resize) Milli() (int, error) {
	if strings.EqualFold(strings.TrimSpace(r.GPUs), SizeAuto) {
		return 0, nil
	}
	n, err := parseMilli("size", r.GPUs)
	if err == nil && n == 0 {
		err = work.Invalidf("missing size: expected a number of GPUs (2), a fraction of one (0.5, 1/7), or %s", SizeAuto)
	}
	return n, err
}

// splitRange splits a range such as 2..8:H100-80GB into the request, 2:H100-80GB, and the maximum, 8.
// The argument maximum is the separate field max. If gpus is not a range, both arguments are returned unchanged.
func splitRange(gpus, maximum string) (string, string, error) {
	low, high, isRange := strings.Cut(gpus, "..")
	high, model, hasModel := strings.Cut(high, ":")
	switch {
	case !isRange:
		return gpus, maximum, nil
	case maximum != "":
		return "", "", work.Invalidf("the maximum is given twice, as gpus %s and as max %s: omit one", gpus, maximum)
	case low == "" || high == "" || strings.Contains(high, ".."):
		return "", "", work.Invalidf("invalid GPU request %q: expected a range MIN..MAX, such as 2..8", gpus)
	case hasModel:
		low += ":" + model
	}
	return low, high, nil
}

// parseElastic converts the options for idle reclaim, resizing and preemption.
func (s TaskSpec) parseElastic(maximum string) (out work.Elastic, err error) {
	out = work.Elastic{
		OnIdle:    work.IdleAction(s.OnIdle),
		OnResize:  work.ResizeAction(s.OnResize),
		Signal:    s.Signal,
		NoShare:   s.NoShare,
		NoPreempt: s.NoPreempt,
		Requeue:   s.Requeue,
		Labels:    maps.Clone(s.Labels),
	}
	if out.MinMilli, err = parseMilli("min", s.Min); err != nil {
		return out, err
	}
	out.MaxMilli, err = parseMilli("max", maximum)
	return out, err
}

// parseMilli parses a count or a fraction of GPUs into thousandths. An empty text is 0.
func parseMilli(field, text string) (int, error) {
	if text == "" {
		return 0, nil
	}
	r, err := work.ParseGPUs(text)
	n := 1000*r.GPUs + r.Milli
	if err != nil || n == 0 || len(r.Models) > 0 {
		return 0, work.Invalidf("invalid %s %q: expected a number of GPUs (2) or a fraction of one (0.5, 1/7)", field, text)
	}
	return n, nil
}
