package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
)

// The main job: two copies of a model take turns on one GPU. Their requests copy lists of words, because batching changes
// free text. A control, sent before the copy has ever slept, shows how far the model copies a list rightly by itself.

// turnsTime is how long requests are sent. Tests shorten it with turnsVariable.
const (
	turnsTime     = 3 * time.Minute
	turnsVariable = "GPUPOOL_TEST_REPORT_TURNS"
)

func loadTime(usual time.Duration) time.Duration {
	duration, _ := time.ParseDuration(os.Getenv(turnsVariable)) // It is 0 unless a test sets it.
	return cmp.Or(duration, usual)
}

const (
	// A long answer outlasts the other copy's TTFT limit, so that a swap has to pause it.
	longAnswerTime             = 2 * ttftLimit
	shortAnswer, longestAnswer = 300, 6000 // tokens

	// damagedAnswers is how many must be damaged to fail the step. Rounding can damage one.
	damagedAnswers = 2

	// maxLatePercent is what remains of the 95 % of good requests for which the savings are computed.
	maxLatePercent = 5
)

// startCopies leaves one GPU in service, and starts both copies there.
func (r *run) startCopies(ctx context.Context) doctor.Result {
	s := r.server
	if !slices.ContainsFunc(r.report.Figures, func(f doctor.Figure) bool { return f.Name == "start" }) {
		return notTested("the model did not start in run-model")
	}
	s.cancelTasks(ctx) // doctor has unloaded the model, but its worker may still hold another GPU.
	for _, g := range r.gpus[1:] {
		if _, err := s.api.JudgeGPU(ctx, g.UUID, "cordon", "the copies are to share one GPU"); err != nil {
			return failure("cordoning the other GPUs", err)
		}
	}
	if err := r.addModel(ctx, second); err != nil {
		return failure("gpupool models add", err)
	}
	for _, name := range []string{first, second} {
		if err := s.load(ctx, name); err != nil {
			return failure("the start of the "+name+" copy", err)
		}
	}
	e, size := s.engineOf(ctx, second), r.model.memory()
	r.report.AddFigure("later-start", fmt.Sprintf("%.2f s", e.StartS), fmt.Sprintf("%.2f s", size.ExpectedTimes().Start.Seconds()))
	if mib := e.HostMiB - e.OffloadMiB; mib != size.ProcessMiB() { // Otherwise it is still the estimate.
		r.report.AddFigure("ram-awake", fmt.Sprint(mib, " MiB"), fmt.Sprint(size.ProcessMiB(), " MiB"))
	}
	return said(doctor.OK, "two copies of %s have started on GPU %d", r.model.name(), r.gpus[0].Index)
}

// controlledList is a list of words, and how much of an answer to it can be judged.
type controlledList struct {
	engine.CopyTask
	judgedBytes int // 0 if the model does not copy it
}

// control asks the second copy for each list. It returns the length of a long answer too.
func (s *server) control(ctx context.Context) (lists []controlledList, longTokens int, _ error) {
	_, step, err := s.timeRequests(ctx, shortPrompt, second)
	if err != nil {
		return nil, 0, err
	}
	longTokens = min(max(int(longAnswerTime/max(step, 1)), shortAnswer), longestAnswer)
	tasks := engine.DrawCopyTasks()
	lists = make([]controlledList, len(tasks))
	errs := make([]error, len(tasks))
	var all sync.WaitGroup
	for i, task := range tasks {
		all.Go(func() {
			a := s.ask(ctx, request{second, task.Prompt, rand.Text(), longTokens})
			lists[i], errs[i] = newControlledList(task, a.text), a.err
		})
	}
	all.Wait()
	return lists, longTokens, cmp.Or(errs...)
}

func newControlledList(task engine.CopyTask, control string) controlledList {
	right := task.RightBytes(control)
	if right < len(control) { // In another batch, the model may stray somewhat earlier.
		right /= 2
	}
	const leastBytes = 100 // about half a list
	if right < leastBytes {
		right = 0
	}
	return controlledList{task, right}
}

// tally counts the requests of the step, and what the server did meanwhile.
type tally struct {
	requests, good, failed        int
	judged, damaged, fromItsStart int
	wakes, coldStarts, paused     int

	mayNotPause   bool // the load is too light to force a pause
	firstError    error
	engineFailure string
}

func (t *tally) add(a answer, list controlledList, tokens int) {
	t.requests++
	if a.err != nil {
		t.failed++
		t.firstError = cmp.Or(t.firstError, a.err)
		return
	}
	right := list.RightBytes(a.text)
	// Each token of a copy has text, so a shorter answer has had only special tokens from some point on.
	isDamaged := right < min(max(len(a.text), tokens), list.judgedBytes)
	if list.judgedBytes > 0 {
		t.judged++
	}
	switch {
	case isDamaged:
		t.damaged++
		if right < len(" word") {
			t.fromItsStart++
		}
	case a.Good():
		t.good++
	}
}

