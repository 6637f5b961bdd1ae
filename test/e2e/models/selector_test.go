package models

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// With the real llama.cpp and both SDKs, a selector answers while its preferred model loads, moves back to that, and
// survives the loss of its engine.
func TestSelectorWithSDKs(t *testing.T) {
	hosttest.Long(t)
	engine, weights := hosttest.LanguageModel(t)
	python, s, dir := hosttest.SDKPython(t), harness.Serve(t, "2xH100-80GB"), t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), modelTestTimeout)
	defer cancel()
	api := s.Ready(ctx)

	// The large model's start uses up a file, and waits for that.
	gate, slowEngine := filepath.Join(dir, "gate"), filepath.Join(dir, "llama-server")
	script := fmt.Sprintf("#!/bin/sh\ncase \"$*\" in *--port*) until rm %q 2>/dev/null; do sleep 0.2; done;; esac\nexec %q \"$@\"\n", gate, engine)
	harness.Must(t, os.WriteFile(slowEngine, []byte(script), 0o755))
	// With one slot, the end of a stream could overlap the next request, which the stand-in would then get.
	options := []string{"-m", weights, "--port", "$PORT", "-np", "2", "-c", "1024", "-t", "1"}
	s.MustRun(slices.Concat([]string{"models", "add", "small", "--wait", "--", engine}, options)...)
	s.MustRun(slices.Concat([]string{"models", "add", "big", "--ttl", "1h", "--", slowEngine, "--alias", "to-be-killed"}, options)...)
	s.MustRun("models", "add", "chat", "--targets", "big,small", "--patience", "0s")
	key := strings.TrimSpace(s.MustRun("tokens", "create", "--role", "inference", "--models", "chat"))

	cmd := exec.CommandContext(ctx, python, "../../../testdata/openai/selector_clients.py", s.WaitURL(ctx), key)
	cmd.Stderr = t.Output()
	in, err := cmd.StdinPipe()
	harness.Must(t, err)
	out, err := cmd.StdoutPipe()
	harness.Must(t, err)
	harness.Must(t, cmd.Start())
	replies, all := json.NewDecoder(out), map[string]string{}
	expect := func(when, model string, meanwhile ...func()) {
		t.Helper()
		var answers map[string]string
		fmt.Fprintln(in, when)
		for _, do := range meanwhile {
			do()
		}
		harness.Must(t, replies.Decode(&answers))
		t.Logf("%s: %v", when, answers)
		unittest.Equal(t, when, slices.Collect(maps.Values(answers)), slices.Repeat([]string{model}, 4))
		maps.Copy(all, answers)
	}
	bigIs := func(state string) {
		harness.Until(ctx, t, "big is "+state, func() bool {
			m, err := api.Model(ctx, "big")
			return err == nil && slices.ContainsFunc(m.Copies, func(c apitype.ModelCopy) bool { return c.State+c.Changes == state })
		})
	}
	expect("while big is cold", "small")
	bigIs("cold" + "awake") // Nobody has asked for it by name.
	expect("while big loads", "small")
	harness.Must(t, os.WriteFile(gate, nil, 0o644))
	bigIs("awake")
	expect("once big is awake", "big")
	harness.Until(ctx, t, "big is idle", func() bool { m, _ := api.Model(ctx, "big"); return m.Running == 0 })
	for _, p := range harness.Processes(s.Data) { // A stopped engine keeps its request until it is killed.
		if slices.Contains(strings.Fields(p.Command), "to-be-killed") {
			harness.Must(t, syscall.Kill(p.PID, syscall.SIGSTOP))
		}
	}
	expect("when its engine is killed", "small", func() {
		harness.Until(ctx, t, "big has a request", func() bool { m, _ := api.Model(ctx, "big"); return m.Running > 0 })
		killEngine(t, s, "to-be-killed")
	})
	harness.Must(t, os.WriteFile(gate, nil, 0o644))
	harness.Until(ctx, t, "big has started again", func() bool { _, err := os.Stat(gate); return err != nil })
	bigIs("awake")
	expect("once big is back", "big")
	harness.Must(t, cmp.Or(in.Close(), cmd.Wait()))

	for id, row := range loggedRequests(ctx, t, api, len(all)) {
		unittest.Equal(t, "the log of "+id, row.Selector+" "+row.Model+" "+row.Status, "chat "+all[id]+" ok")
		if len(row.Skipped) > 0 && row.Skipped[0].Reason == "lost" {
			t.Logf("\n%s", s.MustRun("models", "requests", "--id", id))
		}
	}
	t.Logf("\n%s", s.MustRun("models", "show", "chat"))
}

