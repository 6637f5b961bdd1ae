package api_test

import (
	"errors"
	"net/http"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

// After a failed commit, a client must neither see the lost change nor conclude that its tasks are gone.
func TestUnavailableAfterFailedCommit(t *testing.T) {
	w := start(t, options{})
	w.running(w.alice, apitype.TaskSpec{GPUs: "1"})
	w.journal.FailWith(func(string) error { return errInjected })
	if r := w.call(w.adminToken, "PUT", "/v1/tenants/carol", "{}"); r.status != http.StatusServiceUnavailable {
		t.Errorf("the write got %+v, want 503", r)
	}
	for _, path := range []string{"/v1/tenants/carol", "/v1/tasks", "/v1/tasks/1", "/v1/tasks/1/logs", "/v1/pools", "/v1/report"} {
		w.expect(w.adminToken, "GET "+path, http.StatusServiceUnavailable, "may or may not have been stored")
	}
}

var errInjected = errors.New("injected")
