package loadtest

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// coldServer has one model, and calls onLoad for the first request that arrives while another is being served.
type coldServer struct {
	engine
	onLoad func() error
	loaded atomic.Bool
}

func (s *coldServer) ModelList(context.Context) (apitype.ModelList, error) {
	return apitype.ModelList{Data: []apitype.Model{{ID: "m"}}}, nil
}

func (s *coldServer) ChatCompletion(ctx context.Context, request any) (io.ReadCloser, error) {
	if len(s.slots) > 0 && !s.loaded.Swap(true) {
		if err := s.onLoad(); err != nil {
			return nil, err
		}
	}
	return s.engine.ChatCompletion(ctx, request)
}

func replayCold(t *testing.T, onLoad func() error) *ReplayResult {
	t.Helper()
	s := &coldServer{engine: engine{slots: make(chan struct{}, 100), ttft: time.Second}, onLoad: onLoad}
	var sent, planned int
	r, err := Replay(t.Context(), s, ReplayOptions{QPS: 2, Duration: time.Minute, Seed: 1, Progress: func(done, total int) {
		sent++
		planned = total
		if done != sent {
			t.Errorf("request %d is reported as %d", sent, done)
		}
	}})
	if err != nil || !s.loaded.Load() || sent != planned {
		t.Fatalf("got %v after %d of %d requests; some overlapped: %t", err, sent, planned, s.loaded.Load())
	}
	return r
}

func TestReplayDoesNotScoreWarmUpLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := replayCold(t, func() error {
			time.Sleep(time.Minute)
			return nil
		})
		if r.Measured.Good != 1 || !r.Passed() {
			t.Errorf("got %+v, want only good requests", r.Measured)
		}
	})
}

func TestReplayCountsWarmUpFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := replayCold(t, func() error { return errors.New("out of memory") })
		if r.Measured.Failed != 1 || r.Passed() || !strings.Contains(strings.Join(r.Notes, "\n"), "out of memory") {
			t.Errorf("got %+v, want one failure with its reason", r)
		}
	})
}

// startingServer lets requests time out, as the client does, until its model is ready.
type startingServer struct {
	coldServer
	readyAt time.Time
}

func (s *startingServer) ChatCompletion(ctx context.Context, request any) (io.ReadCloser, error) {
	if time.Now().Before(s.readyAt) {
		time.Sleep(2 * time.Minute)
		return nil, context.DeadlineExceeded
	}
	return s.engine.ChatCompletion(ctx, request)
}

func TestReplayWaitsForSlowStarts(t *testing.T) {
	for takes, want := range map[time.Duration]error{15 * time.Minute: nil, 2 * time.Hour: context.DeadlineExceeded} {
		synctest.Test(t, func(t *testing.T) {
			s := &startingServer{readyAt: time.Now().Add(takes)}
			s.slots = make(chan struct{}, 1)
			if _, err := new(ReplayResult).startModels(t.Context(), s, nil); !errors.Is(err, want) {
				t.Errorf("a start of %s: got %v, want %v", takes, err, want)
			}
		})
	}
}
