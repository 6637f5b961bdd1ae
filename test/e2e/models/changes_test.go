package models

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// TestChangesLoseNoRequest changes a model of the real llama.cpp under load.
func TestChangesLoseNoRequest(t *testing.T) {
	hosttest.Long(t)
	engine, weights := hosttest.CutModel(t)
	for name, gpus := range map[string]string{"with a free GPU": "2xH100-80GB", "without room": "1xH100-80GB"} {
		t.Run(name, func(t *testing.T) {
			s := &harness.Server{T: t, Data: filepath.Join(t.TempDir(), "data"), GPUs: gpus}
			s.Start()
			api := s.Ready(t.Context())
			set := []string{"models", "set", "chat", "--gpus", "1", "--wait", "--", engine, "-m", weights, "-t", "1", "--port", "$PORT"}
			s.MustRun(set...)

			var answers atomic.Int64
			var stop atomic.Bool
			var clients sync.WaitGroup
			defer clients.Wait()
			defer stop.Store(true)
			for range 2 {
				clients.Go(func() {
					for ; !stop.Load() && !t.Failed(); answers.Add(1) {
						var text []byte
						body, err := api.ChatCompletion(t.Context(), chatRequest("chat", 8, true))
						if err == nil {
							text, err = io.ReadAll(body)
							_ = body.Close()
						}
						if err != nil || !bytes.Contains(text, []byte("[DONE]")) || bytes.Contains(text, []byte(`"error"`)) {
							t.Errorf("a request was lost: %v: %s", err, text)
						}
					}
				})
			}

			checkpoint := filepath.Join(t.TempDir(), "next.gguf")
			harness.Must(t, os.Symlink(weights, checkpoint))
			for _, c := range []struct {
				what, says string
				args       []string
				code       int
			}{
				{"a typo", "previous one keeps serving", strings.Fields("models set chat --wait -- --ctx-sise 1024"), 1},
				{"its correction", "changed command", strings.Fields("models set chat --wait -- --ctx-size 1024"), 0},
				{"new weights", checkpoint + " -t 1", []string{"models", "set", "chat", checkpoint, "--wait"}, 0},
				{"an undo", "revision 5 (undo to 3)", strings.Fields("models undo chat --wait"), 0},
				{"a restart", "revision 6 (restart)", strings.Fields("models restart chat --wait"), 0},
			} {
				before := answers.Load()
				if r := s.Run(c.args...); r.Code != c.code || !strings.Contains(r.Output(), c.says) {
					t.Fatalf("%s: %s", c.what, r)
				}
				after := answers.Load()
				harness.Until(t.Context(), t, "more answers", func() bool { return answers.Load() > after+2 || t.Failed() })
				t.Logf("%s: %d requests were answered", c.what, answers.Load()-before)
				var props struct {
					Path string `json:"model_path"`
				}
				harness.Must(t, openAIClient{s.WaitURL(t.Context()), s.Token()}.call(t.Context(), http.MethodGet, "/upstream/chat/props", nil, &props))
				if (props.Path == checkpoint) != (c.what == "new weights") {
					t.Errorf("after %s, %s answers", c.what, props.Path)
				}
			}
			t.Log(s.MustRun("models", "history", "chat"))
		})
	}
}

func TestFailedRevisionOutlivesTheServer(t *testing.T) {
	t.Parallel()
	s := newModelServer(t, 2, vllmTakesAll)
	s.addModel("m", unrelatedModel(0), "--wait")
	if r := s.run("models", "set", "m", "--wait", "--engine", "command", "--", "sh", "-c", "echo error: no such flag; exit 2"); r.Code == 0 {
		t.Fatal(r)
	}
	s.server.StopWith(syscall.SIGTERM)
	s.server.Start()
	s.server.Ready(s.ctx)
	s.api.url = s.server.WaitURL(s.ctx)
	s.ask("m")
	if list := s.mustRun("models"); !strings.Contains(list, "no such flag") {
		t.Errorf("the failure is not shown:\n%s", list)
	}
	s.wantStarts("m", 1)
}