// loggedRequests waits until the request log has a number of rows, and returns them by ID.
func loggedRequests(ctx context.Context, t *testing.T, api *client.Client, count int) map[string]apitype.ModelRequest {
	var rows []apitype.ModelRequest
	harness.Until(ctx, t, "all requests are logged", func() bool {
		rows = nil
		for row, err := range api.ModelRequests(ctx, "") {
			harness.Must(t, err)
			rows = append(rows, row)
		}
		return len(rows) >= count
	})
	byID := map[string]apitype.ModelRequest{}
	for _, row := range rows {
		byID[row.ID] = row
	}
	unittest.Equal(t, "rows and IDs", []int{len(rows), len(byID)}, []int{count, count})
	return byID
}

// witnessEngine is a mock engine that reports each request to a URL before it answers. The header X-Fault-NAME makes the
// engine of that name return a status, or end. Its start hangs if the file at $HANG exists.
func witnessEngine(name, witness string) error {
	if _, err := os.Stat(os.Getenv("HANG")); err == nil {
		time.Sleep(time.Hour)
	}
	return http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if id := r.Header.Get("X-Test"); id != "" {
			if resp, err := http.Get(witness + "?model=" + name + "&id=" + id); err == nil {
				resp.Body.Close()
			}
		}
		if r.URL.Path == "/v1/models" {
			fmt.Fprint(w, `{"data":[{"id":"own"}]}`)
			return
		}
		fault := r.Header.Get("X-Fault-" + name)
		if status, err := strconv.Atoi(fault); err == nil {
			w.WriteHeader(status)
		} else if fault == "die" {
			os.Exit(3)
		}
		fmt.Fprintf(w, `{"model":"own","engine":%q,"pid":%d,"choices":[{}],"usage":{"prompt_tokens":7,"completion_tokens":3}}`, name, os.Getpid())
	}))
}

type witnessAnswer struct {
	Model, Engine string
	PID           int

	status int
	header http.Header
}

