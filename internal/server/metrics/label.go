package metrics

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// labelLimiter caps a label's cardinality: the first values are kept, and all later ones become "other". Values are
// never evicted, so a counter never moves to another series.
type labelLimiter struct {
	limit int
	known map[string]bool
}

func (l *labelLimiter) value(s string) string {
	switch {
	case l.known[s]:
		return s
	case len(l.known) >= l.limit:
		return otherLabel
	case l.known == nil:
		l.known = map[string]bool{}
	}
	l.known[s] = true
	return s
}

// profileOf returns the profile label of a slice: a MIG profile, "whole" or "share".
func profileOf(mode gpu.Mode, profile string) string {
	switch mode {
	case gpu.ModeMIG:
		return profile
	case gpu.ModeShared:
		return "share"
	case gpu.ModeWhole, gpu.ModeFree:
	}
	return "whole"
}

func classOf(s *work.Spec) string { return string(cmp.Or(s.Class, work.Training)) }