func (r *run) takeTurns(ctx context.Context) doctor.Result {
	s := r.server
	lists, longTokens, err := s.control(ctx)
	if err != nil {
		return failure("the control before the swaps", err)
	}
	r.lists = lists
	for name, other := range map[string]string{first: second, second: first} { // Small copies would both stay awake.
		update := apitype.ModelUpdate{Fields: []string{"unloads"}, Spec: apitype.ModelSpec{Name: name, Unloads: []string{other}}}
		if _, err := s.api.UpdateModel(ctx, name, update); err != nil {
			return failure("gpupool models set --unloads", err)
		}
	}
	if s.engineOf(ctx, first).State == "awake" { // The setting takes effect only at a wake.
		_, _ = s.api.SleepModel(ctx, first)
		if e := s.engineOf(ctx, first); e.State == "awake" && e.Changes == "" { // It cannot sleep here.
			_, _ = s.api.UnloadModel(ctx, first)
		}
	}
	began := time.Now()
	t := s.sendRequests(ctx, loadTime(turnsTime), lists, longTokens)
	s.countSwaps(context.WithoutCancel(ctx), began, &t)
	result := t.result(time.Since(began))
	if ctx.Err() != nil {
		result.Text += "; it was interrupted"
		return result
	}
	if e := s.engineOf(ctx, second); t.wakes > 0 && !e.OnDisk && e.HostMiB-e.OffloadMiB > r.model.weightsMiB/2 {
		r.asleepMiB = e.HostMiB - e.OffloadMiB
	}
	if result.Level != doctor.Fail {
		r.measureHostCache(ctx, second)
		r.measureStop(ctx, first)
		r.measureStop(ctx, second)
	}
	return result
}

// sendRequests gives each copy three clients of short answers and one of long ones, which think for up to 2 s between them.
func (s *server) sendRequests(ctx context.Context, duration time.Duration, lists []controlledList, longTokens int) (t tally) {
	end := time.Now().Add(duration)
	var mu sync.Mutex
	var clients sync.WaitGroup
	for _, model := range []string{first, second} {
		for _, tokens := range []int{shortAnswer, shortAnswer, shortAnswer, longTokens} {
			clients.Go(func() {
				for i := 0; time.Now().Before(end); i++ {
					list := lists[i%len(lists)]
					a := s.ask(ctx, request{model, list.Prompt, rand.Text(), tokens})
					if ctx.Err() != nil {
						return
					}
					mu.Lock()
					t.add(a, list, tokens)
					mu.Unlock()
					time.Sleep(mathrand.N(2 * time.Second))
				}
			})
		}
	}
	clients.Wait()
	return t
}

// countSwaps adds what the server has recorded since a time.
func (s *server) countSwaps(ctx context.Context, since time.Time, t *tally) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	activity, err := s.activity(ctx)
	for _, span := range activity.Spans {
		switch {
		case span.From.Before(since):
		case span.State == "waking":
			t.wakes++
		case span.State == "starting":
			t.coldStarts++
		}
	}
	for logged, logErr := range s.api.ModelRequests(ctx, "1h") {
		if err = cmp.Or(err, logErr); logged.PausedS > 0 && !logged.At.Before(since) {
			t.paused++
		}
	}
	for _, name := range s.models {
		m, modelErr := s.api.Model(ctx, name)
		err = cmp.Or(err, modelErr)
		for _, change := range m.Transitions {
			if change.Reason == event.Failed && change.At.After(since) {
				t.engineFailure = cmp.Or(t.engineFailure, change.Detail)
			}
		}
	}
	if err != nil {
		t.engineFailure = "the server does not answer: " + err.Error()
	}
}

func (s *server) activity(ctx context.Context) (activity apitype.ModelActivity, _ error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.URL+"/v1/model-activity?minutes=60", nil)
	if err != nil {
		return activity, err
	}
	req.Header.Set("Authorization", "Bearer "+s.token)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return activity, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return activity, errors.New("it answered " + resp.Status)
	}
	err = json.NewDecoder(resp.Body).Decode(&activity)
	return activity, err
}

// result says what went wrong first, and then gives the counts. It quotes no error.
func (t *tally) result(took time.Duration) doctor.Result {
	level := doctor.OK
	var findings []string
	note := func(l doctor.Level, format string, args ...any) {
		findings = append(findings, fmt.Sprintf(format, args...))
		if level != doctor.Fail {
			level = l
		}
	}
	if t.wakes+t.coldStarts == 0 && t.failed == 0 {
		note(doctor.Warn, "not tested: no swap took place")
	}
	if t.damaged > 0 {
		note(map[bool]doctor.Level{true: doctor.Fail, false: doctor.Warn}[t.damaged >= damagedAnswers],
			"wrong answers after swaps, unlike the control before them: %d from the first word, and %d from their middle", t.fromItsStart, t.damaged-t.fromItsStart)
	}
	if t.engineFailure != "" {
		note(doctor.Fail, "an engine failed during the swaps: %s", doctor.ErrorKind(t.engineFailure))
	}
	if t.firstError != nil {
		note(doctor.Fail, "a request failed during the swaps: %s", doctor.ErrorKind(t.firstError.Error()))
	}
	switch {
	case t.wakes == 0 && t.coldStarts > 0:
		note(doctor.Warn, "no engine slept and woke, so sleeps and pauses are not tested")
	case t.wakes > 0 && t.paused == 0 && !t.mayNotPause:
		note(doctor.Warn, "no answer was paused, so pauses are not tested")
	}
	if t.judged == 0 && t.requests > t.failed {
		note(doctor.Warn, "answers could not be judged, because the model does not copy the words even without a swap")
	}
	late := t.requests - t.good - t.damaged - t.failed
	if 100*late > maxLatePercent*t.requests {
		note(doctor.Warn, "%d %% of the answers missed the default SLOs, so swapping saves less here than the simulator says", 100*late/t.requests)
	}
	findings = append(findings, fmt.Sprintf("%d requests in %.0f s: %d good, %d late, %d damaged (of %d judged), %d failed; swaps: %d by a wake, %d by a cold start; paused answers: %d",
		t.requests, took.Seconds(), t.good, late, t.damaged, t.judged, t.failed, t.wakes, t.coldStarts, t.paused))
	return said(level, "%s", strings.Join(findings, "; "))
}