func askWitness(ctx context.Context, t *testing.T, url, key, model string, header http.Header) (a witnessAnswer) {
	t.Helper()
	body := fmt.Sprintf(`{"model":%q,"messages":[{"role":"user","content":%q}]}`, model, header.Get("X-Test"))
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/v1/chat/completions", strings.NewReader(body))
	harness.Must(t, err)
	maps.Copy(r.Header, header)
	r.Header.Set("Authorization", "Bearer "+key)
	r.Close = true // A kept connection would not survive a restart of the server.
	resp, err := http.DefaultClient.Do(r)
	harness.Must(t, err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	harness.Must(t, cmp.Or(err, json.Unmarshal(text, &a)))
	a.status, a.header = resp.StatusCode, resp.Header
	return a
}

func addWitness(t *testing.T, s *harness.Server, name, witness string, flags ...string) {
	self, err := os.Executable()
	harness.Must(t, err)
	s.MustRun(slices.Concat([]string{"models", "add", name, "--gpus", "1", "-e", "WITNESS_ENGINE=" + name, "-e", "WITNESS=" + witness, "--wait"},
		flags, []string{"--", self})...)
}

// Over drawn keys, tenants and failures, no forbidden engine gets a request, and the response, the log and the usage agree.
func TestSelectorsOverDrawnCallers(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), modelTestTimeout)
	defer cancel()
	var mu sync.Mutex
	reached := map[string][]string{} // by request
	witness := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		reached[r.FormValue("id")] = append(reached[r.FormValue("id")], r.FormValue("model"))
	}))
	defer witness.Close()
	s := harness.Serve(t, "4xH100-80GB")
	api, url := s.Ready(ctx), s.WaitURL(ctx)
	tenants, models := []string{"ann", "bob", "eve"}, []string{"a", "b", "c", "d"}
	openTo := map[string]string{"a": "ann", "b": "ann,bob", "c": "bob,eve", "d": "ann,bob,eve"}
	for _, name := range tenants {
		_, err := api.PutTenant(ctx, name, apitype.TenantSpec{})
		harness.Must(t, err)
	}
	for _, name := range models {
		addWitness(t, s, name, witness.URL, "--for", openTo[name], "--alias", name+"2", "--wait-timeout", "20s")
	}
	s.MustRun("models", "add", "abc", "--targets", "a,b2,c", "--split", "d=30")
	s.MustRun("models", "add", "ab", "--targets", "a2,b", "--split", "c=50", "--patience", "none")
	behind := map[string]string{"abc": "abcd", "ab": "abc", "a": "a", "c": "c"}

	const requests = 300
	rng, names, keys := rand.New(rand.NewPCG(1, 150)), slices.Sorted(maps.Keys(behind)), map[string]string{}
	answers, answered, outcomes := map[string]witnessAnswer{}, map[string]int64{}, map[string]int{}
	for i := range requests {
		tenant, name := tenants[rng.IntN(3)], []string{"abc", "abc", "abc", "ab", "ab", "a", "c"}[rng.IntN(7)]
		keyFor := []string{"", name, name, names[rng.IntN(len(names))]}[rng.IntN(4)]
		kills := i%100 == 50
		if kills {
			tenant, name, keyFor = "bob", "ab", ""
		}
		if keys[tenant+" "+keyFor] == "" {
			key, err := api.MakeToken(ctx, apitype.TokenSpec{Role: "inference", Tenant: tenant, Limits: &apitype.TokenLimits{Models: strings.Fields(keyFor)}})
			harness.Must(t, err)
			keys[tenant+" "+keyFor] = key.Token
		}
		header := http.Header{"X-Test": {strconv.Itoa(i)}}
		for _, model := range models {
			header.Set("X-Fault-"+model, []string{"", "", "", "", "", "", "", "400", "429", "500"}[rng.IntN(10)])
		}
		if kills {
			header.Set("X-Fault-b", "die")
		}
		a := askWitness(ctx, t, url, keys[tenant+" "+keyFor], name, header)
		mayUse := func(model string) bool { return strings.Contains(openTo[model], tenant) }
		isOpen := (keyFor == "" || keyFor == name) && (mayUse(name) || name == "abc" || name == "ab" && tenant != "eve")
		mu.Lock()
		got := reached[strconv.Itoa(i)]
		mu.Unlock()
		isForbidden := func(model string) bool { return !isOpen || !mayUse(model) || !strings.Contains(behind[name], model) }
		if slices.ContainsFunc(got, isForbidden) || isOpen == (a.status == http.StatusNotFound) {
			t.Errorf("request %d of %s to %s, with a key for %q, reached %v and got status %d", i, tenant, name, keyFor, got, a.status)
		}
		if a.status == http.StatusOK {
			answered[tenant+" "+a.Engine]++
			unittest.Equal(t, "the model in the body", a.Model[:1], got[len(got)-1])
			unittest.Equal(t, "the model in the header", cmp.Or(a.header.Get(apitype.HeaderModel), name), a.Model)
		}
		answers[a.header.Get("X-Request-Id")] = a
		outcomes[fmt.Sprintf("%d after %d engines", a.status, len(got))]++
	}
	t.Log(outcomes)
	checkLogAndUsage(ctx, t, api, answers, answered)
}

