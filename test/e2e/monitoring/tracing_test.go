package monitoring

import (
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/gpupool/gpupool/test/harness"
)

// A task's spans form one trace under the submitter's span, even across a server crash. Its process gets the run
// span in TRACEPARENT.
func TestTracing(t *testing.T) {
	t.Parallel()
	const trace, parent = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
	var mu sync.Mutex
	spans := map[string][]*tracepb.Span{}
	ids := map[string]bool{}
	collector := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var data tracepb.TracesData
		z, err := gzip.NewReader(r.Body)
		if err == nil {
			var raw []byte
			if raw, err = io.ReadAll(z); err == nil {
				err = proto.Unmarshal(raw, &data)
			}
		}
		if err != nil || r.URL.Path != "/v1/traces" || r.Header.Get("X-Key") != "a b" {
			http.Error(w, fmt.Sprint(err, r.URL, r.Header), http.StatusBadRequest)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		for _, s := range data.GetResourceSpans()[0].GetScopeSpans()[0].GetSpans() {
			if ids[string(s.GetSpanId())] {
				t.Errorf("the id of a span %s is used twice", s.GetName())
			}
			ids[string(s.GetSpanId())] = true
			spans[s.GetName()] = append(spans[s.GetName()], s)
		}
	}))
	defer collector.Close()
	awaitSpan := func(name string) (got []*tracepb.Span) {
		t.Helper()
		harness.Until(t.Context(), t, "a span "+name+" arrives", func() bool {
			mu.Lock()
			defer mu.Unlock()
			got = slices.Clone(spans[name])
			return len(got) > 0
		})
		return got
	}
	s := &harness.Server{T: t, Data: t.TempDir(), GPUs: "2xH100-80GB"}
	s.Env = []string{"OTEL_EXPORTER_OTLP_ENDPOINT=" + collector.URL, "OTEL_EXPORTER_OTLP_HEADERS=x-key=a%20b"}
	s.Start()
	defer func() { s.StopWith(syscall.SIGTERM) }()
	s.Ready(t.Context())
	s.RunEnv([]string{"TRACEPARENT=00-" + trace + "-" + parent + "-01"}, "run", "-d", "--name", "train", "--", "sh", "-c", "echo told $TRACEPARENT; exec sleep 1000").OK(t)
	awaitSpan("start")
	awaitSpan("submit")
	s.StopWith(syscall.SIGKILL)
	s.Start()
	api := s.Ready(t.Context())
	if _, err := api.Act(t.Context(), 1, "park"); err != nil {
		t.Fatal(err)
	}
	run := awaitSpan("run")[0]
	output := s.MustRun("logs", "1")
	if want := fmt.Sprintf("told 00-%s-%x-01", trace, run.GetSpanId()); !strings.Contains(output, want) {
		t.Errorf("the task printed %q, want %q", output, want)
	}
	awaitSpan("suspend")
	if _, err := api.Act(t.Context(), 1, "wake"); err != nil {
		t.Fatal(err)
	}
	awaitSpan("resume")
	if _, err := api.Cancel(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	awaitSpan("free")
	s.StopWith(syscall.SIGTERM)

	mu.Lock()
	defer mu.Unlock()
	for name, all := range spans {
		for _, x := range all {
			if got := fmt.Sprintf("%x", x.GetTraceId()); got != trace {
				t.Errorf("span %s has trace ID %s, want %s", name, got, trace)
			}
		}
	}
	for name, n := range map[string]int{"train": 1, "submit": 1, "queue": 1, "placement": 2, "carve": 2, "start": 1, "run": 2, "suspend": 1, "parked": 1, "wake": 1, "resume": 1, "stop": 1, "free": 1} {
		if len(spans[name]) != n {
			t.Errorf("%d spans %s, want %d", len(spans[name]), name, n)
		}
	}
	if root := spans["train"]; len(root) == 1 && (fmt.Sprintf("%x", root[0].GetParentSpanId()) != parent || root[0].GetStartTimeUnixNano() > spans["run"][0].GetStartTimeUnixNano()) {
		t.Errorf("the task's span has the wrong parent, or starts too late: %v", root[0])
	}
}
