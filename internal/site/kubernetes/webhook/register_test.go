package webhook_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"testing"

	"github.com/gpupool/gpupool/internal/site/kubernetes/kubetest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/webhook"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestLeaderRegistersOnlyWhatDiffers(t *testing.T) {
	api := kubetest.NewStub(t)
	api.Reply("GET zz-gpupool", `{"webhooks": [{}]}`)
	ctx, stop := context.WithCancel(t.Context())
	stop() // This ends the periodic registration, so that only Campaign writes.
	s, err := webhook.Start(ctx, webhook.Options{Client: api.RESTClient, Address: "127.0.0.1:0", Log: slog.New(slog.DiscardHandler)})
	kubetest.Must(t, err)
	s.Close()

	s.BecomeLeader(t.Context())
	unittest.Equal(t, "first registration", api.TakeWrites(), "POST secrets, PATCH zz-gpupool")
	var patch []struct{ Value json.RawMessage }
	kubetest.Must(t, json.Unmarshal([]byte(api.Body("PATCH zz-gpupool")), &patch))
	api.Reply("GET zz-gpupool", fmt.Sprintf(`{"webhooks": [{"clientConfig": %s}]}`, patch[0].Value))
	for name, secret := range map[string]any{"unchanged": api.Body("POST secrets"), "unreadable Secret": http.StatusServiceUnavailable} {
		api.Reply("GET secrets/gpupool-webhook", secret)
		s.BecomeLeader(t.Context())
		unittest.Equal(t, name, api.TakeWrites(), "")
	}
}

func TestStoppingServerUntracksTerminatingPods(t *testing.T) {
	const tracked, deleted = `"finalizers": ["batch.kubernetes.io/job-tracking"]`, `"deletionTimestamp": "2026-01-01T00:00:00Z"`
	api := kubetest.NewStub(t)
	api.Reply("GET pods", `{"items": [{"metadata": {"namespace": "team", "name": "runs", `+tracked+`}},
		{"metadata": {"namespace": "team", "name": "saves", `+tracked+`, `+deleted+`}},
		{"metadata": {"namespace": "team", "name": "untracked", `+deleted+`}}]}`)
	ctx, stop := context.WithCancel(t.Context())
	stop()
	s, err := webhook.Start(ctx, webhook.Options{Client: api.RESTClient, Address: "127.0.0.1:0", Log: slog.New(slog.DiscardHandler)})
	kubetest.Must(t, err)
	s.Close()
	unittest.Equal(t, "writes", api.TakeWrites(), "PATCH pods/saves")
}
