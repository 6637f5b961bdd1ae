package hub_test

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
)

// fault spoils the first requests whose path contains a text.
type fault struct {
	kind, path string
	times      int64
}

func (f fault) hub(files hubtest.Repo) http.HandlerFunc {
	var requests atomic.Int64
	return func(w http.ResponseWriter, r *http.Request) {
		if f.kind == "drop without ranges" {
			r.Header.Del("Range")
		}
		if r.Method != http.MethodGet || !strings.Contains(r.URL.Path, f.path) || r.URL.Query().Has("cdn") || requests.Add(1) > f.times {
			files.ServeHTTP(w, r)
			return
		}
		if status, err := strconv.Atoi(f.kind); err == nil {
			w.Header().Set("Ratelimit", `"resolvers";r=0;t=1`)
			w.Header().Set("Location", r.URL.Path+"?cdn")
			w.WriteHeader(status)
			return
		}
		good := httptest.NewRecorder()
		files.ServeHTTP(good, r)
		maps.Copy(w.Header(), good.Header())
		switch body := good.Body.String(); f.kind {
		case "damage":
			fmt.Fprint(w, strings.ToUpper(body))
			return
		case "drop", "drop without ranges", "stall":
			w.WriteHeader(good.Code)
			fmt.Fprint(w, body[:len(body)/5])
			_ = http.NewResponseController(w).Flush()
		}
		if f.kind == "stall" || f.kind == "silence" {
			<-r.Context().Done()
		}
		panic(http.ErrAbortHandler)
	}
}

// TestFaultyHub requires every download to finish. Given a Python with huggingface_hub, as by make test-sglang, it adds
// longer faults, and logs how that library fares.
func TestFaultyHub(t *testing.T) {
	python := os.Getenv("GPUPOOL_TEST_HUB_PYTHON")
	files := hubtest.Repo{"config.json": `{"a":"b"}`, "model.safetensors": strings.Repeat(weights, 1000)}
	faults := []fault{{"drop", "safetensors", 12}, {"damage", "safetensors", 1}, {"damage", "config", 1}, {"stall", "safetensors", 1}, {"silence", "config", 1}}
	for _, kind := range []string{"drop", "drop without ranges", "reset", "302", "408", "429", "500", "503"} {
		for _, path := range []string{"revision", "tree", "config", "safetensors"} {
			if faults = append(faults, fault{kind, path, 1}); python != "" {
				faults = append(faults, fault{kind, path, 5})
			}
		}
	}
	complete := func(env []string) bool {
		dir := filepath.Join(hub.RepoDir(hub.Cache(env), "org/m"), "snapshots", hubtest.Commit)
		_, err := os.Stat(dir)
		return err == nil && maps.Equal(hubtest.Directory(t, dir), files)
	}
	pythons := make(chan struct{}, 8)
	var all sync.WaitGroup // They mostly wait.
	for _, f := range faults {
		all.Go(func() {
			env := append(hubtest.Serve(t, f.hub(files)), "HF_HUB_DOWNLOAD_TIMEOUT=1")
			if _, err := download(t, "org/m", env); err != nil || !complete(env) {
				t.Errorf("%v: the download is incomplete: %v", f, err)
			}
			if python != "" {
				pythons <- struct{}{}
				defer func() { <-pythons }()
				peer := exec.CommandContext(t.Context(), python, "-c", "import huggingface_hub as h; h.snapshot_download('org/m')")
				peer.Env = append(hubtest.Serve(t, f.hub(files)), "HF_HUB_DISABLE_TELEMETRY=1", "HF_HUB_DISABLE_XET=1")
				t.Logf("%v: huggingface_hub finishes: %t", f, peer.Run() == nil && complete(peer.Env))
			}
		})
	}
	all.Wait()
}
