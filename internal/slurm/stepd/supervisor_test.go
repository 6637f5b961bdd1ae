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

// steppingServer has a task with a limit of an hour. After 20 minutes its clock is stepped, which moves the task's times.
type steppingServer struct {
	began time.Time
	step  time.Duration
}

func (s steppingServer) RoundTrip(r *http.Request) (*http.Response, error) {
	started := s.began
	if time.Since(s.began) > 20*time.Minute {
		started = started.Add(s.step)
	}
	return taskServer{Submitted: started.Add(-time.Minute), Started: &started, RunsUntil: new(started.Add(time.Hour))}.RoundTrip(r)
}

func TestSignalIgnoresAStepOfTheServersClock(t *testing.T) {
	for _, step := range []time.Duration{-8 * time.Hour, 8 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			server := &http.Client{Transport: steppingServer{time.Now(), step}}
			connect := func() (*client.Client, error) {
				return client.New("http://server", "token", client.WithHTTPClient(server))
			}
			s := &supervisor{Program: &Program{Console: &console.Console{Connect: connect}}, allocation: &allocation{id: 1}, began: time.Now()}
			s.warnBeforeLimit(t.Context(), job.TimeSignal{To: "nobody", Lead: time.Minute})
			if took := time.Since(s.began); took != 59*time.Minute {
				t.Errorf("after a step of %s, the signal came after %s", step, took)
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
