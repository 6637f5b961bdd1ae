package web_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// The pages follow a model from its form to its removal.

// useHub leads the server to a hub on loopback, and installs the canned engine as vllm.
func useHub(t *testing.T, hub http.Handler) {
	hosttest.Long(t)
	for _, entry := range hubtest.Serve(t, hub) {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
	t.Setenv("HF_HUB_OFFLINE", "")
	bin := t.TempDir()
	script := fmt.Sprintf("#!/bin/sh\n[ -z \"$PORT\" ] || exec %q %s $PORT\n", os.Args[0], engineCommand)
	ok(t, os.WriteFile(filepath.Join(bin, "vllm"), []byte(script), 0o755))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
}

// removeModels keeps the gateway from asking for workers while the test ends.
func (p *pool) removeModels() {
	all, err := p.admin.Models(context.Background())
	ok(p.t, err)
	for _, m := range all {
		_ = p.admin.DeleteModel(context.Background(), m.ID) // The test has reported why it cannot be removed.
	}
}

// refusesBeside is refuses for an error that must stand at its field.
func (b *tab) refusesBeside(name, value, why string) {
	b.t.Helper()
	b.refuses(name, value, why)
	b.until(fmt.Sprintf("document.querySelector('dialog label:has([name=%s][aria-invalid]) .fault')", name))
}

func TestModelFormHasTheServersChecks(t *testing.T) {
	tiny := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	repo := hubtest.Directory(t, tiny)
	useHub(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { // It lists the weights with 249 GiB.
		listing := httptest.NewRecorder()
		if repo.ServeHTTP(listing, r); strings.Contains(r.URL.Path, "/resolve/") {
			repo.ServeHTTP(w, r)
			return
		}
		size := fmt.Sprintf(`"size":%d`, len(repo["model.safetensors"]))
		fmt.Fprint(w, strings.ReplaceAll(listing.Body.String(), size, fmt.Sprintf(`"size":%d`, int64(249)<<30)))
	}))
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	defer p.removeModels()
	huge := modelfiletest.Qwen14B()
	huge.Layers = 400
	hugeDir := modelfiletest.Write(t, t.TempDir(), huge)
	b := open(t, p, desktop, p.token, "/models")
	b.click("[data-key=addmodel]")
	b.refusesBeside("source", hugeDir, "can never fit")
	b.checkScreens("add-refused")
	for _, c := range [][2]string{
		{tiny + "x", "no such file"}, {"org/huge", "can never fit"}, {tiny + "/config.json", "GGUF"}, {"/", "model /:"}, {"  ", "only spaces"},
		{modelfiletest.WriteAdapter(t, t.TempDir(), modelfiletest.Tiny(), 8), "got a LoRA adapter"},
	} {
		b.refusesBeside("source", c[0], c[1])
	}
	b.accepts("source", tiny, "name", "tiny", "command", "--seed 1")

	b.visit("/models?model=tiny")
	b.sees("vllm serve " + tiny)
	b.click("[data-key=editmodel]")
	b.refusesBeside("source", hugeDir, "can never fit")
	b.checkScreens("edit")
	other := modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny())
	b.accepts("source", other, "command", `--seed 2 --hf-overrides '{"a": "b c"}'`)
	model, err := p.admin.Model(t.Context(), "tiny")
	ok(t, err)
	if got := fmt.Sprintf("%s %q", model.Definition.Source, model.Definition.Command); got != other+` ["--seed" "2" "--hf-overrides" "{\"a\": \"b c\"}"]` {
		t.Errorf("its definition is %s", got)
	}
	b.checkConsole()
}

func TestDownloadFromAHub(t *testing.T) {
	spec := modelfiletest.Tiny()
	spec.Vocabulary = 32 << 10 // 8 MiB
	repo, rest := hubtest.Directory(t, modelfiletest.Write(t, t.TempDir(), spec)), make(chan struct{})
	useHub(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet || !strings.HasSuffix(r.URL.Path, ".safetensors") {
			repo.ServeHTTP(w, r)
			return
		}
		weights := repo[path.Base(r.URL.Path)] // A server may ignore Range (RFC 9110, 14.2).
		fmt.Fprint(w, weights[:len(weights)/2])
		_ = http.NewResponseController(w).Flush() // The client may have left.
		select {
		case <-rest:
			fmt.Fprint(w, weights[len(weights)/2:])
		case <-r.Context().Done():
		}
	}))
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	defer p.removeModels()
	b := open(t, p, desktop, p.token, "/models")
	b.click("[data-key=addmodel]")
	b.accepts("source", "org/m")
	b.sees("4 MiB of 8 MiB downloaded")
	b.click("[data-key='model-org/m']")
	b.sees("The model is preparing its files")
	b.sees("4 MiB of 8 MiB downloaded")
	b.checkScreens("downloading")
	close(rest)
	b.sees("/snapshots/" + hubtest.Commit)
	b.click("[data-key='chat-org/m']")
	b.say("Hello")
	b.sees(answered)
	b.checkConsole()
}

