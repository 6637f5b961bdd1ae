package web_test

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestKindsAndMaintenance also has a pinned model, which must leave its GPU for the window, and return after it.
func TestKindsAndMaintenance(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	l := &lab{pool: serve(t, "1x2xH100-80GB,1x2xT4", "pools: [{name: default, default_kind: T4}]\n")}
	l.ann = l.tenant("ann", apitype.TenantSpec{})
	l.tenant("maintenance", apitype.TenantSpec{})
	job := l.submit(apitype.TaskSpec{Tenant: "ann", Command: []string{"true"}}).ID
	l.reach(job, "succeeded")
	l.addModel()
	window, err := l.admin.Book(t.Context(), apitype.BookingSpec{Tenant: "maintenance", All: true, For: "4h"})
	ok(t, err)

	b := open(t, l.pool, laptop, l.ann, taskPath(job))
	b.sees("Kind of GPU\nT4")
	b.visit("/usage")
	b.sees("GPU hours by kind")
	b.visit("/bookings")
	b.sees("all GPUs, for maintenance")
	b.checkConsole()

	poll(t, "no GPU is held", func() bool {
		pools, err := l.admin.Pools(t.Context())
		return err == nil && pools[0].HeldGPUs == 0
	})
	ok(t, l.admin.Unbook(t.Context(), window.ID))
	poll(t, "the model is awake again", func() bool {
		model, err := l.admin.Model(t.Context(), "lab/chat")
		return err == nil && model.State == "awake"
	})
}
