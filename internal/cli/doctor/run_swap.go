package doctor

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/cost"
)

// reportDelay is how long a worker may take to report that an engine has begun to change its state.
const reportDelay = 15 * time.Second

// errStayedAwake means that a model was told to sleep, and that nothing happened.
var errStayedAwake = errors.New("it is awake instead of asleep")

// errInUse ends the step, because its next sleep would make somebody wait.
var errInUse = errors.New("the model is answering requests")

// errNoMemoryLeft ends the step, because the model would wait for as long as those programs run.
var errNoMemoryLeft = errors.New("other programs leave too little GPU memory for the model")

// modelAction is a call of the API that changes a model's state.
type modelAction func(ctx context.Context, name string) (apitype.Model, error)

// modelTest takes a model through each kind of sleep. Its worker fails a wake if the engine then answers differently than
// after its start. A Result of its methods counts only if the error is nil.
type modelTest struct {
	*SmokeTest
	name    string
	fit     apitype.ModelFit
	size    cost.Model // from which the assumed figures follow
	wasCold bool

	stage      string // the one that is under way, or has failed
	stageBegan time.Time
	times      []string // of the stages that have passed
}

func newModelTest(s *SmokeTest, m apitype.Model) *modelTest {
	return &modelTest{
		SmokeTest: s, name: m.ID, fit: *m.Fit, wasCold: m.State == "cold",
		size: cost.Model{WeightsMiB: m.Fit.WeightsMiB, Python: true},
	}
}

func (t *modelTest) begin(stage string) {
	t.stage, t.stageBegan = stage, time.Now()
	t.progress("run-model: " + stage)
}

// timeStage runs a stage that takes the model to a state, and returns its seconds.
func (t *modelTest) timeStage(ctx context.Context, stage string, act modelAction, state string) (float64, error) {
	t.begin(stage)
	seconds, err := t.transition(ctx, act, state)
	if err == nil {
		t.times = append(t.times, fmt.Sprintf("%s %.2f s", stage, seconds))
	}
	return seconds, err
}

func (t *modelTest) timesSoFar() string {
	if t.times == nil {
		return "no stage had passed"
	}
	return "passed before: " + strings.Join(t.times, ", ")
}

func (t *modelTest) run(ctx context.Context) (Result, error) {
	t.describeEngine(apitype.Model{})
	if t.fit.CannotSleep != "" {
		t.begin("earlier sleep or wake")
		return Result{}, errors.New("it cannot sleep: " + t.fit.CannotSleep)
	}
	started, err := t.start(ctx)
	if err != nil {
		return Result{}, err
	}
	if slices.ContainsFunc(t.report.GPUs, func(g GPU) bool { return g.Unified && slices.Contains(started.devices, g.UUID) }) {
		return warn("the model answers; this GPU's memory is the host's, where a sleep would free nothing, "+
			"so a swap stops the engine, whose start took %.1f s", started.StartS), nil
	}
	sleep, err := t.timeStage(ctx, "first sleep", t.API.SleepModel, "asleep")
	// An engine that can sleep has an assumed switch time.
	if e := t.engineOf(ctx, t.name); err == nil && e.OnDisk || errors.Is(err, errStayedAwake) && e.AssumedSwitchS > 0 {
		if finding := describeShortRAM(e, t.fit); finding != "" {
			return t.restWithoutRAM(ctx, e, finding)
		}
	}
	if err != nil {
		if m := t.current(ctx); m.Fit != nil && m.Fit.CannotSleep != "" {
			return Result{}, fmt.Errorf("%w: %s", err, m.Fit.CannotSleep)
		}
		return Result{}, fmt.Errorf("%w (a sleep needs the engine's support, and no requests)", err)
	}
	if t.wasCold {
		t.addTime("first-sleep", sleep, t.size.ExpectedTimes().FirstSleep)
	}
	return t.swap(ctx, started, sleep)
}

// start makes the model awake, unless it is.
func (t *modelTest) start(ctx context.Context) (placedEngine, error) {
	if _, err := t.timeStage(ctx, "start", t.API.LoadModel, "awake"); err != nil {
		return placedEngine{}, err
	}
	e := t.engineOf(ctx, t.name)
	if !t.wasCold {
		t.times = nil // Nothing had to be started.
	}
	t.size.Devices = e.Devices
	t.describeEngine(t.current(ctx))
	if assumed := t.size.ExpectedTimes().Start; e.StartS != assumed.Seconds() { // A server that has adopted the engine has only the estimate.
		t.addTime("start", e.StartS, assumed)
	}
	return e, nil
}

// current returns the model's present state. On error, the next request fails too.
func (t *modelTest) current(ctx context.Context) apitype.Model {
	m, _ := t.API.Model(ctx, t.name)
	return m
}

