package task

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestFailedMember(t *testing.T) {
	third := &apitype.Exit{Code: 7, FailedMember: 2}
	for _, tc := range []struct {
		name       string
		gang       int
		reason     string
		exit       *apitype.Exit
		wantMember int
		wantFailed bool
	}{
		{"exit code", 3, "exit_code", third, 2, true},
		{"signal", 3, "exit_signal", third, 2, true},
		{"lost process", 3, "exit_lost", third, 2, true},
		{"member 0", 3, "exit_code", &apitype.Exit{Code: 7}, 0, true},
		{"time limit", 3, "max_runtime", third, 0, false},
		{"single member", 0, "exit_code", &apitype.Exit{Code: 7}, 0, false},
		{"no exit status", 3, "exit_lost", nil, 0, false},
	} {
		task := apitype.Task{State: "failed", Gang: tc.gang, Reason: apitype.Reason{Code: tc.reason}, Exit: tc.exit}
		if member, failed := failedMember(task); member != tc.wantMember || failed != tc.wantFailed {
			t.Errorf("%s: got %d and %t, want %d and %t", tc.name, member, failed, tc.wantMember, tc.wantFailed)
		}
	}
}
