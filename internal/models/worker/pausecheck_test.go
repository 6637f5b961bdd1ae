package worker

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/models/worker/protocol"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

// patientHealthInterval lets a trial begin on any machine.
const patientHealthInterval = 5 * time.Minute

// passedPause is what a server sends once an engine like this has passed the check.
func passedPause(s protocol.Status) protocol.PauseChecks {
	return protocol.PauseChecks{{Result: apitype.PausePassed, Version: s.Version}}
}

// verdict takes an engine through a sleep and a wake, and waits for the result of the check.
func (h *harness) verdict(e protocol.Engine) protocol.Status {
	h.t.Helper()
	h.move(e, awake)
	h.move(e, asleep)
	h.move(e, awake)
	return h.await(e.ReplicaName, func(s protocol.Status) bool { return s.PauseCheck.Result != apitype.PausePending })
}

func TestPauseIsChecked(t *testing.T) {
	for _, c := range []struct{ kind, fault, want string }{
		{"vllm", "none", apitype.PausePassed},
		{"sglang", "none", apitype.PausePassed},
		{"vllm", "loses a token", apitype.PauseFailed},
		{"vllm", "repeats a token", apitype.PauseFailed},
		{"vllm", "erased cache", apitype.PauseFailed},
		{"sglang", "aborts", apitype.PauseFailed},
		{"vllm", "thinks", apitype.PauseUnchecked},
		{"vllm", "stops copying", apitype.PauseUnchecked},
	} {
		t.Run(c.kind+" "+c.fault, func(t *testing.T) {
			t.Parallel()
			h, e := newHarness(t, Options{HealthInterval: patientHealthInterval}), mock(c.kind, "m", "MOCK_FAULT="+c.fault)
			s := h.move(e, awake)
			if s.PauseCheck.Result != apitype.PausePending || s.CanSleepMidRequest {
				t.Errorf("before the check: got %+v", s)
			}
			s = h.verdict(e)
			unittest.Equal(t, "result", s.PauseCheck.Result, c.want)
			unittest.Equal(t, "sleeps, pauses", []bool{s.CanSleep, s.CanSleepMidRequest}, []bool{true, c.want != apitype.PauseFailed})
			unittest.Equal(t, "after another sleep", h.verdict(e).PauseCheck, s.PauseCheck)
			unittest.Equal(t, "trials", h.awaitLog("check of the pause", 1), 1)
		})
	}
}

func TestPauseVerdictsOfOtherWorkers(t *testing.T) {
	h, e := newHarness(t, Options{HealthInterval: patientHealthInterval}), mock("vllm", "m")
	e.PauseChecks = protocol.PauseChecks{{Result: apitype.PauseFailed, Version: "0.33.0"}}
	unittest.Equal(t, "on another version", h.move(e, awake).PauseCheck.Result, apitype.PausePending)
	e.PauseChecks = protocol.PauseChecks{{Result: apitype.PausePassed, Version: "0.35.0"}}
	unittest.Equal(t, "pauses at once", h.move(e, awake).CanSleepMidRequest, true)
	unittest.Equal(t, "while it sleeps", h.move(e, asleep).PauseCheck.Result, apitype.PausePassed)

	h.move(e, awake)
	e.CheckRevision = h.revision
	unittest.Equal(t, "when asked to check again", h.move(e, asleep).PauseCheck.Result, apitype.PausePending)

	h.move(e, awake)
	e.PauseChecks[0].Result, e.Busy = apitype.PauseFailed, true
	h.want(as(e, asleep))
	h.await("m", func(s protocol.Status) bool { return s.SleepRefused })
}

