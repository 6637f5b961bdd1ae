package stepd

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// taskServer answers every call with one task.
type taskServer apitype.Task

func (s taskServer) RoundTrip(*http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	err := json.NewEncoder(w).Encode(s)
	return w.Result(), err
}

func TestSignalIgnoresTheWallClock(t *testing.T) {
	for _, offset := range []time.Duration{0, -2 * time.Hour, 2 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			started := time.Now().Add(offset)
			server := &http.Client{Transport: taskServer{Started: &started, RunsUntil: new(started.Add(time.Hour))}}
			connect := func() (*client.Client, error) {
				return client.New("http://server", "token", client.WithHTTPClient(server))
			}
			s := &supervisor{Program: &Program{Console: &console.Console{Connect: connect}}, allocation: &allocation{id: 1}, began: time.Now()}
			s.warnBeforeLimit(t.Context(), job.TimeSignal{To: "nobody", Lead: time.Minute})
			if took := time.Since(s.began); took != 59*time.Minute {
				t.Errorf("with the server's clock off by %s, the signal came after %s", offset, took)
			}
		})
	}
}

func TestJobsNeverShareTheirLocks(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	t.Setenv(program.ScratchVariable, filepath.Join(t.TempDir(), "not-mounted"))
	var first, second allocation
	_, err1 := first.makeStateDir()
	_, err2 := second.makeStateDir()
	if err1 != nil || err2 != nil || first.stateDir == second.stateDir {
		t.Errorf("two jobs got %s and %s: %v, %v", first.stateDir, second.stateDir, err1, err2)
	}
}
