package api

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

func limited(role work.Role, id string) caller {
	return caller{Identity: auth.Identity{Kind: auth.KindToken, ID: id, Role: role, Tenant: "a"}}
}

// Each token has its own limit, operators are exempt, and a retry after Retry-After succeeds.
func TestLimits(t *testing.T) {
	now := time.Unix(1e9, 0)
	l := newLimiter(Limits{PerSecond: 10, Burst: 20})
	enter := func(c caller) (int, time.Duration) {
		for n := 0; ; n++ {
			done, err := l.admit(c, now)
			if err != nil {
				e, ours := err.(*work.Error) //nolint:errorlint // It is not wrapped.
				if !ours || e.Code != work.CodeRate || e.Retry <= 0 {
					t.Fatalf("refused with %#v", err)
				}
				return n, e.Retry
			}
			done()
			if n == 1000 {
				return n, 0
			}
		}
	}
	n, wait := enter(limited(work.RoleTenant, "1"))
	if n != 20 || wait > 100*time.Millisecond {
		t.Errorf("admitted %d calls with a retry after %s, want 20 and at most 100ms", n, wait)
	}
	if n, _ := enter(limited(work.RoleViewer, "2")); n != 20 {
		t.Errorf("admitted %d calls for another token, want 20", n)
	}
	now = now.Add(wait)
	if n, _ := enter(limited(work.RoleTenant, "1")); n != 1 {
		t.Errorf("admitted %d calls after the wait, want 1", n)
	}
	now = now.Add(time.Hour)
	if n, _ := enter(limited(work.RoleTenant, "1")); n != 20 {
		t.Errorf("admitted %d calls after an hour, want 20", n)
	}
	for _, r := range []work.Role{work.RoleOperator, work.RoleAdmin} {
		if n, _ := enter(limited(r, "3")); n != 1000 {
			t.Errorf("%s: admitted %d calls, want no limit", r, n)
		}
	}
	if l = newLimiter(Limits{}); l != nil {
		if n, _ := enter(limited(work.RoleTenant, "1")); n != 1000 {
			t.Errorf("admitted only %d calls without limits", n)
		}
	}
}

func TestLimitsAtOnce(t *testing.T) {
	l := newLimiter(Limits{Concurrent: 2})
	c, now := limited(work.RoleTenant, "1"), time.Unix(1e9, 0)
	var open []func()
	for range 2 {
		done, err := l.admit(c, now)
		if err != nil {
			t.Fatal(err)
		}
		open = append(open, done)
	}
	if _, err := l.admit(c, now); err == nil {
		t.Error("a third concurrent call was admitted")
	}
	if _, err := l.admit(limited(work.RoleTenant, "2"), now); err != nil {
		t.Errorf("another's: %s", err)
	}
	open[0]()
	if _, err := l.admit(c, now); err != nil {
		t.Errorf("a call was rejected after a slot was freed: %s", err)
	}
}

// Failed authentications are limited by address, or by /64 for IPv6. Memory stays bounded under a flood of
// addresses.
func TestLimitsUnknown(t *testing.T) {
	l, now := newLimiter(Limits{FailuresPerMinute: 60}), time.Unix(1e9, 0)
	failed := func(addr string) (n int) {
		for ; n < 1000; n++ {
			if l.countAuthFailure(addr, now) != nil {
				return n
			}
		}
		return n
	}
	if n := failed("10.0.0.1:5"); n != 60 {
		t.Errorf("%d calls of one address were answered, want 60", n)
	}
	for addr, want := range map[string]int{"10.0.0.1:6": 0, "10.0.0.2:5": 60, "[2001:db8::1]:5": 60, "[::ffff:10.0.0.1]:1": 60} {
		if n := failed(addr); n != want {
			t.Errorf("%s: %d, want %d", addr, n, want)
		}
	}
	if n := failed("[2001:db8::ffff:1]:7"); n != 0 {
		t.Errorf("a neighbour in the same /64: %d, want 0", n)
	}
	if now = now.Add(2 * time.Second); failed("10.0.0.1:5") != 2 {
		t.Error("want two more calls allowed after two seconds")
	}
	for i := range 3 * maxBuckets {
		if l.countAuthFailure(fmt.Sprintf("10.%d.%d.%d:1", i>>16, i>>8&255, i&255), now); len(l.authFailures) > maxBuckets { //nolint:errcheck // only counted
			t.Fatalf("the limiter retains %d addresses", len(l.authFailures))
		}
	}
}
