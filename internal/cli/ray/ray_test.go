package ray

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/cli"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
	"github.com/gpupool/gpupool/internal/cli/task"
	"github.com/gpupool/gpupool/internal/ray"
)

// Invalid flags are rejected before anything starts.
func TestRayFlags(t *testing.T) {
	for _, x := range []struct {
		args []string
		want string
	}{
		{[]string{"run"}, "expected gpupool ray run [flags] COMMAND [ARG...], got 0 argument"},
		{[]string{"run", "--min", "3", "--max", "2", "x"}, "invalid --min 3 and --max 2"},
		{[]string{"run", "--idle", "0s", "x"}, "--idle 0s"},
		{[]string{"run", "--slice", "nonsense", "x"}, "nonsense"},
		{[]string{"run", "--priority", "urgent", "x"}, "use high, normal or low"},
		{[]string{"up", "--name", "", "x", "y"}, "expected gpupool ray up [flags] [NAME], got 2 argument"},
	} {
		t.Setenv("GPUPOOL_DATA", t.TempDir())
		if code, _, errs := runApp(t.Context(), append([]string{"ray"}, x.args...)...); code != cmdenv.ExitUsage || !strings.Contains(errs, x.want) {
			t.Errorf("%q: exit code %d, %s; want %s", x.args, code, errs, x.want)
		}
	}
}

func runApp(ctx context.Context, args ...string) (code int, out, errs string) {
	var o, e bytes.Buffer
	env := &cmdenv.Env{Version: "v1", Out: &o, Err: &e, In: strings.NewReader("")}
	code = cli.Main(ctx, env, append([]string{}, args...), Commands) // Given nil, cobra would take the test's arguments.
	return code, o.String(), e.String()
}

// A name never resolves to another tenant's task, or to one of several Ray clusters.
func TestOwnNames(t *testing.T) {
	const head = `{"id":%d,"state":"running","command":["gpupool","ray","head"],"labels":{"ray":"x"}}`
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		items := ""
		switch q := r.URL.Query(); {
		case r.Method == http.MethodDelete:
			t.Errorf("%s was ended", r.URL.Path)
		case r.URL.Path == "/v1/whoami":
			fmt.Fprint(w, `{"role":"admin","pays":"carol"}`)
			return
		case q.Get("tenant") != "carol":
			items = fmt.Sprintf(head, 3)
		case q.Get("name") == "ray":
			items = fmt.Sprintf(head+","+head, 7, 8)
		}
		fmt.Fprintf(w, `{"items":[%s]}`, items)
	}))
	defer s.Close()
	for command, want := range map[string]string{"cancel train": "you have no task named", "ray down train": "you have no Ray", "ray down ray": "one of 7, 8"} {
		code, _, errs := runApp(t.Context(), append([]string{"--server", s.URL, "--token", "x"}, strings.Fields(command)...)...)
		if code != cmdenv.ExitFailure || !strings.Contains(errs, want) {
			t.Errorf("%s: exit code %d, %s; want %s", command, code, errs, want)
		}
	}
}

func TestLabelOfPs(t *testing.T) {
	if task.RayLabel != ray.Label {
		t.Errorf("ps looks for the label %q, and workers have %q", task.RayLabel, ray.Label)
	}
}
