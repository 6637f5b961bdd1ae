// Package bench measures gpupool against published placement rules and against
// itself: packing, MIG placement, the speed of decisions, and of the simulator.
//
// Each experiment is a function of its options and returns rows that carry what
// was measured and what was not. Nothing here decides a test: the numbers are for
// people to read and to repeat.
package bench

import (
	"fmt"
	"os"
	"path/filepath"
)

// OptionError is an option that an experiment cannot use.
type OptionError struct{ Msg string }

func unusable(format string, args ...any) error { return &OptionError{fmt.Sprintf(format, args...)} }

func (e *OptionError) Error() string { return e.Msg }

// Target is the range in which a benchmark's figure should lie. A nil limit does not apply.
type Target struct {
	Name  string   `json:"name"`
	Least *float64 `json:"least,omitempty"`
	Most  *float64 `json:"most,omitempty"`
}

// missedBy returns how far x lies outside the target, or 0 if it meets it.
func (t Target) missedBy(x float64) float64 {
	switch {
	case t.Least != nil && x < *t.Least:
		return *t.Least - x
	case t.Most != nil && x > *t.Most:
		return x - *t.Most
	}
	return 0
}

// describe puts the range into words.
func (t Target) describe(format func(float64) string) string {
	switch {
	case t.Least == nil && *t.Most == 0:
		return "none"
	case t.Least == nil:
		return "at most " + format(*t.Most)
	case t.Most == nil:
		return "at least " + format(*t.Least)
	}
	return format(*t.Least) + " to " + format(*t.Most)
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
