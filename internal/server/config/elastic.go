package config

import (
	"fmt"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Elastic configures idle reclaim and automatic resizing.
//
// Utilisation is relative to a task's GPU share. By default a task is idle below 5 %, underutilised below 60 % and
// saturated above 90 %. The API and the CLI print the last two as "light" and "hot".
//
// TargetUtilisation is what a resize aims for: at 70 %, a task that uses 35 % of a whole GPU needs half a GPU. It is
// also the hysteresis threshold. Despite its key, idle_mark, it has no effect on idleness.
type Elastic struct {
	LowMark           Percent `yaml:"low_mark" default:"60%" doc:"Utilisation below which a task is underutilised (light): its GPU share may be shrunk while other tasks are queued."`
	HighMark          Percent `yaml:"high_mark" default:"90%" doc:"Utilisation above which a task is saturated (hot): its share grows into unused capacity."`
	TargetUtilisation Percent `yaml:"idle_mark" default:"70%" doc:"Utilisation that a resize aims for. A task stays underutilised until it exceeds this, and saturated until it falls below it."`
	IdleBelow         Percent `yaml:"idle_below" default:"5%" doc:"Utilisation below which a task is idle."`

	OnIdle              OnIdle       `yaml:"on_idle" doc:"What a dynamic pool does with idle tasks that have no --on-idle: keep, share (place the tenant's other tasks on their GPUs), park (suspend them and lend their GPUs), yield (preempt them when a task is queued) or stop."`
	IdleAfter           IdleTimeouts `yaml:"idle_after" doc:"Idle time after which on_idle applies even if no task is queued. With a queued task it applies once the idle time exceeds the time to park and wake."`
	Cooldown            Duration     `yaml:"cooldown" default:"2m" range:"1s..24h" doc:"Minimum time between two moves (park, resize or migration) of one task."`
	RestartNotice       Duration     `yaml:"warn" default:"30s" range:"1s..24h" doc:"Notice before a task is restarted for a resize or migration."`
	PoolRestartsPerHour int          `yaml:"per_hour" default:"60" range:"1..1000000" doc:"Maximum number of such restarts per pool and hour."`
	TaskRestartsPerHour int          `yaml:"per_task" default:"2" range:"1..3600" doc:"Maximum number of such restarts per task and hour."`
	Exempt              []string     `yaml:"exempt,omitempty" example:"[team-a, keep=yes]" doc:"Tenants, and labels as key=value, whose tasks are exempt from on_idle and resizing. A pool's max_idle still applies, and an idle detached shell is still parked."`
	Checkpoint          []string     `yaml:"gpu_checkpoint,omitempty" example:"[cuda-checkpoint]" doc:"Command that moves a process's GPU memory to host memory and back, with the arguments of NVIDIA's cuda-checkpoint. Default: gpupool calls the driver itself (580 or later); with an older driver, tasks are not parked."`

	Guard Guard `yaml:"guard" doc:"A dynamic pool that exceeds one of these limits falls back to static until its mode is set again (gpupool pools set POOL --mode). 0 disables a limit."`

	ScanInterval Duration `yaml:"scan_every" default:"5s" range:"100ms..1h" doc:"Interval at which GPUs and their utilisation are sampled."`
}

// Guard sets the thrashing limits at which a pool falls back to static mode. A move is a park (suspend), wake (resume),
// resize or migration of a task.
type Guard struct {
	Window        Duration `yaml:"window" default:"30m" range:"1m..24h" doc:"Window over which the limits are evaluated."`
	MovesPerHour  float64  `yaml:"moves_per_hour" default:"30" range:"0..1000000" doc:"Moves per task and hour, evaluated from 20 moves on."`
	FailedMoves   Percent  `yaml:"failed_moves" default:"20%" doc:"Share of moves that failed, evaluated from 10 moves on."`
	SliceFailures int      `yaml:"failed_carves" default:"10" range:"0..99" doc:"Failures to create a slice within 10 minutes."`
	Slowdown      Percent  `yaml:"slowdown" default:"50%" doc:"Time that woken tasks waited for a GPU, relative to the time they then ran, evaluated from 20 wakes on."`
}

// workGuard converts the limits for the engine, where 0 means the default and a negative value disables a limit.
func (g Guard) workGuard() work.Guard {
	zeroToDisabled := func(x float64) float64 {
		if x == 0 {
			return -1
		}
		return x
	}
	return work.Guard{
		Window:              time.Duration(g.Window),
		MaxMovesPerTaskHour: zeroToDisabled(g.MovesPerHour),
		MaxFailedMoveRatio:  zeroToDisabled(float64(g.FailedMoves)),
		MaxSliceFailures:    int(zeroToDisabled(float64(g.SliceFailures))),
		MaxWaitToRunRatio:   zeroToDisabled(float64(g.Slowdown)),
	}
}

// OnIdle is the default idle action for each workload class.
type OnIdle struct {
	Training    string `yaml:"training" default:"keep" enum:"keep,share,park,yield,stop" doc:"Training tasks. One that waits for data looks idle."`
	Inference   string `yaml:"inference" default:"keep" enum:"keep,share,park,yield,stop" doc:"Inference tasks. A request to a parked task wakes it, and waits for that."`
	Interactive string `yaml:"interactive" default:"keep" enum:"keep,share,park,yield,stop" doc:"Interactive tasks. A notebook cell, a request or a keystroke wakes a parked one."`
}

// IdleTimeouts is the idle time, for each workload class, after which the action applies even if no task is queued.
type IdleTimeouts struct {
	Training    Duration `yaml:"training" default:"30m" range:"10s..720h" doc:"Training tasks. Keep it above the time to load data or write a checkpoint."`
	Inference   Duration `yaml:"inference" default:"30m" range:"10s..720h" doc:"Inference tasks. Keep it above the usual gap between requests."`
	Interactive Duration `yaml:"interactive" default:"30m" range:"10s..720h" doc:"Interactive tasks."`
}

// SetShorthand reads one duration for all classes.
func (t *IdleTimeouts) SetShorthand(text string) error {
	var all Duration
	err := all.UnmarshalText([]byte(text))
	*t = IdleTimeouts{all, all, all}
	return err
}

func (x Elastic) check() error {
	if x.LowMark > x.HighMark {
		return keyErrorf("elastic.low_mark", "expected at most high_mark (%s), got %s", x.HighMark, x.LowMark)
	}
	for i, e := range x.Exempt {
		tenantOrKey, _, isLabel := strings.Cut(e, "=")
		if e == "" || (isLabel && tenantOrKey == "") || strings.ContainsAny(tenantOrKey, " \t\n") {
			return keyErrorf(fmt.Sprintf("elastic.exempt[%d]", i), "expected a tenant, or a label as key=value, got %q", e)
		}
	}
	return nil
}

// workElastic converts the section for the engine.
func (x Elastic) workElastic() work.PoolElastic {
	on, after := x.OnIdle, x.IdleAfter
	return work.PoolElastic{
		LowUtilisation:         float64(x.LowMark),
		HighUtilisation:        float64(x.HighMark),
		TargetUtilisation:      float64(x.TargetUtilisation),
		IdleBelow:              float64(x.IdleBelow),
		Cooldown:               time.Duration(x.Cooldown),
		Exempt:                 x.Exempt,
		RestartNotice:          time.Duration(x.RestartNotice),
		MaxPoolRestartsPerHour: x.PoolRestartsPerHour,
		MaxTaskRestartsPerHour: x.TaskRestartsPerHour,
		Guard:                  x.Guard.workGuard(),
		OnIdle: map[work.Class]work.IdleAction{
			work.Training:    work.IdleAction(on.Training),
			work.Inference:   work.IdleAction(on.Inference),
			work.Interactive: work.IdleAction(on.Interactive),
		},
		IdleTimeout: map[work.Class]time.Duration{
			work.Training:    time.Duration(after.Training),
			work.Inference:   time.Duration(after.Inference),
			work.Interactive: time.Duration(after.Interactive),
		},
	}
}
