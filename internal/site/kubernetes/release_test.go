package kubernetes

import (
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestLeaveReportsEveryFailure(t *testing.T) {
	for _, c := range []struct {
		call  string
		reply any
		want  string
	}{
		{"DELETE gpupool", http.StatusNotFound, ""},
		{"GET jobs", `{"items": [{}]}`, "1 jobs run in other clusters"},
		{"GET jobs", http.StatusForbidden, "cannot check for jobs in other clusters"},
		{"DELETE gpupool", http.StatusForbidden, "cannot remove the scheduling gate"},
		{"GET pods", http.StatusServiceUnavailable, "could not ungate all pods"},
		{"GET rayjobs", http.StatusForbidden, "could not resume all suspended jobs"},
	} {
		synctest.Test(t, func(t *testing.T) {
			api := kubetest.NewStub(t)
			api.Reply("GET jobs", "{}")
			api.Reply("GET pods", "{}")
			api.Reply(c.call, c.reply)
			_, _, err := releaseCluster(t.Context(), api.Client)
			unittest.Contains(t, c.call, err, c.want)
		})
	}
}

func TestIsInstalled(t *testing.T) {
	for _, c := range []struct {
		reply             any
		installed, unsure bool
	}{
		{`{"spec": {"replicas": 0}}`, true, false},
		{`{"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}`, false, false},
		{http.StatusNotFound, false, false},
		{http.StatusForbidden, false, true},
		{http.StatusServiceUnavailable, false, true},
		{"<html>", false, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			api := kubetest.NewStub(t)
			api.Reply("GET statefulsets/gpupool", c.reply)
			if installed, err := isInstalled(t.Context(), api.Client); installed != c.installed || (err != nil) != c.unsure {
				t.Errorf("%+v: got %t and %v", c, installed, err)
			}
		})
	}
}
