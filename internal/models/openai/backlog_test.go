package openai

import (
	"context"
	"io"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, answered = 100, 50
		l, began := &Limits{MaxInFlight: batchSize + 1, MaxOpen: size}, time.Now()
		enter := func(key string) (*admission, error) {
			a, err := l.admit(Caller{Key: key}, time.Now())
			if err != nil {
				t.Fatal(err)
			}
			_, err = a.enter("m", true)
			return a, err
		}
		var requests sync.WaitGroup
		for i := range size {
			a, err := enter("script")
			if err != nil {
				t.Fatal(err)
			}
			requests.Go(func() {
				defer a.release()
				_, err := a.waitForEngine(t.Context(), func(context.Context) (e endpoint.Engine, err error) {
					time.Sleep(time.Minute)
					if i >= answered {
						err = io.EOF
					}
					return e, err
				})
				// They get engines in order, and the first refusal ends all that are left.
				if minutes := int(time.Since(began).Minutes()); (err == nil) != (i < answered) || minutes != min(i, answered)+1 {
					t.Errorf("request %d got %v after %d minutes", i, err, minutes)
				}
			})
			synctest.Wait()
		}
		if n := l.Waiting("m"); n != size-1 {
			t.Errorf("%d requests wait", n)
		}
		for key, refused := range map[string]bool{"script": true, "person": false} {
			a, err := enter(key)
			a.release()
			if (err != nil) != refused {
				t.Errorf("the %s got %v", key, err)
			}
		}
		requests.Wait()
		if load := l.tenants[""]; len(l.lanes)+len(load.byKey)+load.inFlight+load.open.count != 0 {
			t.Errorf("left over: %v, %+v", l.lanes, load)
		}
	})
}

func TestBacklogWaitsForTokensButNotForARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, ended := &Limits{TokensPerMinute: 100}, make(chan error, 1)
		var a *admission
		for i := range batchSize + 1 {
			var err error
			a, err = l.admit(Caller{}, time.Now())
			unittest.Contains(t, "admit", err, "")
			_, _ = a.enter("m", true)
			if i == batchSize-1 {
				a.setReserved(100)
			}
		}
		go func() {
			_, err := a.waitForEngine(t.Context(), func(ctx context.Context) (endpoint.Engine, error) { return endpoint.Engine{}, a.awaitTokens(ctx, 1) })
			ended <- err
		}()
		time.Sleep(time.Minute)
		unittest.Equal(t, "ended", len(ended), 0)
		l.RefuseBacklogs()
		unittest.Contains(t, "after SIGTERM", <-ended, "send it again")
	})
}
