package webhook

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

// onePod is an API server that answers every call alike. Package kubetest imports this one, so its stub is out of reach.
type onePod struct {
	status  int
	label   string
	methods string
}

func (p *onePod) RoundTrip(r *http.Request) (*http.Response, error) {
	p.methods += r.Method + " "
	body := strings.NewReader(`{"metadata": {"name": "p", "labels": {"` + p.label + `": "true"}}}`)
	return &http.Response{StatusCode: p.status, Body: io.NopCloser(body), Request: r}, nil
}

func TestEvictionHoldsOnlyWorkers(t *testing.T) {
	scheme := runtime.NewScheme()
	scheme.AddKnownTypes(corev1.SchemeGroupVersion, &corev1.Pod{})
	content := rest.ContentConfig{GroupVersion: &corev1.SchemeGroupVersion, NegotiatedSerializer: serializer.NewCodecFactory(scheme).WithoutConversion()}
	for _, c := range []struct {
		status int
		label  string
		dryRun bool
		want   string
	}{
		{http.StatusOK, "gpupool.dev/worker", false, "GET PATCH true"},
		{http.StatusOK, "gpupool.dev/worker", true, "GET true"},
		{http.StatusOK, "app", false, "GET true"},
		{http.StatusNotFound, "", false, "GET true"},
		{http.StatusServiceUnavailable, "", false, "GET false"},
	} {
		api := &onePod{status: c.status, label: c.label}
		client, err := rest.RESTClientFor(&rest.Config{Transport: api, ContentConfig: content})
		if err != nil {
			t.Fatal(err)
		}
		s := &Server{o: Options{Client: client, Log: slog.New(slog.DiscardHandler)}}
		allowed := s.holdWorker(t.Context(), &reviewRequest{Name: "p", DryRun: c.dryRun}).Allowed
		unittest.Equal(t, fmt.Sprint(c), fmt.Sprint(api.methods, allowed), c.want)
	}
}
