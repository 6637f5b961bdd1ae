package query

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"net/url"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/events"
)

// taskToAPI converts a task. Its lease is its current allocation, which has one part for each gang member.
func (st *State) taskToAPI(t *engine.Task) apitype.Task {
	out := apitype.Task{
		ID:         uint64(t.ID),
		Name:       t.Spec.Name,
		AboveFloor: st.AboveFloor(t),
		Tenant:     t.Tenant(),
		Pool:       t.Spec.Pool,
		Priority:   t.Spec.Priority.String(),
		Class:      string(t.Spec.Class),
		Request:    t.Spec.Request.String(),
		Gang:       t.Spec.Request.Members,
		CPUs:       fromMilli(t.Spec.Request.CPUMilli),
		MemoryMiB:  t.Spec.Request.MemMiB,
		Command:    slices.Clip(t.Spec.Command), // shared, because a spec never changes and a command can be long
		OnTerminal: t.Spec.Terminal != work.Terminal{},
		Image:      t.Spec.Image,
		Volumes:    volumesOf(t.Spec.Volumes),
		Network:    t.Spec.Network,
		State:      string(t.State),
		Reason:     reasonToAPI(t.Reason),
		Submitted:  t.Submitted.Std(),
		Started:    OptionalTime(t.StartedAt),
		Ended:      OptionalTime(t.RealEnd()),
		Epoch:      t.Epoch,
		Failures:   t.AllocFailures,
		Preempted:  t.PreemptionCount,
		Exit:       exitToAPI(t.Exit),
		Retried:    t.RetryCount,
		Drained:    t.DrainedAttempts,
		Faults:     t.Faults,
		LastFault:  st.faultToAPI(t.Fault, Scope{All: true}),
	}
	out.Kind = t.Kind
	out.Team = st.TeamOf(t.Tenant())
	if named := t.Spec.Request.Models; len(named) > 0 { // A family such as A100 also stands for models that are not here.
		out.Kinds = slices.DeleteFunc(st.Cluster().Kinds(t.Spec.Pool), func(key string) bool { return !slices.Contains(named, key) })
	}
	st.addSchedule(&out, t)
	st.addElastic(&out, t)
	if l := t.Lease(); l != nil {
		out.Members = st.membersToAPI(l)
		out.Enforcement = string(l.Enforcement())
	}
	return out
}

func (st *State) membersToAPI(l *engine.Lease) []apitype.Member {
	out := make([]apitype.Member, 0, len(l.Parts))
	for i, p := range l.Parts {
		owner := work.Owner{Task: l.Task, Epoch: l.Epoch, Member: i}
		m := apitype.Member{
			Member:      i,
			Host:        st.Hosts()[p.Host].Info.Name,
			Phase:       string(p.Phase),
			Exit:        exitToAPI(p.Exit),
			Slices:      []apitype.Slice{},
			Enforcement: string(p.Enforcement()),
		}
		if p.QuotaOnlyMilli > 0 && !p.Bound {
			m.Host = "" // Its pod has no node yet.
		}
		for k, x := range p.Slices {
			m.Slices = append(m.Slices, st.sliceToAPI(owner, x, deviceName(p, k)))
		}
		out = append(out, m)
	}
	return out
}

// deviceName returns the device name of a gang member's k-th GPU slice, or "" if it has not been created yet.
func deviceName(p *engine.Part, k int) string {
	if k < 0 || k >= len(p.Devices) {
		return ""
	}
	return p.Devices[k]
}

func (st *State) sliceToAPI(o work.Owner, s work.Slice, device string) apitype.Slice {
	g := st.GPUs()[s.GPU]
	model := st.Cluster().BaseGeometry(s.GPU).Model
	out := apitype.Slice{
		GPU:       s.GPU,
		GPUID:     g.ID,
		Mode:      string(s.Mode),
		Profile:   s.Profile,
		Start:     s.Start,
		Milli:     s.Milli,
		MemoryMiB: model.MemoryMiB,
		Device:    device,
		Text:      s.String(),
	}
	switch s.Mode {
	case gpu.ModeMIG:
		p, _ := model.Profile(s.Profile)
		out.Units = p.MemoryUnits
		out.MemoryMiB = p.MemoryMiB
	case gpu.ModeShared:
		out.MemoryMiB = s.Share.MemMiB
	case gpu.ModeWhole, gpu.ModeFree:
	}
	if u, ok := (*st.samples.Load())[sliceKey{o, g.ID}]; ok {
		out.Use = &u
	}
	return out
}

func reasonToAPI(r work.Reason) apitype.Reason {
	return apitype.Reason{Code: string(r.Code), Message: r.Msg, By: r.Canceller()}
}

func exitToAPI(e *work.Exit) *apitype.Exit {
	if e == nil {
		return nil
	}
	return &apitype.Exit{Code: e.Code, Signal: e.Signal, OOM: e.OOM, Lost: e.LostReason, FailedMember: e.FailedMember}
}

