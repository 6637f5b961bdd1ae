package upgrade

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/journal/bolt"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// contents is what a release's server held, as its API showed it.
type contents struct {
	Tokens  []string          `json:"tokens"`  // of tenant ann
	Answers map[string]string `json:"answers"` // by route and JSON path
	Logs    map[string]string `json:"logs"`    // by task
}

// fill stores one of everything through the API. It restarts the server half-way, so that the first
// half is in a snapshot and the second in the journal's tail. each is called in both halves.
func (in *installation) fill(each func()) (tokens []string) {
	in.T.Helper()
	in.call("PUT /v1/tenants/ann", `{"limit_gpus":8,"guarantee_gpus":1,"weight":2}`, "")
	for _, half := range []string{"SNAPSHOT", "TAIL"} {
		if half == "TAIL" {
			in.StopWith(syscall.SIGTERM)
			in.serve(in.exe)
		}
		in.call("PUT /v1/tenants/"+strings.ToLower(half), `{"max_running":3}`, "")
		tokens = append(tokens, in.call("POST /v1/tokens", `{"role":"tenant","tenant":"ann","name":"ci","expires_in":"never"}`, "token"))
		in.call("PUT /v1/tenants/ann/secrets/"+half, `{"value":"secret of `+half+`"}`, "")
		in.waitState(in.submit("echo out; echo err >&2", `"name":"done","gpus":"1/7","labels":{"team":"vision"}`), "succeeded")
		in.waitState(in.submit("echo broken; exit 3", `"gpus":"1"`), "failed")
		held := in.submit(`echo "$GREETING, $`+half+`"`, `"name":"held-`+half+`","gpus":"1/7","hold":true,"env":["GREETING=hello"],"secrets":["`+half+`"]`)
		in.submit("true", `"gpus":"1/7","array":"0-1%1","priority":"high","after":[`+held+`]`)
		in.call("DELETE /v1/tasks/"+in.submit("true", `"hold":true`), "", "")
		tokens = append(tokens, in.call("POST /v1/tenants/ann/tokens", "", "token"))
		in.call("POST /v1/rollout", `{"pools":["default"],"mode":"shadow"}`, "")
		in.call("DELETE /v1/rollout", "", "")
		in.call("PUT /v1/models", `{"name":"model-`+half+`","command":["sleep","86400"],"gpus":"1/7"}`, "")
		each()
	}
	in.call("POST /v1/gpus/3/cordon", `{"reason":"fan"}`, "")
	harness.Until(in.T.Context(), in.T, "all slices are freed", func() bool { return !strings.Contains(in.call("GET /v1/gpus", "", ""), `"freeing"`) })
	return tokens
}

// unstable matches the parts of answers that change with time, or whose wording may change. A lease
// is extended by the time without a server, and runs_as depends on who runs the test.
var unstable = regexp.MustCompile(`\.(reason|use|usage|forecast|words|last_used|expected_start\w*|expires_in|text|shadow|warning|runs_as)\b|^GET /v1/leases.*\.expires$|^GET /v1/models.*\.state$`)

// contents reads everything that the server holds.
func (in *installation) contents(tokens []string) contents {
	in.T.Helper()
	c := contents{Tokens: tokens, Answers: map[string]string{}, Logs: map[string]string{}}
	for _, path := range []string{"tasks?limit=1000", "leases", "tenants", "tokens", "tenants/ann/secrets", "pools", "gpus", "models", "rollout"} {
		route := "GET /v1/" + path
		if status, answer := in.request(in.Token(), route, ""); status == http.StatusOK {
			for key, value := range leaves(in.T, answer) {
				key = route + " " + key
				if !unstable.MatchString(key) {
					c.Answers[key] = value
				}
			}
		}
	}
	for key, state := range c.Answers {
		if task, ok := strings.CutSuffix(key, "].state"); ok && state == "running" {
			delete(c.Answers, task+"].run_seconds") // It grows while the server is replaced.
			// Samples of GPU use are stored when a task ends, and whether it has any yet depends on the scan.
			maps.DeleteFunc(c.Answers, func(key, _ string) bool { return strings.HasPrefix(key, task+"].consumed") })
		}
	}
	for key, id := range c.Answers {
		if strings.HasPrefix(key, "GET /v1/tasks") && strings.HasSuffix(key, "].id") {
			if status, log := in.request(in.Token(), "GET /v1/tasks/"+id+"/logs", ""); status == http.StatusOK && log != "" {
				c.Logs[id] = log
			}
		}
	}
	return c
}

