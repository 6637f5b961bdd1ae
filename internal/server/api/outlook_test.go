package api_test

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// Under a limit of two GPUs, tasks of one and three hours run. Each queued task follows the one that ends next.
func TestQuotaRoomFollowsTimeLimits(t *testing.T) {
	w := start(t, options{})
	_, err := w.admin.PutTenant(t.Context(), "alice", apitype.TenantSpec{LimitGPUs: 2})
	ok(t, err)
	spec := func(gpus, limit string) apitype.TaskSpec {
		return apitype.TaskSpec{Command: []string{"true"}, GPUs: gpus, MaxRuntime: limit}
	}
	w.running(w.alice, spec("1", "1h"))
	w.running(w.alice, spec("1", "3h"))
	for _, c := range []struct {
		gpus, limit string
		hours       int // 0 for unknown
	}{{"1", "4h", 1}, {"1", "4h", 3}, {"1", "", 5}, {"1", "", 7}, {"1", "", 0}} {
		explained, err := w.alice.Explain(t.Context(), w.submit(w.alice, spec(c.gpus, c.limit)).ID)
		ok(t, err)
		hours := 0
		if at := explained.Task.QuotaRoomAt; at != nil {
			hours = int(time.Until(*at).Round(time.Hour).Hours())
		}
		if hours != c.hours {
			t.Errorf("task %d has room in %d hours, want %d", explained.Task.ID, hours, c.hours)
		}
	}
}

func TestOnlyTasksThatMaintenanceInterruptsAreTold(t *testing.T) {
	w := start(t, options{})
	command := []string{"true"}
	interrupted := map[uint64]bool{
		w.running(w.alice, apitype.TaskSpec{Command: command, MaxRuntime: "8h"}).ID: true,
		w.running(w.alice, apitype.TaskSpec{Command: command}).ID:                   true,
		w.running(w.alice, apitype.TaskSpec{Command: command, MaxRuntime: "1h"}).ID: false,
		w.running(w.alice, apitype.TaskSpec{Command: command, NoPreempt: true}).ID:  false,
	}
	from := time.Now().Add(3 * time.Hour).Format(time.RFC3339)
	window, err := w.admin.Book(t.Context(), apitype.BookingSpec{Tenant: "bob", All: true, From: from, For: "4h"})
	ok(t, err)
	for id, want := range interrupted { // map order is irrelevant
		task, err := w.alice.Task(t.Context(), id)
		ok(t, err)
		if got := task.Interruption; (got != nil) != want || want && (!got.Maintenance || !got.At.Equal(window.From)) {
			t.Errorf("task %d is told of %+v", id, got)
		}
	}
}
