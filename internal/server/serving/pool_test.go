package serving

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	core "github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestSharedWorkerIsRoot(t *testing.T) {
	o := host(t)
	o.Machine.SwitchesUsers, o.Machine.DefaultUser = true, &people.Account{User: work.User{UID: 54321}}
	s := New(o)
	m, err := s.resolver.resolveWith(newStored(apitype.ModelSpec{Name: "m", Command: []string{"sleep"}, Pool: "p"}, nil, nil), modelfile.Info{})
	must(t, err)
	spec := s.pool.spec(endpoint.Submission{Class: m.Scheduling.Workers})
	unittest.Equal(t, "user", spec.User.UID, 0)
	// Running workers have this label. If it changed, an upgrade of the server would release them all.
	unittest.Equal(t, "class", spec.Labels[classLabel], `{"pool":"p","request":{"gpus":1},"any_user":true}`)
}

// cannedLogs gives every program the same standard error.
type cannedLogs struct {
	site.Programs
	text string
}

func (c cannedLogs) Logs(context.Context, runner.ID, runner.LogOptions) (runner.Log, error) {
	return cannedLog{io.NopCloser(strings.NewReader(c.text))}, nil
}

type cannedLog struct{ io.ReadCloser }

func (cannedLog) LastReadPosition() (at int64, stderr bool) { return 0, true }

func TestRunningWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := servingWith(t, commandModel("m"))
		s.pool.opts.WorkerCommand = []string{"1h"}
		s.Programs = cannedLogs{text: "m: one\nm2: other\nm: two\n"}
		must(t, s.pool.Submit(t.Context(), endpoint.Submission{Class: resolve.Class{Pool: "main", Request: work.Request{GPUs: 1}}}))
		go s.pool.watch(t.Context(), func() {})
		time.Sleep(time.Minute)
		reading := s.sampleGPUs()
		held := reading.Held
		unittest.Equal(t, "GPUs held", held, 1)

		logs := func(lines int, follow bool) string {
			write, _, err := s.Logs(t.Context(), "m", lines, follow)
			must(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			var out strings.Builder
			must(t, write(ctx, &out))
			return out.String()
		}
		unittest.Equal(t, "last line", logs(1, false), "two\n")
		unittest.Equal(t, "followed", logs(-1, true), "one\ntwo\n")

		(&sharing{Loop: s.Loop}).SetFloor("main", &work.Floor{})
		synctest.Wait()
		victims := s.Loop.Reclaim("main", []work.TaskID{1})
		unittest.Equal(t, "released with an empty queue", len(victims), 0)
		_, err := s.Loop.Apply(t.Context(), core.SetTenant{Tenant: work.Tenant{Name: "team"}})
		must(t, err)
		queued, err := s.Loop.Apply(t.Context(), core.Submit{Spec: work.Spec{Tenant: "team", Pool: "main", Command: []string{"1s"}, Request: work.Request{GPUs: 1}}})
		must(t, err)
		first := s.Loop.Reclaim("main", []work.TaskID{99, 1})[0]
		unittest.Equal(t, "worker and task", append(first.Workers, first.Task), []work.TaskID{1, queued})

		_, changed := s.pool.Tasks()
		must(t, s.pool.Cancel(t.Context(), 1, "for a test"))
		time.Sleep(time.Minute)
		select {
		case <-changed:
		default:
			t.Error("the endpoint was not notified of the worker's end")
		}
		workers, _ := s.pool.Tasks()
		unittest.Equal(t, "workers", workers, nil)
		unittest.Equal(t, "log of the ended worker", logs(0, false), "one\ntwo\n")
	})
}

func TestWorkerEnvironment(t *testing.T) {
	t.Setenv("HF_HOME", "/cache")
	class := endpoint.Submission{HostMiB: 7}
	unittest.Contains(t, "local", newPool(&Options{}).spec(class).Env, "HF_HOME=/cache")
	unittest.Equal(t, "pod", newPool(&Options{Remote: true}).spec(class).Env, []string{runner.HostMiBPerGPUEnvPrefix + "7"})
}
