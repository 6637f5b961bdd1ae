package web_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
)

// TestModelPages shares one server, whose hub lists a model and then refuses its weights.
func TestModelPages(t *testing.T) {
	repo := hubtest.Directory(t, modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()))
	useHub(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, ".safetensors") {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		repo.ServeHTTP(w, r)
	}))
	shared := serveForBrowser(t, "1x4xH100-80GB", "")
	for _, c := range []struct {
		name  string
		check func(*testing.T, *pool)
	}{
		{"two browsers edit one model", checkTwoEditors},
		{"a selector's choice is explained", checkChoiceIsExplained},
		{"requests are found", checkRequestsAreFound},
		{"a model that lacks its files is in sight", checkBrokenDownload},
		{"a rollout", checkRolloutStates},
		{"a model that crashes", checkCrashingModel},
		{"a request whose model is removed", checkRemovalCountsAsFailure},
		{"remote models and selectors", checkRemoteAndSelectorForms},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := *shared
			p.t = t
			c.check(t, &p)
		})
	}
}

// put adds a model for the rest of the test.
func (p *pool) put(spec apitype.ModelSpec) {
	p.t.Helper()
	_, err := p.admin.PutModel(p.t.Context(), spec)
	ok(p.t, err)
	p.removeLater(spec.Name)
}

func (p *pool) removeLater(model string) {
	p.t.Cleanup(func() { _ = p.admin.DeleteModel(context.Background(), model) }) // The test may have removed it, or failed to add it.
}

func (p *pool) model(name string) apitype.Model {
	p.t.Helper()
	m, err := p.admin.Model(p.t.Context(), name)
	ok(p.t, err)
	return m
}

func (p *pool) update(name, field string, spec apitype.ModelSpec) {
	p.t.Helper()
	spec.Name = name
	_, err := p.admin.UpdateModel(p.t.Context(), name, apitype.ModelUpdate{Fields: []string{field}, Spec: spec})
	ok(p.t, err)
}

func checkTwoEditors(t *testing.T, p *pool) {
	p.put(apitype.ModelSpec{Name: "edited", GPUs: "1", TTL: "1h", Command: []string{"sh", "$PORT"}})
	first, second := open(t, p, desktop, p.token, "/models?model=edited"), open(t, p, desktop, p.token, "/models?model=edited")
	has := func(want string) {
		t.Helper()
		if spec := p.model("edited").Definition; strings.Join(append(spec.Command, spec.GPUs), " ") != want {
			t.Errorf("the model has the command %q on %s GPUs, want %q", spec.Command, spec.GPUs, want)
		}
	}
	first.click("[data-key=editmodel]")
	second.click("[data-key=editmodel]")
	first.accepts("command", "sh $PORT --temp 0.1")
	second.refusesBeside("command", "sh $PORT --seed 3", "is now sh $PORT --temp 0.1")
	has("sh $PORT --temp 0.1 1")
	second.checkScreens("edit-conflict")

	first.sees("Revision 2")
	first.click("[data-key=editmodel]")
	second.accepts("command", "sh $PORT --temp 0.1 --seed 3")
	first.accepts("gpus", "2")
	has("sh $PORT --temp 0.1 --seed 3 2")

	first.sees("Revision 4")
	first.click("[data-key='undo?to=1-edited']")
	p.update("edited", "gpus", apitype.ModelSpec{GPUs: "3"})
	first.accepts()
	first.sees("so nothing was undone")
	has("sh $PORT --temp 0.1 --seed 3 3")
	second.checkConsole()
}

func checkChoiceIsExplained(t *testing.T, p *pool) {
	big, small := p.addCanned("big"), p.addCanned("small")
	ok(t, big.ask(p.token))
	poll(t, "big is asleep", func() bool {
		m, err := p.admin.SleepModel(t.Context(), big.name)
		ok(t, err)
		return m.State == "asleep"
	})
	ok(t, small.ask(p.token))
	p.put(apitype.ModelSpec{Name: "assistant", Targets: []string{"big", "small"}, Patience: "0s"})
	b := open(t, p, desktop, p.tenant("ann", apitype.TenantSpec{}), "/chat?model=assistant")
	const slow = "big was asleep and would have taken too long, so small answered"
	b.say("First")
	b.sees(slow)
	b.checkScreens("chat-selector")

	ok(t, big.ask(p.token))
	mend := big.set("status", "500")
	b.click("[data-key=newchat]")
	b.say("Second")
	b.sees("big answered with an error, so small answered")
	mend()

	p.update("assistant", "targets", apitype.ModelSpec{Targets: []string{"big"}})
	p.update("assistant", "split", apitype.ModelSpec{Split: map[string]int{"small": 100}})
	b.click("[data-key=newchat]")
	b.say("Third")
	b.sees("the split gives small a share of the conversations, so small answered")

	b.visit("/models?model=assistant")
	b.sees(slow)
	b.sees("1 when it answered with an error, 1 when it would have taken too long")
	b.checkScreens("selector")

	p.update("big", "tenants", apitype.ModelSpec{Tenants: []string{"ann"}})
	p.update("assistant", "targets", apitype.ModelSpec{Targets: []string{"big", "small"}})
	p.update("assistant", "split", apitype.ModelSpec{})
	b = open(t, p, desktop, p.tenant("bob", apitype.TenantSpec{}), "/chat?model=assistant")
	b.say("Fourth")
	b.sees("61 tokens")
	b.lacks("big")
	b.visit("/models?model=assistant")
	b.sees("via assistant")
	b.lacks("big")
	b.checkConsole()
}