// checkLogAndUsage compares the records with the answers by their ID, and with their counts by tenant and model.
func checkLogAndUsage(ctx context.Context, t *testing.T, api *client.Client, answers map[string]witnessAnswer, answered map[string]int64) {
	for id, row := range loggedRequests(ctx, t, api, len(answers)) {
		a := answers[id]
		target := strings.TrimSuffix(a.header.Get(apitype.HeaderModel), "2")
		if (row.Status == "ok") != (a.status == http.StatusOK) || (row.Selector == "") != (target == "") || target != "" && row.Model != target {
			t.Errorf("the response %+v was logged as %+v", a, row)
		}
	}
	usage, err := api.ModelUsage(ctx)
	harness.Must(t, err)
	counted := map[string]int64{}
	for _, u := range usage {
		if u.Answer > 0 {
			counted[u.Tenant+" "+u.Model] += u.Answer / 3
		}
	}
	unittest.Equal(t, "the answers in the usage", counted, answered)
}

// On one GPU the stand-in cannot be awake beside a start that hangs, so a request must wake it.
func TestLoneRequestLeavesAStartThatHangs(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), modelTestTimeout)
	defer cancel()
	s := harness.Serve(t, "1xH100-80GB")
	hang := filepath.Join(t.TempDir(), "hang")
	addWitness(t, s, "big", "", "-e", "HANG="+hang, "--ttl", "1h")
	addWitness(t, s, "small", "")
	harness.Must(t, os.WriteFile(hang, nil, 0o644))
	s.MustRun("models", "unload", "big")
	s.MustRun("models", "add", "chat", "--targets", "big,small", "--patience", "8s")
	unittest.Equal(t, "the model", askWitness(ctx, t, s.WaitURL(ctx), s.Token(), "chat", nil).Model, "small")
	t.Log(s.MustRun("models", "show", "chat"))
}

func TestChangesOfASelectorRestartNoEngine(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), modelTestTimeout)
	defer cancel()
	config := filepath.Join(t.TempDir(), "config.yaml")
	harness.Must(t, os.WriteFile(config, []byte("{}"), 0o600))
	s := harness.Serve(t, "2xH100-80GB", "--config", config)
	pids := map[string]int{}
	for _, name := range []string{"big", "small"} {
		addWitness(t, s, name, "")
		pids[name] = askWitness(ctx, t, s.WaitURL(ctx), s.Token(), name, nil).PID
	}
	expect := func(after, model string) {
		t.Helper()
		unittest.Equal(t, "the model after "+after, askWitness(ctx, t, s.WaitURL(ctx), s.Token(), "chat", nil).Model, model)
		for name, pid := range pids {
			unittest.Equal(t, name+"'s process after "+after, askWitness(ctx, t, s.WaitURL(ctx), s.Token(), name, nil).PID, pid)
		}
	}
	s.MustRun("models", "add", "chat", "--targets", "big,small", "--patience", "none")
	expect("add", "big")
	s.MustRun("models", "set", "chat", "--split", "small=100")
	s.MustRun("models", "set", "small", "--default", "temperature=0.2")
	expect("set", "small")
	s.StopWith(syscall.SIGTERM) // An upgrade does the same.
	s.Start()
	api := s.Ready(ctx)
	expect("a restart", "small")
	s.MustRun("models", "undo", "chat")
	expect("undo", "big")

	export := s.MustRun("models", "export")
	reload := func(text string) {
		harness.Must(t, os.WriteFile(config, []byte(text), 0o600))
		s.Signal(syscall.SIGHUP)
	}
	reload(export)
	harness.Until(ctx, t, "the file has the selector", func() bool {
		return strings.Contains(s.Run("models", "set", "chat", "--patience", "none").Output(), "configuration")
	})
	expect("a reload of the export", "big")
	unittest.Equal(t, "the next export", s.MustRun("models", "export"), export)
	// The patience stays, because the models may share a GPU, and one that sleeps would be passed over.
	reload(regexp.MustCompile(`( +)patience: none`).ReplaceAllString(export, "$0\n${1}split: {small: 100}"))
	harness.Until(ctx, t, "the file's split applies", func() bool { m, _ := api.Model(ctx, "chat"); return m.Split != nil })
	expect("a change in the file", "small")

	err := openAIClient{s.WaitURL(ctx), s.Token()}.call(ctx, http.MethodPost, "/v1/embeddings", map[string]string{"model": "chat", "input": "a"}, nil)
	unittest.Contains(t, "embeddings", err, "status 400")
}