// swap goes on from the first sleep, which took so many seconds.
func (t *modelTest) swap(ctx context.Context, started placedEngine, sleep float64) (Result, error) {
	wake, err := t.timeStage(ctx, "first wake", t.API.LoadModel, "awake")
	if err != nil {
		return Result{}, err
	}
	t.addGPUMemory(t.current(ctx), t.engineOf(ctx, t.name))
	pause, err := t.awaitPauseCheck(ctx)
	if err != nil {
		return Result{}, err
	}

	assumed := t.size.ExpectedTimes()
	expectedSleep := fmt.Sprintf("%.1f s for a first sleep", assumed.FirstSleep.Seconds())
	disk := "its weights cannot rest on disk, which needs vLLM 0.36 and plain weights"
	if started.ReloadS > 0 {
		if disk, err = t.restOnDisk(ctx, started); err != nil {
			return Result{}, err
		}
		// The engine may have had a copy of its weights before. Now it has none, so this sleep copies them all.
		if sleep, wake, err = t.cycle(ctx, "sleep after a reload", "wake after that"); err != nil {
			return Result{}, err
		}
		t.addTime("sleep-after-reload", sleep, assumed.FirstSleep)
	} else if !t.wasCold {
		expectedSleep += fmt.Sprintf(" or %.1f s for a later one", assumed.Sleep.Seconds())
	}
	repeated, repeatedWake, err := t.cycle(ctx, "repeated sleep", "repeated wake")
	if err != nil {
		return Result{}, err
	}
	t.addRepeatedSwap(t.current(ctx), repeated, repeatedWake)
	if started.ReloadS > 0 {
		var loaders string
		loaders, err = t.compareLoaders(ctx)
		disk += "; " + loaders
	}
	result := ok("an engine of %d MiB answers the same after sleeping in %.1f s and waking in %.1f s (expected: %s, and %.1f s); "+
		"the next sleep, with its weights in host memory already, takes %.2f s, so a switch takes %.2f s (assumed: %.2f s); %s; %s",
		started.AwakeMiB, sleep, wake, expectedSleep, assumed.Wake.Seconds(), repeated, repeated+repeatedWake, started.AssumedSwitchS, pause, disk)
	return withSwitchFinding(result, repeated+repeatedWake, started.AssumedSwitchS), err
}

// withSwitchFinding warns of a switch that is far slower than assumed. The limits are our choice: they allow for a slower
// PCIe link, and for a fixed cost that matters only beside a tiny model's.
func withSwitchFinding(r Result, seconds, assumed float64) Result {
	const maxFactor, maxExtraSeconds = 3, 3
	if assumed > 0 && seconds > max(maxFactor*assumed, assumed+maxExtraSeconds) {
		r.Level = Warn
		r.Text = fmt.Sprintf("swaps are %.0f times slower than the simulator assumes, so its savings do not hold here; %s", seconds/assumed, r.Text)
	}
	return r
}

// cycle times a sleep in RAM and the wake from it.
func (t *modelTest) cycle(ctx context.Context, sleepStage, wakeStage string) (sleep, wake float64, err error) {
	if sleep, err = t.timeStage(ctx, sleepStage, t.API.SleepModel, "asleep"); err != nil {
		return 0, 0, fmt.Errorf("%w (a sleep needs free RAM, and no requests)", err)
	}
	e := t.engineOf(ctx, t.name)
	t.addMemory("ram-asleep", e.HostMiB-e.OffloadMiB, t.size.ProcessMiB()+t.size.WeightsMiB)
	wake, err = t.timeStage(ctx, wakeStage, t.API.LoadModel, "awake")
	return sleep, wake, err
}

// restOnDisk times a sleep without a copy of the weights, unless the engine is in one, and the reload.
func (t *modelTest) restOnDisk(ctx context.Context, e placedEngine) (string, error) {
	if !e.OnDisk {
		seconds, err := t.timeStage(ctx, "sleep to disk", t.API.SleepModelToDisk, "asleep")
		if err != nil {
			return "", err
		}
		t.addTime("sleep-to-disk", seconds, cost.DiscardTime)
	}
	seconds, err := t.timeStage(ctx, "reload from disk", t.API.LoadModel, "awake")
	if err != nil {
		return "", err
	}
	t.addTime("reload", seconds, t.size.ExpectedTimes().Reload)
	return describeReload(e.ModelEngine, seconds), nil
}