func TestModelNamedWithDots(t *testing.T) {
	useHub(t, http.NotFoundHandler())
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	p.restart(engine.SetModelDefinition{Name: "..", Model: []byte(`{"name":"..","command":["true"],"ttl":"1h"}`)}) // as an earlier release could
	b := open(t, p, desktop, p.token, "/models")
	b.click("[data-key='model-..']")
	b.click("[data-key=removemodel]")
	b.accepts()
	b.sees("No models yet")
	b.click("[data-key=addmodel]")
	b.set("dialog [name=source]", "org/m")
	b.refusesBeside("name", ".", "part of a URL")
}

func TestMemberSeesWhatAModelWaitsFor(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	ann, busy, cold := p.tenant("ann", apitype.TenantSpec{}), p.addCanned("busy"), p.addCanned("cold")
	finish, start := busy.set("finish", ""), cold.set("start", "")
	answer, err := busy.stream(p.token)
	ok(t, err)
	defer answer.Close()
	b := open(t, p, desktop, ann, "/chat?model=cold")
	b.begin("Hello")
	looksHealthy := func() {
		t.Helper()
		b.visit("/models?model=cold")
		b.sees("1 queued")
		if note := js[string](b, "document.querySelector('.note')?.innerText ?? ''"); note != "" {
			t.Errorf("a healthy model looks like a fault: %s", note)
		}
	}
	looksHealthy()
	b.visit("/chat")
	b.sees("gpupool makes room on a GPU")
	finish()
	b.sees("The model is starting")
	looksHealthy()
	b.sees("The model is starting")
	b.checkScreens("starting")
	start()
	b.visit("/chat")
	b.sees(answered)
	b.checkConsole()
}

func TestRemovedModel(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	ann, m := p.tenant("ann", apitype.TenantSpec{}), p.addCanned("chat", "as the predecessor")
	ok(t, m.ask(p.token))
	finish := m.set("finish", "")
	answer, err := m.stream(ann)
	ok(t, err)
	defer answer.Close()
	admin := open(t, p, desktop, p.token, "/models?model=chat")
	admin.until("document.querySelector('.terminal')?.innerText.includes('as the predecessor')")
	ok(t, p.admin.DeleteModel(t.Context(), "chat"))
	admin.sees("This model was removed")
	admin.until("!document.querySelector('.pagetools button')")

	member := open(t, p, desktop, ann, "/models")
	member.sees("Requests running\n1")
	member.sees("Model chat was removed, and finishes 1 request")
	member.sees("finishing its requests")
	member.until("document.querySelector('.swaplane .swap.awake')?.title.startsWith('chat (removed)')")
	member.checkScreens("removed")
	finish()
	_, err = io.Copy(io.Discard, answer)
	ok(t, err)

	ok(t, p.addCanned("chat", "as the successor").ask(p.token))
	admin = open(t, p, desktop, p.token, "/models?model=chat")
	admin.until("document.querySelector('.terminal')?.innerText.includes('as the successor')")
	admin.sees("of its last 1 request")
	admin.lacks("as the predecessor")
}

func TestFailedChangeCanBeUndone(t *testing.T) {
	p := serveForBrowser(t, "1x2xH100-80GB", "")
	m := p.addCanned("chat")
	ok(t, m.ask(p.token))
	revisionState := func(name string, i int) string {
		model, err := p.admin.Model(t.Context(), name)
		ok(t, err)
		return model.History[i].State
	}
	broken := apitype.ModelSpec{Name: "never", GPUs: "1", TTL: "1h", Command: []string{"sh", "-c", "exit 7", "$PORT"}}
	_, err := p.admin.UpdateModel(t.Context(), "chat", apitype.ModelUpdate{Fields: []string{"command"}, Spec: broken})
	ok(t, err)
	poll(t, "the change has failed", func() bool { return revisionState("chat", 1) == "failed" })
	b := open(t, p, desktop, p.token, "/models?model=chat")
	b.sees("The last change failed")
	if details := js[string](b, "document.querySelector('.facts').innerText"); !strings.Contains(details, engineCommand) {
		t.Errorf("the details lack the command that serves:\n%s", details)
	}
	b.until("document.querySelector('[data-key=undo-chat]')")
	b.checkScreens("change-failed")
	b.recordWrites()
	b.click("[data-key=unload-chat]")
	b.accepts()
	b.click("[data-key=load-chat]")
	b.until("writes.at(-1).path.endsWith('load?retry=false') && document.querySelector('h1 .badge').innerText === 'awake'")
	b.click("[data-key=undo-chat]")
	b.accepts()
	b.sees("Revision 3")
	b.lacks("The last change failed")

	_, err = p.admin.PutModel(t.Context(), broken)
	ok(t, err)
	defer p.removeModels()
	b.visit("/models?model=never")
	b.click("[data-key=load-never]")
	b.until("document.querySelector('.revisions .badge.failed')")
	b.until("!document.querySelector('.revisions').innerText.includes('serving')")
	b.checkConsole()
}
