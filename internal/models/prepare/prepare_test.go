package prepare

import (
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
)

// A node that has a commit starts its engine without the hub, and one that lacks it gets the same files.
func TestRunFetchesOnce(t *testing.T) {
	var calls atomic.Int64
	repo := hubtest.Directory(t, modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()))
	for _, entry := range hubtest.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { calls.Add(1); repo.ServeHTTP(w, r) })) {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
	run := func(image, commit string) (Job, error) {
		j := Job{Spec: apitype.ModelSpec{Name: "m", Source: "org/m", Image: image}, Commit: commit}
		j.UseImage()
		_, err := j.Run(t.Context())
		return j, err
	}
	if _, err := run("llama.cpp", ""); !errors.Is(err, ErrWrongEngine) {
		t.Errorf("safetensors for llama.cpp: %v", err)
	}
	for i, commit := range []string{"", hubtest.Commit, hubtest.Commit} {
		if i == 2 {
			t.Setenv("HF_HOME", t.TempDir())
		}
		j, err := run("vllm", commit)
		if asked := calls.Swap(0) > 0; err != nil || j.Commit != hubtest.Commit || j.Spec.Command[0] != "vllm" || asked != (i != 1) {
			t.Errorf("run %d: %v, asked the hub: %t, %+v", i, err, asked, j)
		}
	}
}