// OptionalTime converts a time, or returns nil if it is unset.
func OptionalTime(t work.Time) *time.Time {
	if t == 0 {
		return nil
	}
	return new(t.Std())
}

func fromMilli(milli int64) float64 { return float64(milli) / 1000 }

func volumesOf(volumes []work.Volume) (out []apitype.Volume) {
	for _, v := range volumes {
		out = append(out, apitype.Volume(v))
	}
	return out
}

func setExpectedStart(t *apitype.Task, at engine.StartEstimate) {
	t.ExpectedStart, t.StartBy, t.MayStartSooner = expectedStart(at), knownTime(at.AtLatest), at.MaybeSooner
	if t.ExpectedStart != nil {
		t.ExpectedStartLate = knownTime(at.Late)
	}
	t.QuotaRoomAt = knownTime(at.QuotaRoom)
	start := cmp.Or(t.StartBy, t.ExpectedStart)
	t.ExpiresFirst = start != nil && t.WaitsUntil != nil && start.After(*t.WaitsUntil)
}

// expectedStart leaves out a time that is neither an estimate nor comes with a bound.
func expectedStart(at engine.StartEstimate) *time.Time {
	if at.RestsOnLimit && at.AtLatest == 0 {
		return nil
	}
	return knownTime(at.Likely)
}

// addSchedule adds a task's times, limits and dependencies.
func (st *State) addSchedule(out *apitype.Task, t *engine.Task) {
	s := t.Spec
	if t.Array != 0 {
		out.Array = uint64(t.Array)
		out.Index = new(t.Index)
		out.Size = s.Array.Size()
		out.ArraySpec = s.Array.String()
	}
	out.Held = t.OnHold && t.IsQueued()
	out.After = IDs(s.After)
	out.AfterAny = IDs(s.AfterAny)
	out.MaxRuntime = formatDuration(t.RunTimeLimit())
	out.MinRuntime = formatDuration(s.MinRuntime)
	out.AwaitsMaintenance = t.Eligible() && st.AwaitsMaintenance(t)
	out.EarlierAttempts = attemptsToAPI(t)
	if !t.HasEnded() {
		out.MaxIdle = formatDuration(t.IdleLimit())
	}
	out.LimitWarning = t.WarningAt(st.liveNow())
	out.Estimate = formatDuration(s.Estimate)
	out.Checkpoint = formatDuration(s.CheckpointInterval)
	out.Deadline = knownTime(s.Deadline)
	if !s.IsExternalLease() { // An external lease has no program that gpupool runs.
		out.Forecast = forecastOf(t)
	}
	out.WaitsUntil = knownTime(t.QueueExpiresAt())
	if _, known := st.Token(s.ByToken); s.ByToken != "" && !known && !t.HasEnded() {
		out.RevokedToken = s.ByToken
	}
	out.RerunOf = uint64(t.RerunOf)
	out.RerunAs = uint64(t.RerunTask)
	out.RunsUntil = knownTime(t.RunDeadline())
	out.Begin = knownTime(s.Begin)
	out.AfterFailure = IDs(s.AfterFailure)
	out.AfterEach = IDs(s.AfterEach)
	out.LimitPerAttempt = s.LimitPerAttempt
	out.TimeoutRequeues = s.TimeoutRequeues
	out.TimedOut = t.TimeoutRequeueCount
	out.Restarts = t.PreemptionCount + t.RetryCount + t.TimeoutRequeueCount + t.DrainedAttempts + t.InterruptedAttempts
	if t.RestartReason.Code != "" {
		out.RestartReason = new(reasonToAPI(t.RestartReason))
	}
	out.Consumed = consumedToAPI(t.Consumed())
	out.RunSeconds = t.RunTime(st.liveNow()).Round(time.Millisecond).Seconds()
	out.OutputFile = s.OutputFile
	out.ErrorFile = s.ErrorFile
	out.Dir = s.Dir
	out.OnEnd = slices.Clip(s.OnEnd)
	out.OnEndAs = uint64(t.OnEndTask)
	out.OnEndOf = uint64(t.OnEndOf) // the ended task whose on-end command this one runs
	out.Webhook = webhookOf(t)
	out.GPUs = float64(s.Request.GPUs) + float64(s.Request.Milli)/1000
	if s.User != nil {
		out.User = s.User.Name
	}
}

func attemptsToAPI(t *engine.Task) (out []apitype.EarlierAttempt) {
	for _, a := range t.EarlierAttempts {
		out = append(out, apitype.EarlierAttempt{
			Started:    a.Started.Std(),
			Ended:      a.Ended.Std(),
			Code:       string(a.Code),
			Exit:       exitToAPI(a.Exit),
			Pool:       a.Pool,
			Kind:       a.Kind,
			MaxRuntime: formatDuration(a.TimeLimit),
		})
	}
	return out
}