// awaitPauseCheck returns the result of the check that a worker makes across an operator's sleep, and ends after the wake.
func (t *modelTest) awaitPauseCheck(ctx context.Context) (string, error) {
	t.begin("pause in mid-answer")
	for deadline := time.Now().Add(reportDelay); ; time.Sleep(20 * time.Millisecond) {
		m, err := t.API.Model(ctx, t.name)
		switch {
		case err != nil:
			return "", err
		case m.PauseCheck == apitype.PauseFailed:
			return "", errors.New("a pause in mid-answer has failed its check, so swaps wait for running requests" + causeOfPauseCheck(m, "without the host cache: "))
		case m.PauseCheck == apitype.PausePassed:
			return "answers go on rightly after a pause in mid-answer", nil
		case m.PauseCheck == "":
			return "it is never paused in mid-answer, which needs text generation, and vLLM 0.32 or SGLang 1.0", nil
		case m.PauseCheck == apitype.PauseUnchecked || time.Now().After(deadline):
			return "the check of a pause in mid-answer could not tell" + causeOfPauseCheck(m, "used unchecked, because "), nil
		}
	}
}

// causeOfPauseCheck returns what models show says after an opening, as an addition to a message. Only the cause of a
// failure may quote the engine.
func causeOfPauseCheck(m apitype.Model, opening string) string {
	if m.Fit != nil {
		if _, cause, found := strings.Cut(m.Fit.Summary, opening); found {
			cause, _, _ = strings.Cut(firstLine(cause), ". ")
			return ": " + strings.TrimSuffix(cause, ".")
		}
	}
	return " (gpupool models show says why)"
}

// compareLoaders times a reload with vLLM's default loader and with a fast one, and leaves the model awake. A loader that
// fails is no fault of the model, which need not use it. The text quotes no engine, whose errors may name paths.
func (t *modelTest) compareLoaders(ctx context.Context) (string, error) {
	var times []string
	for _, loader := range []string{"instanttensor", "auto"} {
		try := func(ctx context.Context, name string) (apitype.Model, error) {
			return t.API.TryModelLoader(ctx, name, loader)
		}
		t.begin("trial of the loader " + loader)
		_, err := t.transition(ctx, try, "asleep")
		if refusal, ok := errors.AsType[*client.Error](err); ok && refusal.Status == http.StatusConflict {
			return "loaders were not compared: " + refusal.Error(), nil
		} else if err != nil {
			return "", err
		}
		seconds, failure := t.transition(ctx, t.API.LoadModel, "awake")
		if failure != nil {
			_, err = t.timeStage(ctx, "restart after that loader had failed", t.API.LoadModel, "awake")
			return fmt.Sprintf("--load-format %s failed, so the engine was started again (%s; see gpupool models logs)", loader, ErrorKind(failure.Error())), err
		}
		if loader == "instanttensor" {
			t.addTime("fast-reload", seconds, t.size.ExpectedTimes().Reload)
		}
		times = append(times, fmt.Sprintf("%.1f s", seconds))
	}
	return fmt.Sprintf("a reload takes %s with --load-format instanttensor, which bypasses the page cache, and %s with the default loader",
		times[0], times[1]), nil
}

// transition calls act once, then polls until the model is in the given state. It returns the elapsed seconds.
// It puts no model to sleep that is in use.
func (t *modelTest) transition(ctx context.Context, act modelAction, state string) (float64, error) {
	if state == "asleep" && t.isInUse(ctx, t.name) {
		return 0, errInUse
	}
	began := time.Now()
	initial, err := t.API.Model(ctx, t.name)
	hadEngine := len(initial.Copies) > 0
	for err == nil {
		var m apitype.Model
		m, err = act(ctx, t.name)
		act = t.API.Model // Later rounds only poll.
		hadEngine = hadEngine || len(m.Copies) > 0
		// The model is still changing while it loads, or while any of its replicas (Copies) moves to another state.
		changing := m.Loading || slices.ContainsFunc(m.Copies, func(c apitype.ModelCopy) bool { return c.Changes != "" })
		switch {
		case err != nil: // This ends the loop.
		case !hadEngine && len(t.freeGPUs) == 0 && time.Since(began) > 2*reportDelay:
			err = errNoMemoryLeft
		case !changing && m.State == "awake" && state == "asleep" && m.Reason == "" && time.Since(began) > reportDelay:
			err = errStayedAwake
			if t.isInUse(ctx, t.name) { // A request has kept it awake, or has woken it.
				err = errInUse
			}
		case m.State == "cold" && initial.State != "cold" || // Its engine has stopped.
			!changing && m.State != state && time.Since(began) > reportDelay: // It has settled in another state.
			err = fmt.Errorf("it is %s instead of %s. %s", m.State, state, m.Reason)
		case !changing && m.State == state:
			return time.Since(began).Seconds(), nil
		}
		time.Sleep(20 * time.Millisecond)
	}
	return 0, err
}
