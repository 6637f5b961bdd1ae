package events

import (
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
)

func describeClock(f engine.ClockSet) string {
	size := work.FormatDuration(f.Step.Abs().Round(time.Second))
	switch {
	case f.Step > 0:
		return "the clock was set forward, or the machine was suspended, by " + size
	case f.Step < 0:
		return "the clock was set back by " + size
	}
	return "the server has started, for the first time in this boot"
}
