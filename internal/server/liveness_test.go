package server

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestLiveness(t *testing.T) {
	for _, c := range []struct {
		path string
		loop error
		want int
	}{
		{"/healthz?loop", nil, http.StatusOK},
		{"/healthz?loop", context.DeadlineExceeded, http.StatusServiceUnavailable},
		{"/healthz", context.DeadlineExceeded, http.StatusOK},
	} {
		got := httptest.NewRecorder()
		h := withLiveness(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), func(context.Context) error { return c.loop })
		h.ServeHTTP(got, httptest.NewRequestWithContext(t.Context(), http.MethodGet, c.path, nil))
		if got.Code != c.want {
			t.Errorf("%+v: got %d", c, got.Code)
		}
	}
}
