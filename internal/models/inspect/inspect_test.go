package inspect

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/models/prepare"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestMain(m *testing.M) {
	if slices.Contains(os.Args, Command) {
		os.Exit(Main(os.Stdin))
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestChildDescribesModelAndAdapter(t *testing.T) {
	spec, dir := modelfiletest.Qwen7B(), t.TempDir()
	want, err := modelfile.Read(modelfiletest.Write(t, dir+"/m", spec), "", nil)
	must(t, err)
	got, err := Request{Dir: dir, Source: "m", Adapter: modelfiletest.WriteAdapter(t, dir+"/a", spec, 8)}.Run(t.Context(), os.Args[0])
	must(t, err)
	if fmt.Sprint(got.KV) != fmt.Sprint(want.KV) || got.Family != want.Family || got.Path != want.Path || got.Adapter.Rank != 8 {
		t.Errorf("got %+v", got)
	}
	if _, err := (Request{Source: "example/absent"}).Run(t.Context(), os.Args[0]); !errors.Is(err, modelfile.ErrNotLocal) {
		t.Errorf("a model that is not downloaded: got %v", err)
	}
}

func TestErrorsRevealNoPrivateFile(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can act as another user")
	}
	dir := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	must(t, errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Remove(dir+"/config.json"), os.WriteFile(dir+"/config.json", []byte("@secret"), 0o600), os.Mkdir(dir+"/closed", 0o700)))
	for _, q := range []Request{{Source: dir}, {Adapter: dir + "/config.json"}, {Paths: []string{dir + "/closed/absent"}}, {Program: dir + "/closed/absent"}} {
		q.User = &work.User{Name: "guest", UID: 12345, GID: 12345}
		if _, err := q.Run(t.Context(), os.Args[0]); err == nil || !strings.Contains(err.Error(), "user guest, who cannot read "+dir) || strings.Contains(err.Error(), "@") {
			t.Errorf("%+v: got %v", q, err)
		}
	}
}

func TestMissingFilesAndAnswersAreExplained(t *testing.T) {
	_, err := Request{Paths: []string{t.TempDir() + "/absent"}}.Run(t.Context(), "")
	unittest.Contains(t, "without a child", err, "absent does not exist")
	_, err = Request{}.RunWith(func([]byte, func(string)) error { return nil })
	unittest.Contains(t, "a silent child", err, "gave no answer")
}

func TestChildDownloadsInTheModelsEnvironment(t *testing.T) {
	var progress string
	q := Request{
		Env:      hubtest.Serve(t, hubtest.Directory(t, modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()))),
		Job:      &prepare.Job{Spec: apitype.ModelSpec{Name: "m", Source: "org/m", Image: "vllm"}},
		Progress: func(line string) { progress += line },
	}
	q.Job.UseImage()
	got, err := q.Run(t.Context(), os.Args[0])
	must(t, err)
	unittest.Contains(t, "command", strings.Join(got.Job.Spec.Command, " "), "/snapshots/"+hubtest.Commit)
	unittest.Contains(t, "progress", progress, "downloaded")
}