func TestStoppingEngineKeepsItsVerdict(t *testing.T) {
	t.Parallel()
	h, e := newHarness(t, Options{HealthInterval: patientHealthInterval}), mock("vllm", "m", "MOCK_FAULT=loses a token")
	verdict := h.verdict(e).PauseCheck
	h.want()
	h.eventually("its end", func() bool { return len(h.report().Engines) == 0 })

	h.mu.Lock()
	defer h.mu.Unlock()
	var whileStopping []protocol.PauseCheck
	for _, r := range h.past {
		if r.Revision == h.revision && len(r.Engines) > 0 {
			whileStopping = append(whileStopping, r.Engines[0].PauseCheck)
		}
	}
	unittest.Equal(t, "verdicts", slices.Compact(whileStopping), []protocol.PauseCheck{verdict})
}

func TestEngineThatDiesOfAPauseStillSleeps(t *testing.T) {
	h, e := newHarness(t, Options{HealthInterval: patientHealthInterval}), mock("sglang", "m", "MOCK_FAULT=dies pausing")
	var s protocol.Status
	for range repeatedFailures {
		h.move(e, awake)
		h.want(as(e, asleep))
		s = h.await("m", at(cold))
		h.move(e, awake)
		h.move(e, asleep)
	}
	unittest.Contains(t, "reason", s.PauseCheck.Why, "illegal memory access")
	if s = h.move(e, awake); !s.CanSleep || s.CanSleepMidRequest {
		t.Errorf("got %+v, want sleeps between requests", s)
	}
}

func TestTrialIsNoInheritedRequest(t *testing.T) {
	h, e := newHarness(t, Options{HealthInterval: patientHealthInterval}), mock("vllm", "m")
	h.move(e, awake)
	h.move(e, asleep)
	_, err := h.in.Write([]byte(`{"term":"next"}` + "\n"))
	unittest.Equal(t, "writing", err, nil)
	h.eventually("the new term", func() bool { return h.report().Term == "next" })
	unittest.Equal(t, "inherited", h.report().Engines[0].Inherited, 0)
}

func TestWhatTrialsSettle(t *testing.T) {
	outcomes := map[rune]engine.Copy{'i': engine.CopyIntact, 'd': engine.CopyDamaged, 'm': engine.CopyMissed, 'u': engine.CopyUnable}
	for trials, want := range map[string]string{
		"ium":         "passed.",
		"ddi":         "failed.",
		"dii iii":     "pending passed.",
		"dmm mmm dmm": "pending pending failed.",
		"duu uuu uuu": "pending pending unchecked.",
		"mmm muu mmm": "unchecked unchecked unchecked.",
		"uuu":         "unchecked.",
	} {
		var watch pauseWatch
		var got []string
		for trial := range strings.FieldsSeq(trials) {
			var lists []engine.Copy
			for _, letter := range trial {
				lists = append(lists, outcomes[letter])
			}
			result, _ := watch.observe(lists)
			if watch.settled {
				result += "."
			}
			got = append(got, result)
		}
		unittest.Equal(t, trials, strings.Join(got, " "), want)
	}
}

func TestUncheckedPauseSaysWhy(t *testing.T) {
	for first, want := range map[engine.Copy]string{engine.CopyDamaged: "went wrong at a pause", engine.CopyMissed: "too few"} {
		var watch pauseWatch
		result, why := watch.observe([]engine.Copy{first})
		for !watch.settled {
			result, why = watch.observe([]engine.Copy{engine.CopyMissed})
		}
		unittest.Equal(t, "the result", result, apitype.PauseUnchecked)
		unittest.Contains(t, "the reason", why, want)
	}
}

func TestOperatorsSleepRepeatsTrialsThatWereTooSlow(t *testing.T) {
	for outcome, want := range map[engine.Copy]bool{engine.CopyMissed: true, engine.CopyUnable: false, engine.CopyIntact: false} {
		var watch pauseWatch
		result := apitype.PausePending
		for watch.wantsTrial(result, false /* isAskedFor */) {
			result, _ = watch.observe([]engine.Copy{outcome})
		}
		unittest.Equal(t, "another trial when it is "+result, watch.wantsTrial(result, true /* isAskedFor */), want)
	}
}
