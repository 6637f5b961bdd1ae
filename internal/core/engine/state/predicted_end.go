package state

import (
	"github.com/gpupool/gpupool/internal/core/forecast"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Predictor owns the run-time statistics and predicts when tasks end.
type Predictor struct {
	*Env
	Forecast *forecast.Forecaster

	deciding bool // a Step is under way
}

// SetDeciding says whether a Step is under way.
func (pr *Predictor) SetDeciding(on bool) { pr.deciding = on }

func (t *Task) forecastJob() forecast.Job { return ForecastJob(t.Spec, t.Prediction.Command) }

// ForecastJob describes a task to the predictor of run times.
func ForecastJob(s *work.Spec, command uint32) forecast.Job {
	j := forecast.Job{Tenant: s.Tenant, Name: s.Name, Command: command, Request: s.Request, Estimate: s.Estimate, TimeLimit: s.MaxRuntime}
	if len(s.Request.Models) == 1 {
		j.Model = s.Request.Models[0]
	}
	return j
}

// QueuedRunTime predicts how long a queued task will run, less its checkpointed work.
func (pr *Predictor) QueuedRunTime(t *Task) forecast.Forecast {
	if t.SavedRunTime == 0 {
		return t.Prediction
	}
	return pr.Forecast.Remaining(t.forecastJob(), t.SavedRunTime)
}

// TimeLeft predicts how much longer a running task will run.
func (pr *Predictor) TimeLeft(t *Task) forecast.Forecast {
	// Count the checkpointed work of earlier attempts, and this attempt's run time before it was last suspended (parked).
	ran := t.SavedRunTime + t.RunTimeBeforePark
	if t.IsRunning() {
		ran += pr.Now.Sub(t.StartedAt)
	}
	return pr.Forecast.Remaining(t.forecastJob(), ran)
}

// ExpectedEnd is when a lease is expected to release its GPUs. It uses the p90 run time, because a reservation waits
// for the last of several leases while its other GPUs idle. The result is cached until half of the predicted time has
// passed.
func (pr *Predictor) ExpectedEnd(l *Lease) work.Time {
	t := l.OwningTask
	switch {
	case l.Closing:
		return pr.Now.Add(pr.Grace(t))
	case t.Spec.IsExternalLease(): // An external client may renew its lease indefinitely.
		return Never
	}
	if !pr.deciding { // An explanation must not fill the cache, or reading the queue would change later decisions.
		defer func(end, at work.Time) { t.ExpectedEnd, t.PredictedAt = end, at }(t.ExpectedEnd, t.PredictedAt)
	}
	cacheFor := t.ExpectedEnd.Sub(t.PredictedAt) / 2
	if t.ExpectedEnd == 0 || pr.Now >= t.PredictedAt.Add(cacheFor) { // 0 means that nothing is cached.
		t.ExpectedEnd = Never
		t.PredictedAt = pr.Now
		if left := pr.TimeLeft(t); left.Basis == forecast.Estimate { // Use the user's own estimate without a margin.
			t.ExpectedEnd = pr.Now.Add(left.P50)
		} else if left.P90 > 0 {
			t.ExpectedEnd = pr.Now.Add(left.P90)
		}
	}
	return t.ExpectedEnd
}
