package api

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
)

func TestAnotherRequestNeverGetsTheFirstOnesError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, header := &server{}, RetryHeader{RetryKey: "reused"}
		fail := make(chan struct{})
		go once(t.Context(), s, header, "first", func(context.Context) (int, error) { //nolint:errcheck // It fails on purpose.
			<-fail
			return 0, errors.New("the first is invalid")
		})
		synctest.Wait()
		answer := make(chan error)
		go func() {
			_, err := once(t.Context(), s, header, "second", func(context.Context) (int, error) { return 2, nil })
			answer <- err
		}()
		synctest.Wait()
		close(fail)
		if err := <-answer; err == nil || !strings.Contains(err.Error(), "another request") {
			t.Errorf("another request with the key of one that is under way got %v", err)
		}
	})
}
