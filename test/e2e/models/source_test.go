package models

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/models/hub"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/program"
	"github.com/gpupool/gpupool/test/harness"
)

// TestAddFromHub takes a model and an adapter from their IDs to their removal.
func TestAddFromHub(t *testing.T) {
	t.Parallel()
	s, mux := newModelServer(t, 1, vllmTakesAll), http.NewServeMux()
	for id, dir := range map[string]string{"org/m": s.writeModel("m", modelfiletest.Tiny()), "org/sql": modelfiletest.WriteAdapter(t, t.TempDir(), modelfiletest.Tiny(), 8)} {
		mux.Handle("/"+id+"/", hubtest.Directory(t, dir))
		mux.Handle("/api/models/"+id+"/", hubtest.Directory(t, dir))
	}
	s.env = slices.Concat(s.env, hubtest.Serve(t, mux), []string{"HF_HUB_OFFLINE=", "PATH=" + filepath.Dir(s.vllm) + ":" + os.Getenv("PATH"), "NCCL_DEBUG=WARN", "VLLM_API_KEY=secret"})
	expect := func(line, want string, succeeds bool) {
		t.Helper()
		if got := s.run(strings.Fields("models " + line)...); (got.Code == 0) != succeeds || !strings.Contains(got.Output(), want) {
			t.Fatalf("%s: got %s, want %q", line, got, want)
		}
	}
	expect("add chat org/m --secret ABSENT", "gpupool secrets set ABSENT", false)
	expect("add sql --base chat --adapter org/sql", "not found", false)
	if cached, _ := os.ReadDir(hub.Cache(s.env)); len(cached)+len(s.list().Data) > 0 {
		t.Errorf("the refusals left %v and %v", cached, s.list().Data)
	}
	expect("add chat org/m@v1 --wait -- --trust-remote-code", "is served at "+s.api.url+"/v1", true)
	spec := s.model("chat").Spec
	if !slices.Contains(spec.Command, "--trust-remote-code") || !slices.Contains(spec.Env, "NCCL_DEBUG=WARN") || program.Getenv(spec.Env, "VLLM_API_KEY") != "" {
		t.Errorf("got %+v", spec)
	}
	expect("add sql --base chat --adapter org/sql", "loaded on demand", true)
	s.env = append(s.env, "HF_HUB_OFFLINE=1")
	expect("add chat org/m@v1", "is served", true)
	expect("set sql --adapter org/sql", "unchanged", true)
	expect("add other org/m@v2", "HF_HUB_OFFLINE", false)
	expect("history chat", "org/m@"+hubtest.Commit[:12], true)
	expect("export", "source: org/m@"+hubtest.Commit, true)
	expect("remove sql", "its downloads remain", true)
	expect("files --prune", "nothing was changed", false)
	task := strings.TrimSpace(s.mustRun("run", "-d", "--hold", "--", "evaluate", "--adapter=org/sql"))
	expect("files --prune --yes", "is kept: task "+task+" names it", true)
	s.mustRun("cancel", task)
	expect("files --prune", "cannot know whether other programs use them", false)
	expect("files --prune --yes", "to delete: org/sql@", true)
	expect("files", "in use", true)
	expect("add twin org/m@v1", "is served", true)
	expect("remove twin --files --yes", "is kept: model chat uses it", true)
	expect("remove chat --files --yes", "to delete: org/m@", true)
	if left, _ := os.ReadDir(hub.Cache(s.env)); len(left) > 0 {
		t.Errorf("%v is left", left)
	}
}

// Files that a prune or the user has deleted come back with the next start.
func TestMissingFilesAreDownloadedAgain(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	s.env = slices.Concat(s.env, hubtest.Serve(t, hubtest.Directory(t, s.writeModel("m", modelfiletest.Tiny()))),
		[]string{"HF_HUB_OFFLINE=0", "PATH=" + filepath.Dir(s.vllm) + ":" + os.Getenv("PATH")})
	s.mustRun("models", "add", "chat", "org/first", "--wait")
	s.mustRun("models", "set", "chat", "org/second", "--wait")
	s.mustRun("models", "unload", "chat")
	if r := s.run("models", "files", "--prune", "--yes"); r.Code != 0 || !strings.Contains(r.Output(), "an undo of chat (1) downloads it again") {
		t.Fatal(r)
	}
	s.mustRun("models", "undo", "chat", "--wait")
	s.mustRun("models", "unload", "chat")
	harness.Must(t, os.RemoveAll(hub.Cache(s.env)))
	s.restartWith()
	s.mustRun("models", "load", "chat")
	if files := s.mustRun("models", "files"); !strings.Contains(files, "org/first@") || strings.Contains(files, "org/second") {
		t.Error(files)
	}
}

// TestConfiguredSource: the server downloads a source of its configuration, and needs no hub after a restart.
func TestConfiguredSource(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 1, vllmTakesAll)
	env, err := json.Marshal(append(s.standInEnv, "PATH="+filepath.Dir(s.vllm)))
	harness.Must(t, err)
	config, adapter := filepath.Join(s.dir, "config.yaml"), modelfiletest.WriteAdapter(t, t.TempDir(), modelfiletest.Tiny(), 8)
	harness.Must(t, os.WriteFile(config, fmt.Appendf(nil, `models:
- {name: chat, source: org/m, command: [--trust-remote-code], env: %s}
- {name: sql, base: chat, adapter: %q}
- {name: absent, source: /no/such/model}
`, env, adapter), 0o600))
	s.server.Flags = []string{"--config", config}
	s.server.Env = append(s.server.Env, hubtest.Serve(t, hubtest.Directory(t, s.writeModel("m", modelfiletest.Tiny())))...)
	for _, offline := range []string{"", "1"} {
		s.server.StopWith(syscall.SIGKILL)
		s.server.Env = append(s.server.Env, "HF_HUB_OFFLINE="+offline)
		s.server.Start()
		s.server.Ready(s.ctx)
		s.mustRun("models", "load", "chat")
		s.mustRun("models", "load", "sql")
	}
	if shown := s.mustRun("models", "show", "chat"); !strings.Contains(shown, hubtest.Commit) || !strings.Contains(shown, "awake") {
		t.Errorf("got %s", shown)
	}
	if got := s.run("models", "load", "absent"); got.Code == 0 || !strings.Contains(got.Stderr, "/no/such/model") {
		t.Errorf("a missing directory: %s", got)
	}
}
