package api

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/site/runner"
)

func TestCheckTaskAccess(t *testing.T) {
	user := func(uid uint32, role work.Role) caller {
		return caller{Identity: auth.Identity{Role: role, User: &work.User{UID: uid}}}
	}
	for _, tc := range []struct {
		name    string
		caller  caller
		tenant  string
		uid     uint32
		allowed bool
	}{
		{"own task", user(1000, asTenant), "team", 1000, true},
		{"teammate's task", user(1001, asTenant), "team", 1000, false},
		{"operator", user(1001, asOperator), "team", 1000, true},
		{"operator on a root worker", user(1001, asOperator), "models", 0, false},
		{"root on a root worker", user(0, asAdmin), "models", 0, true},
	} {
		task := query.TaskStatus{Spec: &work.Spec{Tenant: tc.tenant, User: &work.User{UID: tc.uid}}}
		if err := new(server).checkTaskAccess(tc.caller, task); (err == nil) != tc.allowed {
			t.Errorf("%s: got %v", tc.name, err)
		}
	}
}

func TestGapNotice(t *testing.T) {
	for _, tc := range []struct {
		from, to int64
		want     string
	}{
		{5, 5, ""},
		{0, runner.UnknownOffset, ""},
		{5, 6, "gpupool: the log has a gap here\n"},
		{0, 100, "gpupool: " + work.FormatMiB(1) + " of earlier output are not retained\n"},
	} {
		if got := gapNotice(tc.from, tc.to); got != tc.want {
			t.Errorf("from %d to %d: got %q, want %q", tc.from, tc.to, got, tc.want)
		}
	}
}

func TestReadJSON(t *testing.T) {
	for body, want := range map[string]string{
		`{"N":[3.0,3e2]}`: "[3 300]",
		`{"N":[3.5]}`:     "N.0: expected a whole number in range, got number 3.5",
		`{"N":"x"}`:       "N: expected a list, got string",
	} {
		var v struct{ N []int }
		err := readJSON([]byte(body), &v)
		got := fmt.Sprint(v.N)
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", body, got, want)
		}
	}
}

func TestOldestSessionIsEvicted(t *testing.T) {
	store, now := sessions{byHash: map[string]session{}}, time.Now()
	other := store.add(session{caller: tenantCaller("b"), expires: now.Add(time.Second)}, now)
	tokens := []string{other}
	for i := range maxSessions + 1 {
		tokens = append(tokens, store.add(session{caller: tenantCaller("a"), expires: now.Add(time.Hour + time.Duration(i))}, now))
	}
	for i, token := range tokens {
		if _, valid := store.findOrConsumeLink(HashToken(token), now); valid != (i != 1) {
			t.Errorf("session %d is valid: %v", i, valid)
		}
	}
}

func TestStreamsEndWithTheCredential(t *testing.T) {
	s := &authenticator{server: &server{}}
	for name, c := range map[string]caller{
		"ended session":    {sessionHash: "unknown"},
		"expired ID token": {Identity: auth.Identity{Expires: time.Unix(1, 0)}},
	} {
		if s.stillValid(c) {
			t.Errorf("a caller with an %s is still valid", name)
		}
	}
}
