package loop

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/core/engine"
)

// publishEvents adds n events to the feed, one commit at a time.
func publishEvents(h *Loop, n int) {
	for range n {
		h.feed.publish([]Event{{Seq: h.LastEvent() + 1}})
	}
}

func TestWatch(t *testing.T) {
	h := &Loop{feed: feed{last: 10, changed: make(chan struct{})}}
	publishEvents(h, 3)
	for _, tc := range []struct {
		name             string
		after, wantAfter uint64
		want             []Event
	}{
		{"before the restart", 4, 10, []Event{{Seq: 11}, {Seq: 12}, {Seq: 13}}},
		{"retained", 12, 12, []Event{{Seq: 13}}},
		{"up to date", 13, 13, nil},
		{"ahead of a restored journal", 99, 13, nil},
	} {
		if got := h.Watch(tc.after); got.After != tc.wantAfter || got.Last != 13 || !slices.Equal(got.Events, tc.want) {
			t.Errorf("%s: got %+v, want %v after %d", tc.name, got, tc.want, tc.wantAfter)
		}
	}
	publishEvents(h, 3*retainedEvents)
	got := h.Watch(0)
	if n := len(got.Events); n < retainedEvents || n > 2*retainedEvents+1 || got.Events[0].Seq != got.After+1 {
		t.Errorf("%d events from %d on are retained after %d", n, got.Events[0].Seq, got.After)
	}
}

func TestAwaitResynchronisesAfterGap(t *testing.T) {
	h := &Loop{feed: feed{changed: make(chan struct{})}}
	var got []uint64
	err := h.Await(t.Context(), func(ev Event) (bool, error) {
		got = append(got, ev.Seq)
		switch len(got) {
		case 1:
			publishEvents(h, 1)
		case 2:
			publishEvents(h, 3*retainedEvents)
		case 3:
			publishEvents(h, 1)
			h.feed.close()
		}
		return false, nil
	})
	if want := []uint64{0, 1, 0, 3*retainedEvents + 2}; !slices.Equal(got, want) || !errors.Is(err, errStopped) {
		t.Errorf("got events %v and %v, want %v and errStopped", got, err, want)
	}
	if err := h.Await(t.Context(), func(Event) (bool, error) { return true, nil }); err != nil {
		t.Errorf("a condition that holds already gave %v", err)
	}
}

func TestEventsNameTaskAndTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newWorld(t, "1xH100-80GB").start()
		l.setUp()
		from := l.LastEvent()
		out, err := l.Submit(t.Context(), engine.Submit{Spec: spec("1/7", "1s")})
		if err != nil || out.Task.ID != 1 || out.Task.State != "starting" {
			t.Fatalf("Submit returned %+v, %v", out, err)
		}
		after(5 * time.Second)
		events := l.Watch(from).Events
		if len(events) == 0 {
			t.Error("no events were published")
		}
		for i, ev := range events {
			if want := from + 1 + uint64(i); ev.Seq != want || ev.Task != 1 || ev.Tenant != "a" {
				t.Errorf("got %+v, want event %d about task 1 of tenant a", ev, want)
			}
		}
		_ = l.end()
	})
}
