package api_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

func TestOneOfConcurrentChangesWins(t *testing.T) {
	w := start(t, options{})
	task := w.submit(w.alice, apitype.TaskSpec{Command: []string{"true"}, Hold: true})
	key, err := w.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "inference", Tenant: "alice"})
	ok(t, err)
	for _, c := range []struct{ method, path, field, value string }{
		{"PUT", "/v1/tenants/alice", "limit_gpus", "%d"},
		{"PUT", "/v1/tenants/*", "limit_gpus", "%d"},
		{"PUT", "/v1/teams/vision", "limit_gpus", "%d"},
		{"POST", "/v1/tokens/" + key.ID + "/update", "tokens_per_day", "%d"},
		{"POST", fmt.Sprint("/v1/tasks/", task.ID, "/change"), "max_runtime", `"%dh"`},
	} {
		answers := make([]response, 6)
		var all sync.WaitGroup
		for i := range answers {
			body := fmt.Sprintf(`{%q: %s, "expected": {%[1]q: null}}`, c.field, fmt.Sprintf(c.value, i+1))
			all.Go(func() { answers[i] = w.call(w.adminToken, c.method, c.path, body) })
		}
		all.Wait()
		var winners, told []string
		for i, a := range answers {
			var problem apitype.Problem
			if a.status == http.StatusOK {
				winners = append(winners, strings.Trim(fmt.Sprintf(c.value, i+1), `"`))
			} else if json.Unmarshal([]byte(a.body), &problem) == nil && a.status == http.StatusConflict && problem.Field == c.field {
				told = append(told, fmt.Sprint(problem.Current[c.field]))
			}
		}
		if len(winners) != 1 || strings.Join(told, "") != strings.Repeat(winners[0], 5) {
			t.Errorf("%s: %v were accepted, and the others were told of %v", c.path, winners, told)
		}
	}
}

func TestExpectedTellsNothingAndRefusesNonsense(t *testing.T) {
	w := start(t, options{})
	path := fmt.Sprint("/v1/tasks/", w.submit(w.alice, apitype.TaskSpec{Name: "secret", Command: []string{"true"}, Hold: true}).ID, "/change")
	if a := w.call(w.bobToken, "POST", path, `{"ttl": "1h", "expected": {"name": "x"}}`); a.status != http.StatusNotFound {
		t.Errorf("another tenant got %d %s", a.status, a.body)
	}
	if a := w.call(w.aliceToken, "POST", path, `{"ttl": "1h", "expected": {"absent": "x"}}`); !strings.Contains(a.body, "unknown field") {
		t.Errorf("a mistyped field got %d %s", a.status, a.body)
	}
	if a := w.call(w.adminToken, "PUT", "/v1/pools/main/mode", `{"mode": "static", "expected": {"mode": "shadow"}}`); a.status != http.StatusConflict {
		t.Errorf("a stale mode got %d %s", a.status, a.body)
	}
}

func TestRepeatedCreation(t *testing.T) {
	rules := work.BookingRules{MaxDuration: 8 * time.Hour, MaxAdvance: time.Hour, MaxPerTenant: 9, UnusedTimeout: time.Hour}
	w := start(t, options{pools: []work.Pool{{Name: "main", Mode: work.Dynamic, Booking: rules}}})
	otherAdmin := w.role("admin", "", false)
	for path, body := range map[string]string{ // map order is irrelevant
		"/v1/tokens":   `{"role": "inference", "tenant": %q, "name": "%dh"}`,
		"/v1/bookings": `{"gpus": 1, "tenant": %q, "for": "%dh"}`,
	} {
		post := func(token, tenant string, hours int) response {
			return w.call(token, "POST", path, fmt.Sprintf(body, tenant, hours), "Idempotency-Key", path)
		}
		if a := post(w.adminToken, "nobody", 1); a.status == http.StatusCreated {
			t.Fatalf("%s: an unknown tenant got %s", path, a.body)
		}
		answers := make([]response, 4)
		var all sync.WaitGroup
		for i := range answers {
			all.Go(func() { answers[i] = post(w.adminToken, "alice", 1) })
		}
		all.Wait()
		for _, a := range answers {
			if a.status != http.StatusCreated || a.body != answers[0].body {
				t.Errorf("%s: got %d %s, and also %s", path, a.status, a.body, answers[0].body)
			}
		}
		if a := post(w.adminToken, "alice", 2); a.status != http.StatusConflict {
			t.Errorf("%s: another body got %d %s", path, a.status, a.body)
		}
		if a := post(otherAdmin, "bob", 1); a.status != http.StatusCreated || a.body == answers[0].body {
			t.Errorf("%s: another caller with the same key got %d %s", path, a.status, a.body)
		}
	}
}
