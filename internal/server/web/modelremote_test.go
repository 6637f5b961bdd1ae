package web_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

// serveProvider has the model "frontier", and takes keys that begin with sk-good. Its routes, its bearer token and its 401
// follow OpenAI's API reference (Authentication; Models: List; Chat: Streaming).
func serveProvider(t *testing.T) (url string) {
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !strings.HasPrefix(r.Header.Get("Authorization"), "Bearer sk-good"):
			http.Error(w, `{"error":{"message":"bad key"}}`, http.StatusUnauthorized)
		case r.URL.Path == "/v1/models":
			fmt.Fprint(w, `{"object":"list","data":[{"id":"frontier"},{"id":"mini"}]}`)
		case r.URL.Path == "/v1/chat/completions":
			w.Header().Set("Content-Type", "text/event-stream")
			fmt.Fprint(w, `data: {"choices":[{"delta":{"content":"From afar"},"finish_reason":"stop"}],`+
				`"usage":{"prompt_tokens":700,"completion_tokens":30}}`+"\n\ndata: [DONE]\n\n")
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(provider.Close)
	return provider.URL + "/v1"
}

// seesBeside submits the dialog, and waits for an error at a field.
func (b *tab) seesBeside(name, why string, namesAndValues ...string) {
	b.t.Helper()
	b.answer(namesAndValues...)
	b.until(fmt.Sprintf("document.querySelector('dialog .field:has([name=%s]) .fault')?.innerText.includes(%q)", name, why))
	b.ignoreErrors("Failed to load resource")
}

func checkRemoteAndSelectorForms(t *testing.T, p *pool) {
	ann, bob := p.tenant("ann", apitype.TenantSpec{}), p.tenant("bob", apitype.TenantSpec{})
	p.addCanned("local").set("start", "")
	p.removeLater("cloud")
	p.removeLater("auto")
	b := open(t, p, desktop, p.token, "/models")
	checkAddingARemote(t, p, b)

	b.visit("/models")
	b.click("[data-key=addselector]:enabled")
	b.set("[aria-label='Target 1']", "cloud")
	b.set("[aria-label='Target 2']", "local")
	b.set("[aria-label='Target 1']", "local")
	b.seesBeside("name", "would be replaced", "name", "local")
	b.seesBeside("patience", "expected a duration", "name", "auto", "patience", "soon")
	b.checkScreens("add-selector")
	b.accepts("patience", "0s")
	b.sees("Its requests go to local, or to cloud")
	b.sees("selector auto may now send prompts to")
	b.checkScreens("added-selector")

	member := open(t, p, desktop, ann, "/chat?model=auto")
	member.say("Hello")
	member.sees("local was cold and would have taken too long, so cloud answered")
	member.visit("/models?model=cloud")
	member.until("/What went out[^]*ann[^]*700/.test(document.body.innerText)")
	member.lacks("127.0.0.1:" + strings.Split(p.model("cloud").Spec.URL, ":")[2])
	outsider := open(t, p, desktop, bob, "/models?model=auto")
	outsider.sees("choice 1")
	outsider.lacks("cloud")
	b.visit("/usage")
	b.until("/while a better model was not awake\\s+700\\s+30/.test(document.body.innerText)")
	b.checkScreens("usage-remote")

	b.visit("/models?model=auto")
	b.sees("remote: its prompts leave this server")
	b.click("[data-key=editmodel]")
	p.update("auto", "patience", apitype.ModelSpec{Patience: "9s"})
	b.set("[aria-label='Split 1']", "cloud")
	b.set("[aria-label='Share 1 in percent']", "10")
	b.checkScreens("edit-selector")
	b.accepts()
	if spec := p.model("auto").Definition; fmt.Sprint(spec.Targets, spec.Split, spec.Patience) != "[local cloud] map[cloud:10]9s" {
		t.Errorf("the selector is %+v", spec)
	}
	b.checkConsole()

	ok(t, p.admin.PutSecret(t.Context(), "models", p.model("cloud").Definition.Secrets[0], "sk-revoked"))
	poll(t, "the server has read the new key", func() bool { return cannedModel{pool: p, name: "cloud"}.ask(ann) != nil })
	member.sees("Its last request has failed.")
	member.until("document.querySelector('h1 .badge').innerText === 'failing'")
}

func checkAddingARemote(t *testing.T, p *pool, b *tab) {
	hasSecrets := func(want int) {
		t.Helper()
		if names, err := p.admin.Secrets(t.Context(), "models"); err != nil || len(names) != want {
			t.Errorf("want %d secrets, got %q and the error %v", want, names, err)
		}
	}
	b.until("window.gpupool?.store.tenants.some((tenant) => tenant.name === 'bob')")
	b.click("[data-key=addremote]")
	b.seesBeside("tenants", "whose prompts may leave", "name", "cloud", "url", serveProvider(t), "key", "sk-bad")
	b.click("[data-key=for-ann]")
	b.seesBeside("secrets", "refuses this server's key")
	b.seesBeside("upstream_name", "“Name at the remote” one that it lists", "key", "sk-good-1")
	b.click("[data-key=for-bob]")
	b.seesBeside("tenants", "each other's prompts", "upstream_name", "frontier")
	b.checkScreens("add-remote")
	hasSecrets(0)
	b.click("[data-key=for-bob]")
	b.accepts()
	b.sees("Its requests, from tenant ann, go to")

	b.click("[data-key=model-cloud]")
	b.sees("in the secret KEY_CLOUD_")
	b.checkScreens("remote")
	before := p.model("cloud").Definition.Secrets[0]
	b.click("[data-key=editmodel]")
	b.seesBeside("url", "would send the key for", "url", serveProvider(t))
	b.set("dialog [name=secrets]", "(new)")
	b.until("document.querySelector('dialog [name=key]')?.value === ''")
	b.seesBeside("secrets", "refuses this server's key", "key", "sk-bad")
	hasSecrets(1)
	b.accepts("key", "sk-good-2")
	b.lacks("in the secret " + before)
	b.until("!JSON.stringify([document.body.innerHTML, sessionStorage, localStorage]).includes('sk-good')")
}
