package serving

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/catalog"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/inspect"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/prepare"
	"github.com/gpupool/gpupool/internal/models/resolve"
	"github.com/gpupool/gpupool/internal/models/schedule/event"
	"github.com/gpupool/gpupool/internal/site"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// inProcessPods answers in the test's process, as node1 with a disk of its own. The image "bad" cannot be pulled.
type inProcessPods struct {
	site.Programs
	requests []inspect.Request
	selected []string // by any node selector
}

func (p *inProcessPods) NodesWith(map[string]string) []string { return p.selected }

func (*inProcessPods) IsUnreachable(string) bool                    { return false }
func (*inProcessPods) Pinger(runner.ID) func(context.Context) error { return nil }
func (*inProcessPods) IsShared(string) bool                         { return false }
func (*inProcessPods) IsCordoned(string) bool                       { return false }
func (*inProcessPods) ValidateContainer(work.Container) error       { return nil }

func (p *inProcessPods) Inspect(ctx context.Context, image string, _ []string, input []byte, lastLine func(string)) (string, error) {
	var q inspect.Request
	if err := json.Unmarshal(input, &q); err != nil || image == "bad" {
		return "", errors.Join(err, errors.New("ImagePullBackOff"))
	}
	if p.requests = append(p.requests, q); q.Job != nil {
		q.Job.UseImage()
	}
	files, err := q.Run(ctx, "")
	reply, encodeErr := json.Marshal(map[string]any{"Files": files, "Error": ""})
	lastLine(string(reply))
	return "node1", errors.Join(err, encodeErr)
}

func TestPreparation(t *testing.T) {
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	for _, entry := range hubtest.Serve(t, hubtest.Directory(t, dir)) {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
	o, pods := host(t), &inProcessPods{}
	o.Remote, o.Pods, o.Programs, o.DefaultPool = true, pods, pods, "main"
	s := New(o)
	served := func() *resolve.Model { return s.resolver.propose(nil, s.store.all()).models["m"] }
	settle := func(err error) *resolve.Model {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		for range 2 { // The second forgets what has finished.
			s.preparer.syncPreparations(t.Context(), &wg)
			wg.Wait()
		}
		s.storeTried(event.RevisionTried{Model: "m", Launch: served().Launching.Launch})
		return served()
	}
	set := func(field string, spec apitype.ModelSpec) *resolve.Model {
		return settle(s.Update(t.Context(), "m", apitype.ModelUpdate{Fields: []string{field}, Spec: spec}, nil))
	}

	for _, bad := range []apitype.ModelSpec{{Name: "m", Source: "./here"}, {Name: "m", Source: "org/m", Command: []string{"vllm", "serve"}}} {
		if err := s.Put(t.Context(), bad, nil); err == nil || !strings.Contains(err.Error(), "expected") {
			t.Errorf("%+v: got %v", bad, err)
		}
	}
	err := s.Put(t.Context(), apitype.ModelSpec{Name: "m", Source: "org/m", Image: "vllm:1", Command: []string{"--seed", "7"}}, nil)
	if err != nil || !served().Unprepared || s.Models("", false)[0].Reason != preparing {
		t.Fatalf("before its download: %v, %+v", err, s.Models("", false))
	}
	first := settle(nil)
	if text := strings.Join(slices.Concat(first.Launching.Command, first.Launching.Env), " "); first.Scheduling.Memory.WeightsMiB == 0 || !slices.Equal(first.Scheduling.FilesOn, []string{"node1"}) ||
		!strings.Contains(text, "/snapshots/"+hubtest.Commit) || !strings.Contains(text, "--seed 7") || !strings.Contains(text, prepare.JobVariable) {
		t.Fatalf("after its download: %+v", first)
	}

	s = New(o)
	if m := set("ttl", apitype.ModelSpec{TTL: "1h"}); m.Launching.Launch != first.Launching.Launch || len(pods.requests) != 1 {
		t.Errorf("a restart and a new TTL prepared it again: %d requests", len(pods.requests))
	}
	m := set("image", apitype.ModelSpec{Image: "bad"})
	if r := s.Models("", true)[0].Revision; m.Launching.Launch != first.Launching.Launch || r == nil || !strings.Contains(r.Failure, "ImagePullBackOff") {
		t.Errorf("with a bad image it serves %s, and its revision is %+v", m.Image, r)
	}
	if m := set("image", apitype.ModelSpec{Image: "vllm:2"}); m.Image != "vllm:2" || pods.requests[1].Job.Commit != hubtest.Commit {
		t.Errorf("a new image must keep the weights: %+v", pods.requests[1].Job)
	}
	if _, history := s.Revisions("m"); history[1].State != "failed" || !strings.Contains(history[1].Failure, "ImagePullBackOff") {
		t.Errorf("after the next change, the revision with the bad image is %+v", history[1])
	}
	if set("source", apitype.ModelSpec{Source: "org/m"}); pods.requests[2].Job.Commit != "" {
		t.Error("naming the source again must look up its branch")
	}
	if m := set("command", apitype.ModelSpec{Command: []string{"vllm", "serve", dir, "--port", "$PORT"}}); m.Source != "" || m.Files.Path != dir {
		t.Errorf("with a command of its own, its source is %q and its files are %+v", m.Source, m.Files)
	}
}

func TestSourceIsPreparedAgainForOtherGPUs(t *testing.T) {
	o := host(t)
	o.DefaultPool = "main"
	pr, def := New(o).preparer, &catalog.Model{}
	mib := pr.pool.largestGPUMiB(def)
	for _, c := range []struct {
		sizedFor catalog.Prepared
		want     bool
	}{
		{catalog.Prepared{GPUMiB: mib, HostGPUs: 1}, false},
		{catalog.Prepared{GPUMiB: mib}, false}, // Release 0.8.0 stored no count.
		{catalog.Prepared{GPUMiB: 2 * mib, HostGPUs: 1}, true},
		{catalog.Prepared{GPUMiB: mib, HostGPUs: 2}, true},
	} {
		def.Prepared = &c.sizedFor
		if got := pr.isSizedForOtherGPUs(def, "main"); got != c.want {
			t.Errorf("sized for %d GPUs of %d MiB: got %t", c.sizedFor.HostGPUs, c.sizedFor.GPUMiB, got)
		}
	}
}