// utilisationSince is never before the task's start, although its first sample covers a whole scan interval.
func utilisationSince(t *engine.Task) work.Time { return max(t.Utilisation.Since, t.StartedAt) }

func consumedToAPI(u *work.Usage) *apitype.Consumed {
	if u == nil {
		return nil
	}
	out := &apitype.Consumed{
		UserCPUSeconds:   u.UserCPU.Seconds(),
		SystemCPUSeconds: u.SystemCPU.Seconds(),
		MaxRSSKiB:        u.MaxRSSKiB,
		GPUMemoryMiB:     u.GPUMemMiB,
	}
	if u.GPUSampled > 0 {
		out.GPUUtilization = new(math.Round(1000*u.GPUBusy.Seconds()/u.GPUSampled.Seconds()) / 1000)
	}
	return out
}

func webhookOf(t *engine.Task) *apitype.Webhook {
	if t.Spec.Webhook == "" {
		return nil
	}
	out := &apitype.Webhook{State: "waiting", Error: t.WebhookErr} // waiting for the task to end
	if u, err := url.Parse(t.Spec.Webhook); err == nil {
		out.Host = u.Host
	}
	switch {
	case t.WebhookPending():
		out.State = "pending"
	case t.WebhookErr != "":
		out.State = "failed"
	case t.WebhookFinished:
		out.State = "delivered"
	}
	return out
}

// IDs converts task IDs to their API type.
func IDs(ids []work.TaskID) (out []uint64) {
	for _, id := range ids {
		out = append(out, uint64(id))
	}
	return out
}

// formatDuration formats a rounded duration, or returns "" if it is not positive.
func formatDuration(d time.Duration) string {
	if d <= 0 {
		return ""
	}
	if d < time.Second {
		return work.FormatDuration(d.Round(time.Millisecond))
	}
	return work.FormatSeconds(d)
}

// forecastOf returns the run time that is predicted for a task, or nil if there was no data to base it on.
func forecastOf(t *engine.Task) *apitype.Forecast {
	f := t.Prediction
	if !f.HasEvidence() {
		return nil
	}
	return &apitype.Forecast{P50: formatDuration(f.P50), P90: formatDuration(f.P90), Basis: string(f.Basis), Samples: f.Samples}
}

// knownTime converts a time, or returns nil if it is unset or infinite.
func knownTime(t work.Time) *time.Time {
	if t == math.MaxInt64 {
		return nil
	}
	return OptionalTime(t)
}

// addElastic adds a task's idle and resize policies, its utilisation, and any planned resize or migration.
func (st *State) addElastic(out *apitype.Task, t *engine.Task) {
	policy := t.Spec.Elastic
	out.OnIdle = string(policy.OnIdle)
	out.OnResize = string(policy.OnResize)
	out.Signal = policy.Signal
	out.NoShare = policy.NoShare
	out.NoPreempt = policy.NoPreempt
	if agreed, said := t.Spec.RequeueChoice(); said {
		out.Requeue = &agreed
	}
	out.Labels = maps.Clone(policy.Labels)
	out.MinGPUs = fromMilli(int64(policy.MinMilli))
	out.MaxGPUs = fromMilli(int64(policy.MaxMilli))
	if t.HasEnded() {
		return
	}
	if t.ResizedRequest != nil {
		out.Resized = t.ResizedRequest.String()
	}
	out.ResizedBy = t.SizePinnedBy
	if t.IsRunning() && t.Utilisation.Kind != "" {
		out.Usage = &apitype.Judged{ // the utilisation class, such as idle, with its measurements
			Kind:      string(t.Utilisation.Kind),
			Since:     utilisationSince(t).Std(),
			Compute:   t.Utilisation.Compute,
			MemoryMiB: t.Utilisation.MemMiB,
			Text:      events.DescribeUtilisation(t.Utilisation),
		}
	}
	if t.PlannedRestart != nil {
		out.Plan = st.planToAPI(t)
	}
}

// planToAPI describes a planned resize or migration. It names the preemptor only if that belongs to the same tenant.
func (st *State) planToAPI(t *engine.Task) *apitype.Plan {
	p := t.PlannedRestart
	out := &apitype.Plan{Move: string(p.Move), At: p.At.Std(), Reason: reasonToAPI(p.Reason)}
	switch {
	case p.Move == work.MoveMigrate: // The size does not change.
	case p.To != nil:
		out.To = p.To.String()
	case t.Spec.Request.GPUs > 0 && t.Spec.MaxMilli > 1000*t.Spec.Request.GPUs: // The size depends on the GPUs that are free then.
		out.To = fmt.Sprintf("%d to %d whole GPUs", t.Spec.Request.GPUs, t.Spec.MaxMilli/1000)
	default:
		out.To = t.Spec.Request.String()
	}
	if preemptor := st.Task(p.Preemptor); preemptor != nil && preemptor.Tenant() == t.Tenant() {
		out.For = uint64(preemptor.ID)
	}
	out.Text = events.DescribePlan(*out)
	return out
}
