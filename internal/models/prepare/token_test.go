package prepare

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestGatedModelNamesASecret(t *testing.T) {
	// It refuses as hf_raise_for_status of huggingface_hub expects.
	gated := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("X-Error-Code", "GatedRepo")
		w.WriteHeader(http.StatusUnauthorized)
	}))
	defer gated.Close()
	t.Setenv("HF_ENDPOINT", gated.URL)
	t.Setenv("HF_HOME", t.TempDir())
	t.Setenv("HF_HUB_OFFLINE", "")
	for _, c := range []struct{ apiServer, want string }{{"", "gpupool secrets set"}, {"127.0.0.1", "the Helm value modelSecret"}} {
		t.Setenv("KUBERNETES_SERVICE_HOST", c.apiServer)
		job := Job{Spec: apitype.ModelSpec{Source: "org/gated"}, Programs: map[string]string{}, Cache: t.TempDir()}
		if _, err := job.Run(t.Context()); err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "export") {
			t.Errorf("got %v, want advice with %q", err, c.want)
		}
	}
}
