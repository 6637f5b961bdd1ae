package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

func TestPanic(t *testing.T) {
	var log bytes.Buffer
	s := &server{Config: Config{Log: slog.New(slog.NewTextHandler(&log, nil))}}
	srv := httptest.NewServer(s.recordRequests(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/late" {
			_, _ = w.Write([]byte("half an answer"))
			_ = http.NewResponseController(w).Flush()
		}
		panic("planted")
	})))
	defer srv.Close()
	resp, err := srv.Client().Get(srv.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	var p apitype.Problem
	if err := json.NewDecoder(resp.Body).Decode(&p); err != nil || resp.StatusCode != 500 || p.Code != "internal" || strings.Contains(p.Detail, "planted") {
		t.Errorf("a panic gave %d %+v, %v", resp.StatusCode, p, err)
	}
	late, err := srv.Client().Get(srv.URL + "/late")
	if err != nil {
		t.Fatal(err)
	}
	defer late.Body.Close()
	if _, err := new(bytes.Buffer).ReadFrom(late.Body); err == nil {
		t.Error("a response truncated by a panic looks complete")
	}
	srv.Close() // This waits for the handlers, which write the log.
	if n := strings.Count(log.String(), "panic=planted"); n != 2 || !strings.Contains(log.String(), "internal_test.go") {
		t.Errorf("the log holds %d panics, want 2 with their stacks:\n%s", n, log.String())
	}
}

// FuzzTokenID: a token has the ID that it was made with, and any text has one.
func FuzzTokenID(f *testing.F) {
	for _, s := range []string{"", "gpt_a_b_c", "gpa_x", "gpk_", "gpk_a", "gpk__b", "team_a"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if got := tokenID(newSecret(text)); got != text {
			t.Errorf("a token made with ID %q has ID %q", text, got)
		}
		if id := tokenID(text); strings.HasPrefix(text, "gpk_") && !strings.HasPrefix(text, "gpk_"+id) {
			t.Errorf("tokenID(%q) = %q, which is not its prefix", text, id)
		}
	})
}

// TestRedactFact checks that events do not reveal other tenants' victims and preemptors.
func TestRedactFact(t *testing.T) {
	for _, tc := range []struct{ full, redacted engine.Fact }{
		{engine.ReservationSet{Task: 1, ReclaimVictims: []work.TaskID{2}}, engine.ReservationSet{Task: 1}},
		{engine.RestartPlanned{Task: 1, PlannedRestart: engine.RestartPlan{Preemptor: 2}}, engine.RestartPlanned{Task: 1}},
		{engine.Suspending{Preemptor: 2}, engine.Suspending{}},
		{engine.ReleaseRequested{Preemptor: 2}, engine.ReleaseRequested{}},
	} {
		if got := redactFact(tc.full, tenantCaller("a")); !reflect.DeepEqual(got, tc.redacted) {
			t.Errorf("a tenant sees %+v, want %+v", got, tc.redacted)
		}
		if got := redactFact(tc.full, adminCaller()); !reflect.DeepEqual(got, tc.full) {
			t.Errorf("an admin sees %+v, want %+v", got, tc.full)
		}
	}
}

func TestRetryAfterRoundsUp(t *testing.T) {
	for d, want := range map[time.Duration]int{0: 0, time.Millisecond: 1, time.Second: 1, 1001 * time.Millisecond: 2, 40 * time.Second: 40} {
		if got := ceilSeconds(d); got != want {
			t.Errorf("%s: got %d, want %d", d, got, want)
		}
	}
}

func tenantCaller(name string) caller {
	return caller{Identity: auth.Identity{Role: work.RoleTenant, Tenant: name}}
}

func adminCaller() caller { return caller{Identity: auth.Identity{Role: work.RoleAdmin}} }

// TestCompressed: metrics are compressed whatever their type, and the output of tasks is not.
func TestCompressed(t *testing.T) {
	h := compress(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		fmt.Fprint(w, "x")
	}))
	for path, want := range map[string]string{"/metrics": "gzip", "/v1/tasks/1/logs": ""} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, path, http.NoBody)
		r.Header.Set("Accept-Encoding", "gzip")
		rec := httptest.NewRecorder()
		h.ServeHTTP(rec, r)
		if got := rec.Header().Get("Content-Encoding"); got != want {
			t.Errorf("%s is encoded as %q, want %q", path, got, want)
		}
	}
}