// expect checks that the server holds all that the earlier one held, and that it can be used.
func (in *installation) expect(before contents) {
	t := in.T
	t.Helper()
	now := in.contents(nil)
	for _, key := range slices.Sorted(maps.Keys(before.Answers)) {
		if unstable.MatchString(key) {
			continue
		}
		if got, has := now.Answers[key]; got != before.Answers[key] && (has || before.Answers[key] != "<nil>") {
			t.Errorf("%s was %q and is %q", key, before.Answers[key], got)
		}
	}
	for id, log := range before.Logs {
		if now.Logs[id] != log {
			t.Errorf("the log of task %s was %q and is %q", id, log, now.Logs[id])
		}
	}
	for _, token := range before.Tokens {
		if status, answer := in.request(token, "GET /v1/whoami", ""); status != http.StatusOK || leaves(t, answer)[".tenant"] != "ann" {
			t.Errorf("a token of ann: %d %s", status, answer)
		}
	}
	if audit := in.call("GET /v1/audit", "", ""); !strings.Contains(audit, "cordon-gpu") {
		t.Errorf("the audit log lacks the earlier calls: %.500s", audit)
	}
	for _, half := range []string{"SNAPSHOT", "TAIL"} {
		id := strings.Trim(regexp.MustCompile(`\[\d+\]`).FindString(keyOf(before.Answers, "held-"+half)), "[]")
		in.call("POST /v1/tasks/"+id+"/release", "", "")
		in.waitLog(id, "hello, secret of "+half)
	}
	t.Logf("unchanged: %d values of the API, %d logs, %d tokens; 2 held tasks ran with their secrets", len(before.Answers), len(before.Logs), len(before.Tokens))
}

func keyOf(answers map[string]string, value string) string {
	for key, v := range answers {
		if v == value {
			return key
		}
	}
	return ""
}

// TestStoredData serves each release's data directory, and a journal imported from its export, with
// that release's example configuration.
func TestStoredData(t *testing.T) {
	t.Parallel()
	hosttest.RequirePrograms(t, "tar")
	eachRelease(t, func(t *testing.T, commit string) {
		release := orFatal(filepath.Abs(filepath.Join(releasesDir, commit)))(t)
		var before contents
		if err := json.Unmarshal(orFatal(os.ReadFile(filepath.Join(release, "contents.json")))(t), &before); err != nil {
			t.Fatal(err)
		}
		for _, source := range []string{"directory", "export"} { // Not in parallel: the data may name a Unix account, which each removes.
			t.Run(source, func(t *testing.T) {
				dir := t.TempDir()
				runIn(t, dir, "tar", "-xzf", filepath.Join(release, "data.tar.gz"))
				// The changelog's upgrade step: the example of 0.1.0 sets alerts.for.
				config := orFatal(os.ReadFile(filepath.Join(dir, "config.yaml")))(t)
				writeRecord(t, dir, "config.yaml", regexp.MustCompile(`(?m)^  for: .*\n`).ReplaceAll(config, nil))
				in := newInstallation(t, dir, "--config", filepath.Join(dir, "config.yaml"))
				if source == "export" {
					runIn(t, dir, "rm", "data/journal.db")
					runIn(t, dir, harness.Binary(t), "journal", "import", "export.journal", in.Data)
				}
				runIn(t, dir, harness.Binary(t), "journal", in.Data)
				in.serve(harness.Binary(t))
				in.expect(before)
				in.StopWith(syscall.SIGTERM)
				runIn(t, dir, harness.Binary(t), "journal", in.Data) // now in this release's format
			})
		}
	})
}

