package serving

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestRemovedAdapterStaysAsPrivateAsItsBase(t *testing.T) {
	base := vllmModel(t, "a", modelfiletest.Tiny())
	base.Tenants = []string{"team"}
	o := host(t)
	o.DefaultPool, o.ConfigModels = "main", []apitype.ModelSpec{base, adapterModel(t, "z", "a")}
	s := New(o)
	must(t, s.reloader.applyConfigured(t.Context()))
	_, removed, err := s.Reload(t.Context(), ConfigFile{})
	must(t, err)
	unittest.Equal(t, "removed", removed, []string{"a", "z"})
	unittest.Equal(t, "who is told", []bool{s.History.WasRemoved("z", "team"), s.History.WasRemoved("z", "other")}, []bool{true, false})
}

func TestStoredModelNamedWithDotsCanBeChanged(t *testing.T) {
	s := servingWith(t)
	unittest.Contains(t, "a new one", s.Put(t.Context(), commandModel(".."), nil), "part of a URL")
	_, err := s.Loop.Apply(t.Context(), engine.SetModelDefinition{Name: "..", Model: []byte(`{"name":"..","command":["sleep"]}`)})
	must(t, err)
	must(t, s.Update(t.Context(), "..", apitype.ModelUpdate{Fields: []string{"ttl"}, Spec: apitype.ModelSpec{Name: "..", TTL: "1h"}}, nil))
}

// seekableLogs follows From and TailBytes of runner.LogOptions.
type seekableLogs struct {
	site.Programs
	text string
}

func (l seekableLogs) Logs(_ context.Context, _ runner.ID, o runner.LogOptions) (runner.Log, error) {
	from := o.From
	if o.TailBytes > 0 {
		from = max(from, int64(len(l.text))-o.TailBytes)
	}
	return &positionedLog{ReadCloser: io.NopCloser(strings.NewReader(l.text[from:])), next: from}, nil
}

func TestPredecessorsLogStaysHiddenAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := servingWith(t, commandModel("m"))
		s.pool.opts.WorkerCommand = []string{"1h"}
		must(t, s.pool.Submit(t.Context(), endpoint.Submission{Class: resolve.Class{Pool: "main", Request: work.Request{GPUs: 1}}}))
		time.Sleep(time.Minute)
		s.Programs = seekableLogs{s.Programs, "m: old\n"}
		must(t, s.Remove(t.Context(), "m"))
		must(t, s.Put(t.Context(), commandModel("m"), nil))

		s.Programs = seekableLogs{s.Programs, "m: old\nm: new\n"}
		restarted := New(s.Options)
		restarted.pool.resync()
		lines := restarted.readPastOutput(t.Context(), "m", 0).lines
		if len(lines) != 1 || !strings.Contains(string(lines[0]), "new") {
			t.Errorf("its log is %q", lines)
		}
	})
}