func checkRequestsAreFound(t *testing.T, p *pool) {
	target := p.addCanned("target", "a needle"+strings.Repeat("\nhay", 1100))
	p.update("target", "aliases", apitype.ModelSpec{Aliases: []string{"nickname"}})
	p.put(apitype.ModelSpec{Name: "seldom", Targets: []string{"target"}})
	ok(t, cannedModel{pool: p, name: "seldom"}.ask(p.token))
	for range 50 {
		ok(t, target.ask(p.token))
	}
	key, err := p.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: "inference", Limits: &apitype.TokenLimits{RequestsPerMinute: 1}})
	ok(t, err)
	for range 3 {
		if (cannedModel{pool: p, name: "typo"}).ask(key.Token) == nil {
			t.Fatal("an unknown model has answered")
		}
	}

	b := open(t, p, desktop, p.token, "/models?model=seldom")
	b.sees("via seldom")
	b.sees("were not searched, nor were 2 that were refused before they named a model")
	b.visit("/models")
	b.click("[data-key=onlyBad]")
	b.sees("there is no such model for this key")
	b.sees("rate_limit_exceeded")
	b.checkScreens("refusals")
	b.visit("/models?q=nickname")
	b.until("document.querySelector('[data-key=model-target]') && !document.querySelector('[data-key=model-seldom]')")
	b.sees("the latest 50 of 51")
	b.visit("/models?model=target")
	b.sees("hay")
	b.lacks("the engine is ready")
	b.set(".log input", "ready needle")
	b.sees("the engine is ready a needle")
	b.checkConsole()
}

func checkBrokenDownload(t *testing.T, p *pool) {
	for i := range 16 {
		p.put(apitype.ModelSpec{Name: fmt.Sprint("filler-", i), GPUs: "1", TTL: "1h", Command: []string{"sh", "$PORT"}})
	}
	p.removeLater("org/gated")
	b := open(t, p, desktop, p.token, "/models")
	b.click("[data-key=addmodel]")
	b.sees("For a GGUF, those of llama.cpp")
	b.exec(`const real = fetch; window.fetch = async (path, how) => {
		if (how.method !== 'PUT') return real(path, how)
		await (window.fetch = real)(path, how)
		throw new TypeError('the reply was lost')
	}`)
	b.refuses("source", "org/gated", "cannot be reached")
	b.accepts()
	b.sees("Added org/gated")
	b.sees("It has failed to start: cannot prepare its files")
	b.checkScreens("added")
	b.visit("/tasks")
	b.visit("/models")
	b.sees("Show all 17")
	b.click("[data-key='model-org/gated']")
	b.click("[data-key=editmodel]")
	b.accepts("source", "org/other")
	b.sees("Revision 2")
	if first := js[string](b, "document.querySelector('.revisions li:last-child').innerText"); !strings.Contains(first, "cannot prepare its files") {
		t.Errorf("the first revision has forgotten its failure:\n%s", first)
	}
}

func checkRolloutStates(t *testing.T, p *pool) {
	m := p.addCanned("rolled")
	ok(t, m.ask(p.token))
	next := cannedModel{p, m.name, gates(t.TempDir())}
	start := next.set("start", "")
	p.update(m.name, "command", apitype.ModelSpec{Command: []string{os.Args[0], engineCommand, "$PORT", string(next.gates)}})
	b := open(t, p, desktop, p.token, "/models?model=rolled")
	const badges = "[...document.querySelectorAll('.revisions .badge')].map((badge) => badge.innerText).join()"
	b.sees("A change is rolling out")
	if got := js[string](b, badges); got != "next,untried,serving,proven" {
		t.Errorf("during the rollout, revisions 2 and 1 are %s", got)
	}
	b.checkScreens("rollout")
	start()
	b.until(badges + " === 'serving,proven,proven'")
}

func checkCrashingModel(t *testing.T, p *pool) {
	again := cannedModel{p, "crashes", gates(t.TempDir())}
	defer again.set("start", "")() // Its second start hangs meanwhile.
	const script = `if [ -e "$1/ran" ]; then while [ -e "$1/start" ]; do sleep 0.1; done; fi; touch "$1/ran"; echo "error: invalid argument: --bogus"; exit 1`
	p.put(apitype.ModelSpec{Name: "crashes", GPUs: "1", TTL: "1h", Command: []string{"sh", "-c", script, "$PORT", string(again.gates)}})
	b := open(t, p, desktop, p.tenant("ann", apitype.TenantSpec{}), "/chat?model=crashes")
	b.begin("Hello")
	b.sees("The model has failed to start, and is tried again")
	b.lacks("--bogus") // Only operators may read an engine's output.
	b.checkScreens("chat-failing")
	b.click(".afterword a")
	b.until("document.querySelector('h1 .badge.failed')?.innerText === 'failing'")
}

func checkRemovalCountsAsFailure(t *testing.T, p *pool) {
	m := p.addCanned("doomed")
	m.set("start", "")
	ended := make(chan error)
	go func() { ended <- m.ask(p.token) }()
	poll(t, "the request waits", func() bool { return p.model(m.name).Waiting == 1 })
	ok(t, p.admin.DeleteModel(t.Context(), m.name))
	if <-ended == nil {
		t.Fatal("a removed model has answered")
	}
	isOfIt := func(u apitype.KeyUsage) bool { return strings.HasPrefix(u.Model, m.name) }
	poll(t, "the request is counted", func() bool {
		usage, err := p.admin.ModelUsage(t.Context())
		ok(t, err)
		return slices.ContainsFunc(usage, isOfIt)
	})
	b := open(t, p, desktop, p.token, "/usage")
	b.sees("Tokens by model")
	const failed = "[...document.querySelectorAll('tr')].find((row) => row.innerText.startsWith('doomed')).querySelector('[data-label=Failed]').innerText"
	if got := js[string](b, failed); got != "1" {
		t.Errorf("Usage has %s failed requests of the removed model, want 1", got)
	}
}
