package tracing

import (
	"encoding/pem"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/server/lifecycle"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRetryAfter(t *testing.T) {
	now := time.Date(2026, 10, 21, 7, 28, 0, 1, time.UTC)
	for header, want := range map[string]int{"7": 7, "Wed, 21 Oct 2026 07:28:05 GMT": 5, "Wed, 21 Oct 2026 07:28:00 GMT": 0, "soon": 0, "": 0} {
		unittest.Equal(t, header, retrySeconds(header, now), want)
	}
}

func TestCollectorWithAPrivateCA(t *testing.T) {
	collector := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer collector.Close()
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: collector.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", ca)
	tr, err := Open(config.Tracing{Endpoint: collector.URL}, lifecycle.NewTracker(), "", "", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	tr.enqueue(&tracepb.Span{})
	tr.Close(t.Context())
	unittest.Equal(t, "dropped spans", tr.Dropped(), 0)
}

func TestVariablesForOtherProgramsOnlyWarn(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")
	t.Setenv("OTEL_EXPORTER_OTLP_CLIENT_KEY", filepath.Join(t.TempDir(), "absent"))
	var log strings.Builder
	tr, err := Open(config.Tracing{Endpoint: "http://127.0.0.1:0"}, lifecycle.NewTracker(), "", "", slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	tr.Close(t.Context())
	unittest.Contains(t, "log", log.String(), "sent as http/protobuf")
	unittest.Contains(t, "log", log.String(), "certificates are not used")
}
