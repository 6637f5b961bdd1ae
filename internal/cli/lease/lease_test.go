package lease

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

// If renewals fail, a command that ignores SIGTERM is killed before its lease expires on the server. If they
// succeed, it keeps running.
func TestSuperviseKillsBeforeExpiry(t *testing.T) {
	const ttl = time.Minute
	refused := errors.New("refused")
	for name, x := range map[string]struct {
		renew func(ctx context.Context, n int) error // n counts from 1
		takes time.Duration                          // delay of a successful renewal's response
		lost  bool
	}{
		"all good":         {func(context.Context, int) error { return nil }, 0, false},
		"slow":             {func(context.Context, int) error { return nil }, 14 * time.Second, false},
		"one of two fails": {func(_ context.Context, n int) error { return map[int]error{0: refused}[n%2] }, 0, false},
		"one of two hangs": {hang(func(n int) bool { return n%2 == 0 }), 0, false},
		"refused later":    {func(_ context.Context, n int) error { return map[bool]error{true: refused}[n > 5] }, 9 * time.Second, true},
		"hangs later":      {hang(func(n int) bool { return n > 5 }), 9 * time.Second, true},
		"never answers":    {hang(func(int) bool { return true }), 0, true},
		"revoked":          {func(context.Context, int) error { return errEnded }, 0, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := 0
				heard := time.Now()
				told := false
				renew := func(ctx context.Context) error {
					n++
					at := time.Now()
					err := x.renew(ctx, n)
					if err == nil {
						heard = at
						time.Sleep(x.takes)
					}
					return err
				}
				ended := make(chan error, 1)
				go func() {
					time.Sleep(time.Hour)
					ended <- nil
				}()
				began := time.Now()
				err := supervise(t.Context(), ttl, ttl, began, renew, ended, func(s syscall.Signal) {
					told = told || s == syscall.SIGTERM
					if s == syscall.SIGKILL {
						if left := ttl - time.Since(heard); left < ttl/10 {
							t.Errorf("killed %s before the lease can expire, want a tenth of it", left)
						}
						ended <- errors.New("killed")
					}
				})
				if errors.Is(err, errLost) != x.lost || told != x.lost {
					t.Errorf("after %s: %v, got SIGTERM: %t", time.Since(began), err, told)
				}
				time.Sleep(time.Hour) // for the program above
			})
		})
	}
}

// A preempted lease's command gets SIGTERM at once, and is killed just before the grace period ends.
func TestLeasePreempted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttl, grace = time.Minute, 5 * time.Minute
		began, ended := time.Now(), make(chan error, 1)
		var told, killed time.Duration
		renew := func(context.Context) error {
			if time.Since(began) > 2*time.Minute {
				return errPreempted
			}
			return nil
		}
		err := supervise(t.Context(), ttl, grace, began, renew, ended, func(s syscall.Signal) {
			if s == syscall.SIGTERM {
				told = time.Since(began)
				return
			}
			killed = time.Since(began)
			ended <- errors.New("killed")
		})
		if !errors.Is(err, errLost) || told > 2*time.Minute+ttl/6 || killed-told < grace*3/4 || killed > 2*time.Minute+grace*9/10 {
			t.Errorf("preempted after 2m, it got SIGTERM after %s and killed after %s: %v", told, killed, err)
		}
	})
}

func hang(when func(n int) bool) func(context.Context, int) error {
	return func(ctx context.Context, n int) error {
		if !when(n) {
			return nil
		}
		<-ctx.Done()
		return ctx.Err()
	}
}

// acquire keeps waiting through a server outage. An interrupt cancels all leases of the request.
func TestLeaseServerLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		back := time.Now().Add(10 * time.Minute)
		ended := ""
		api := clientOf(t, func(r *http.Request) (int, string) {
			switch {
			case r.Method == http.MethodDelete:
				ended = r.URL.RequestURI()
			case r.Method == http.MethodPost:
				return 201, `{"id":7,"state":"queued","reason":{}}`
			case time.Now().Before(back):
				return 503, `{"status":503,"code":"unavailable","detail":"the server stops"}`
			}
			return 200, `{"id":7,"state":"running"}`
		})
		a := &app{Env: &cmdenv.Env{Err: io.Discard}}
		s := &leaseFlags{LeaseSpec: apitype.LeaseSpec{Most: 5}}
		if l, err := a.acquire(t.Context(), api, s, true); err != nil || l.State != "running" || time.Now().Before(back) {
			t.Errorf("got %+v, %v", l, err)
		}
		back = time.Now().Add(time.Hour)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Minute, cancel) // Ctrl-C
		if _, err := a.acquire(ctx, api, s, true); !errors.Is(err, context.Canceled) || ended != "/v1/tasks/7?array=true" {
			t.Errorf("interrupted: got %v, and the cancel request was %q", err, ended)
		}
	})
}

type tripper func(*http.Request) (int, string)

func (f tripper) RoundTrip(r *http.Request) (*http.Response, error) {
	status, body := f(r)
	return &http.Response{StatusCode: status, Status: fmt.Sprint(status), Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func clientOf(t *testing.T, f tripper) *client.Client {
	t.Helper()
	c, err := client.New("http://x", "gpa_x", client.WithHTTPClient(&http.Client{Transport: f}))
	if err != nil {
		t.Fatal(err)
	}
	return c
}
