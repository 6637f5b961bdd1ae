// Package bench implements `gpupool lab bench`. It compares packing, MIG placement, queueing, idle reclamation and
// model serving with published baselines, and measures the speed of the engine and the simulator.
//
// Each benchmark is a function of its options. Its result includes notes on the method and its limits.
package bench

import (
	"fmt"
	"os"
	"path/filepath"
)

// OptionError reports an invalid benchmark option.
type OptionError struct{ Msg string }

func optionErrorf(format string, args ...any) error {
	return &OptionError{fmt.Sprintf(format, args...)}
}

func (e *OptionError) Error() string { return e.Msg }

// Target is the range in which a benchmark's figure should lie. A nil limit does not apply.
type Target struct {
	Name string   `json:"name"`
	Min  *float64 `json:"least,omitempty"`
	Max  *float64 `json:"most,omitempty"`
}

// missedBy returns how far x lies outside the target, or 0 if it meets it.
func (t Target) missedBy(x float64) float64 {
	switch {
	case t.Min != nil && x < *t.Min:
		return *t.Min - x
	case t.Max != nil && x > *t.Max:
		return x - *t.Max
	}
	return 0
}

// describe puts the range into words.
func (t Target) describe(format func(float64) string) string {
	switch {
	case t.Min == nil && *t.Max == 0:
		return "none"
	case t.Min == nil:
		return "at most " + format(*t.Max)
	case t.Max == nil:
		return "at least " + format(*t.Min)
	}
	return format(*t.Min) + " to " + format(*t.Max)
}

// ratio returns nil unless the denominator is positive.
func ratio(numerator, denominator float64) *float64 {
	if denominator <= 0 {
		return nil
	}
	return new(numerator / denominator)
}

// orDash formats a figure that may be absent.
func orDash(x *float64, format func(float64) string) string {
	if x == nil {
		return "-"
	}
	return format(*x)
}

// hasTrace reports whether dir has a subdirectory of that name.
func hasTrace(dir, name string) bool {
	info, err := os.Stat(filepath.Join(dir, name))
	return err == nil && info.IsDir()
}