// TestNewerDataIsRefused: the server names both formats, and leaves the journal as it is.
func TestNewerDataIsRefused(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	j := orFatal(bolt.Open(filepath.Join(dir, "journal.db"), bolt.Options{}))(t)
	if err := j.Restore(t.Context(), 1, fmt.Appendf(nil, `{"version":%d}`, engine.Format+1)); err != nil || j.Close() != nil {
		t.Fatal(err)
	}
	in := &installation{Server: &harness.Server{Data: dir}, exe: harness.Binary(t)}
	want := fmt.Sprintf("has data format %d, and this gpupool reads formats up to %d", engine.Format+1, engine.Format)
	for _, args := range []string{"serve --fake 1xH100-80GB --listen 127.0.0.1:0", "journal"} {
		if _, err := in.command(strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// TestLiveUpgrade builds the last release and replaces its server with this one while tasks run: after a
// clean stop, after a crash, and on Redis by a failover to an upgraded follower.
func TestLiveUpgrade(t *testing.T) {
	hosttest.Long(t)
	tree, exe := buildRelease(t, lastRelease(t).commit)
	for _, how := range []string{"file-stopped", "file-killed", "redis"} {
		t.Run(how, func(t *testing.T) { upgradeLive(t, exe, filepath.Join(tree, "config.example.yaml"), how) })
	}
	t.Run("rules-by-kind", func(t *testing.T) { upgradeToRulesByKind(t, exe) })
}

// upgradeToRulesByKind adds a limit for a kind of GPU with the upgrade. It must spare the running job, but not the queued one.
func upgradeToRulesByKind(t *testing.T, exe string) {
	dir := t.TempDir()
	config := filepath.Join(dir, "config.yaml")
	start := func(exe, pool string) *installation {
		harness.Must(t, os.WriteFile(config, []byte("process: {fence: false}\npools: ["+pool+"]\n"), 0o600))
		in := newInstallation(t, dir, "--config", config)
		in.serve(exe)
		return in
	}
	old := start(exe, "{name: default}")
	old.call("PUT /v1/tenants/ann", "{}", "")
	old.waitState(old.submit("true", `"gpus":"1"`), "succeeded")
	running, queued := old.submit("exec sleep 600", `"gpus":"3"`), old.submit("exec sleep 600", `"gpus":"1","hold":true`)
	old.waitState(running, "running")
	old.StopWith(syscall.SIGTERM)

	in := start(harness.Binary(t), "{name: default, default_kind: H100, time_limits: [{kind: H100, max_run: 1s}]}")
	in.call("POST /v1/tasks/"+queued+"/release", "", "")
	in.waitState(queued, "failed")
	if task := leaves(t, in.call("GET /v1/tasks/"+running, "", "")); task[".state"] != "running" || task[".kind"] != "H100-80GB" {
		t.Errorf("the earlier release's job is %s on the kind %q", task[".state"], task[".kind"])
	}
	orFatal(in.command("cancel", "--wait", running))(t)
	var report apitype.Report
	harness.Must(t, json.Unmarshal([]byte(in.call("GET /v1/report?by=kind", "", "")), &report))
	rest := report.Total.HeldHours
	for _, row := range report.Rows {
		rest -= row.HeldHours
	}
	if len(report.Rows) == 0 || report.Rows[0].Kind != "H100-80GB" || math.Abs(rest) > 1e-5 {
		t.Errorf("the kinds miss %g of the hours: %+v", rest, report)
	}
	t.Log(orFatal(in.command("report", "--by", "kind", "-o", "csv"))(t))
}

func upgradeLive(t *testing.T, exe, config, how string) {
	dir, flags := t.TempDir(), []string{"--config", config}
	harness.Must(t, os.Chmod(filepath.Dir(dir), 0o755)) // The tenant's account waits for a file there.
	if how == "redis" {
		flags = append(flags, "--journal", redistest.Start(t).URL())
	}
	old, upgraded := newInstallation(t, dir, flags...), newInstallation(t, dir, flags...)
	old.serve(exe)
	var running []string
	tokens := old.fill(func() {
		script := fmt.Sprintf(`echo "before $$"; until [ -e %s/go-$GPUPOOL_TASK ]; do sleep 0.1; done; echo "after $$"`, dir)
		running = append(running, old.submit(script, `"gpus":"1/7"`))
		old.waitLog(running[len(running)-1], "before")
		old.waitState(running[len(running)-1], "running")
	})
	dependent := old.submit("true", `"gpus":"1/7","after":[`+running[0]+`]`)
	old.waitState(old.call("POST /v1/leases", `{"tenant":"ann","gpus":"1/7","lease_ttl":"1h"}`, "id"), "running")
	before := old.contents(tokens)

	switch how {
	case "redis":
		upgraded.serve(harness.Binary(t))
		old.StopWith(syscall.SIGTERM)
		upgraded.call("PUT /v1/tenants/probe", "{}", "") // waits for the failover
	case "file-killed":
		old.StopWith(syscall.SIGKILL)
		upgraded.serve(harness.Binary(t))
	default:
		old.StopWith(syscall.SIGTERM)
		upgraded.serve(harness.Binary(t))
	}
	upgraded.expect(before)

	if out, err := upgraded.command("exec", running[0], "echo", "inside"); out != "inside\n" {
		t.Errorf("exec printed %q: %v", out, err)
	}
	runIn(t, dir, "touch", "go-"+running[0])
	upgraded.waitState(running[0], "succeeded")
	upgraded.waitState(dependent, "succeeded")
	log := orFatal(upgraded.command("logs", running[0]))(t)
	if first := before.Logs[running[0]]; log != first+strings.Replace(first, "before", "after", 1) {
		t.Errorf("the same process should have kept running: %q", log)
	}
	orFatal(upgraded.command("cancel", "--wait", running[1]))(t)
	t.Logf("task %s went on in the same process: %q; task %s was cancelled", running[0], log, running[1])
}
