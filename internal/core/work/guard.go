package work

import "time"

// Guard holds the thrashing thresholds above which a pool falls back to static mode. A move is the suspension,
// resumption, resize or migration of a task. Zero selects the default, and a negative value disables a threshold.
type Guard struct {
	Window              time.Duration `json:"window,omitempty"`        // the period over which they are measured; default 30 min
	MaxMovesPerTaskHour float64       `json:"moves,omitempty"`         // default 30
	MaxFailedMoveRatio  float64       `json:"failed_moves,omitempty"`  // default 0.2
	MaxSliceFailures    int           `json:"failed_carves,omitempty"` // failures to create slices in ten minutes; default 10
	MaxWaitToRunRatio   float64       `json:"slowdown,omitempty"`      // the ratio of woken tasks' waiting time to their subsequent run time; default 0.5
}

// NoGuard disables all thresholds, so that benchmarks show the full cost of moves.
func NoGuard() Guard {
	return Guard{MaxMovesPerTaskHour: -1, MaxFailedMoveRatio: -1, MaxSliceFailures: -1, MaxWaitToRunRatio: -1}
}
