package models

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// Two tenants come to another gpupool with one key, and its llama.cpp takes no salt.
func TestRemoteGpupoolKeepsTenantsApart(t *testing.T) {
	far := newLlamaTeam(t)
	s := newRemoteTeam(t)
	setModelSecret(t, s.Server, "PEER", far.ann.key)
	s.MustRun("models", "add", "chat", "--url", far.ann.url+"/v1", "--secret", "PEER", "--for", "ann,bob")
	for _, route := range chatRoutes {
		prompt := secretPrompt()
		s.ann.hits(route, prompt)
		wantHits(t, "Bob's guess at "+route, s.bob.hits(route, prompt), false)
		wantHits(t, "Bob's own at "+route, s.bob.hits(route, prompt), true)
	}
	far.MustRun("models", "set", "chat", "--param", "cache_salt=shared")
	refusal := s.Run("models", "add", "again", "--url", far.ann.url, "--upstream-name", "chat", "--secret", "PEER", "--for", "*").Output()
	unittest.Contains(t, "a remote that shares its cache", refusal, "takes no cache_salt")
}

// Both SDKs get an answer from a selector whatever its local model does. Both targets are the real llama.cpp.
func TestRemoteCoversALocalModel(t *testing.T) {
	hosttest.Long(t)
	engine, weights := hosttest.CutModel(t)
	python, s, dir, address := hosttest.SDKPython(t), newRemoteTeam(t), t.TempDir(), hosttest.FreeAddress(t)
	ctx, cancel := context.WithTimeout(t.Context(), modelTestTimeout)
	defer cancel()
	api := s.Ready(ctx)
	_, port, _ := strings.Cut(address, ":")
	far := exec.CommandContext(ctx, engine, "-m", weights, "--port", port, "-c", "1024", "-t", "1", "--api-key", providerKey)
	harness.Must(t, far.Start())
	t.Cleanup(func() { _ = far.Wait() })
	harness.Until(ctx, t, "the remote is up", func() bool {
		return openAIClient{"http://" + address, ""}.call(ctx, http.MethodGet, "/health", nil, nil) == nil
	})
	add := []string{"models", "add", "cloud", "--url", "http://" + address, "--for", "ann"}
	unittest.Contains(t, "without its key", s.Run(add...).Output(), "Invalid API Key")
	s.MustRun(append(add, "--secret", "KEY")...)

	gate, slowEngine := filepath.Join(dir, "gate"), filepath.Join(dir, "llama-server") // A start uses up the file, and waits for that.
	script := fmt.Sprintf("#!/bin/sh\ncase \"$*\" in *--port*) until rm %q 2>/dev/null; do sleep 0.2; done;; esac\nexec %q \"$@\"\n", gate, engine)
	harness.Must(t, os.WriteFile(slowEngine, []byte(script), 0o755))
	s.MustRun("models", "add", "big", "--", slowEngine, "--alias", "local", "-m", weights, "--port", "$PORT", "-np", "2", "-c", "1024", "-t", "1")
	s.MustRun("models", "add", "chat", "--targets", "big,cloud", "--patience", "1s")

	sdks := exec.CommandContext(ctx, python, "../../../testdata/openai/selector_clients.py", s.ann.url, s.ann.key)
	sdks.Stderr = t.Output()
	in, err := sdks.StdinPipe()
	harness.Must(t, err)
	out, err := sdks.StdoutPipe()
	harness.Must(t, cmp.Or(err, sdks.Start()))
	replies := json.NewDecoder(out)
	expect := func(when, model string, meanwhile ...func()) {
		t.Helper()
		var answers map[string]string
		fmt.Fprintln(in, when)
		for _, do := range meanwhile {
			do()
		}
		harness.Must(t, replies.Decode(&answers))
		t.Logf("%s: %v", when, slices.Collect(maps.Values(answers)))
		unittest.Equal(t, when, slices.Collect(maps.Values(answers)), slices.Repeat([]string{model}, 4))
	}
	bigHas := func(running int) {
		harness.Until(ctx, t, fmt.Sprint("big is awake with requests: ", running), func() bool {
			m, _ := api.Model(ctx, "big")
			return m.State == "awake" && m.Running == running
		})
	}
	signal := func(sig syscall.Signal) {
		for _, p := range harness.Processes(s.Data) {
			if slices.Contains(strings.Fields(p.Command), "local") {
				harness.Must(t, syscall.Kill(p.PID, sig))
			}
		}
	}
	history := ""
	nextTurn := func() string {
		history += `{"role":"user","content":"Go on."},`
		return s.ann.send("POST "+chatCompletions, `{"model":"chat","max_tokens":1,"messages":[`+history+`{"role":"user","content":"And?"}]}`).
			header.Get(apitype.HeaderModel)
	}

	expect("while big is cold", "cloud")
	unittest.Equal(t, "a conversation's first turns", nextTurn()+" "+nextTurn(), "cloud cloud")
	harness.Must(t, os.WriteFile(gate, nil, 0o644))
	bigHas(0) // Nobody has asked for it by name.
	unittest.Equal(t, "its next turn", nextTurn(), "big")
	expect("once big is awake", "big")

	bigHas(0)
	signal(syscall.SIGSTOP) // A stopped engine keeps its requests.
	done := make(chan int)
	for range 2 {
		go func() { done <- s.ann.chat("big", `,"max_tokens":1,"stream":true`).status }()
	}
	bigHas(2)
	expect("while big is full", "cloud")
	signal(syscall.SIGCONT)
	unittest.Equal(t, "the requests that filled it", []int{<-done, <-done}, []int{http.StatusOK, http.StatusOK})

	bigHas(0)
	signal(syscall.SIGSTOP)
	expect("when its engine is killed", "cloud", func() { bigHas(1); signal(syscall.SIGKILL) })
	harness.Must(t, cmp.Or(in.Close(), sdks.Wait()))
	report := s.MustRun("report")
	t.Log("\n" + report)
	for _, why := range []string{"not awake", "full", "failing"} {
		unittest.Contains(t, "report", report, "tokens while a better model was "+why)
	}
}
