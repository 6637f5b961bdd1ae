package console

import (
	"errors"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/client"
)

func TestReport(t *testing.T) {
	for _, tc := range []struct {
		err    error
		code   int
		stderr string
	}{
		{nil, 0, ""},
		{ExitWith(3), 3, ""},
		{errors.New("failed"), 1, "srun: error: failed\n"},
		{BadOption("Invalid"), 255, "srun: error: Invalid\n"},
	} {
		var stderr strings.Builder
		c := Console{Name: "srun", Err: &stderr}
		if code := c.Report(tc.err); code != tc.code || stderr.String() != tc.stderr {
			t.Errorf("Report(%v) = %d, %q; want %d, %q", tc.err, code, &stderr, tc.code, tc.stderr)
		}
	}
	if ExitWith(0) != nil {
		t.Error("exit code 0 is an error")
	}
}

func TestWarnsOnlyOfGivenOptions(t *testing.T) {
	var stderr strings.Builder
	c := Console{Name: "srun", Err: &stderr}
	c.WarnIgnored(url.Values{"hold": nil}, "this is a step", "begin", "hold")
	if want := "srun: warning: --hold has no effect: this is a step\n"; stderr.String() != want {
		t.Errorf("got %q, want %q", &stderr, want)
	}
}

func TestRetriesOnlyWhileUnavailable(t *testing.T) {
	for code, want := range map[client.Code]int{client.CodeUnreachable: 61, "unavailable": 61, "not_found": 1} {
		synctest.Test(t, func(t *testing.T) {
			calls := 0
			_, err := RetryWhileUnavailable(t.Context(), func() (int, error) {
				calls++
				return 0, &client.Error{Code: code}
			})
			if calls != want || !HasCode(err, code) {
				t.Errorf("%s: %d calls, %v; want %d", code, calls, err, want)
			}
		})
	}
}
