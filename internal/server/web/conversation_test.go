package web_test

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/client/apitype"
)

// A user's text is never lost or redirected.

const answered = "Rename it with"

// say sends a message, and waits until its turn has ended.
func (b *tab) say(text string) {
	b.t.Helper()
	b.begin(text)
	b.until("!document.querySelector('[aria-busy=true]')")
}

// begin sends a message.
func (b *tab) begin(text string) {
	b.t.Helper()
	b.until("document.querySelector('main select')?.value")
	b.set(".compose textarea", text)
	b.click(".compose .main")
	b.until(fmt.Sprintf("[...document.querySelectorAll('.question')].at(-1)?.innerText.includes(%q)", text))
}

func TestChatKeepsItsModel(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	first, other := p.addCanned("first"), p.addCanned("other")
	b := open(t, p, desktop, p.token, "/chat?model=first")
	b.say("A secret")
	b.recordWrites()
	ok(t, p.admin.DeleteModel(t.Context(), first.name))
	b.sees("Model first is not available")
	b.click(".compose textarea")
	b.keys("More of it")
	b.enter()
	b.checkScreens("chat-removed")
	b.until("writes.length === 0 && document.querySelector('.compose textarea').value === 'More of it'")
	b.visit("/chat?model=unknown")
	b.sees("Model unknown is not available")

	b.set("main select", "other")
	finish := other.set("finish", "")
	b.begin("Go on")
	b.until("document.querySelectorAll('.answer ul').length === 2")
	ok(t, p.admin.DeleteModel(t.Context(), other.name))
	b.sees("Model other is not available")
	b.click("[data-key=stop]")
	b.sees("Stopped.")
	finish()
	b.checkConsole()
}

func TestDoubleClickOnSendSendsOnce(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	finish := p.addCanned("chat").set("finish", "")
	b := open(t, p, desktop, p.token, "/chat")
	b.sees("Ask chat")
	b.keys("Hello")
	b.doubleClick(".compose .main")
	b.sees(answered)
	b.checkScreens("chat-streaming")
	finish()
	b.sees("61 tokens")
	b.lacks("Stopped.")
}

func TestConversationOutlivesItsSignIn(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	m, ann, bob := p.addCanned("chat"), p.tenant("ann", apitype.TenantSpec{}), p.tenant("bob", apitype.TenantSpec{})
	link := func(token string) string {
		session, err := p.client(token).OpenSession(t.Context())
		ok(t, err)
		return "#in=" + session.Token
	}
	b := open(t, p, desktop, "", "/chat"+link(ann))
	b.say("A secret")
	mend := m.set("status", "401")
	b.begin("Refused")
	b.sees("the engine says 401")
	mend()
	b.set(".compose textarea", "Half a thought")
	hasAll := "document.body.innerText.includes('A secret') && document.querySelector('.compose textarea').value === 'Half a thought'"

	p.restart()
	b.sees("Or enter a token")
	b.exec(fmt.Sprintf("location.hash = %q", link(bob)))
	b.sees("Ask chat")
	b.until("!document.body.innerText.includes('A secret') && !document.querySelector('.compose textarea').value")
	b.exec(fmt.Sprintf("location.hash = %q", link(ann)))
	b.until(hasAll)

	ctx, cancel := chromedp.NewContext(b.ctx) // gpupool open makes a new tab.
	defer cancel()
	second := &tab{t: t, ctx: ctx}
	second.do(chromedp.Navigate(p.url + "/chat" + link(ann)))
	second.until(hasAll)
	second.click(".menubutton")
	second.click("[data-key=signout]")
	for _, tab := range []*tab{second, b} {
		tab.until("!JSON.stringify([sessionStorage, localStorage]).includes('A secret')")
	}
}

func TestTryAgainKeepsTheAnswer(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	m := p.addCanned("chat")
	b := open(t, p, desktop, p.token, "/chat")
	b.say("Hello")
	mend := m.set("status", "400")
	b.click("[data-key=retry]")
	b.sees("the engine says 400 Open the page of chat")
	b.sees(answered)
	b.checkScreens("chat-retry")
	mend()
	m.set("answer", "Another answer")
	b.click("[data-key=retry]")
	b.sees("Another answer")
	b.lacks(answered)
}

func TestThoughtsTablesAndReloads(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	m := p.addCanned("chat")
	const table = "|Engine|Sleeps|Adapters|Quantisation|Parallelism|Licence|\n|-|\n|vLLM|always|dynamic|everything|tensor \\| pipeline|Apache|"
	m.set("answer", "<think>A thought</think>\n"+table)
	b := open(t, p, phone, p.token, "/chat")
	b.say("Compare them")
	b.until("document.querySelector('.answer th').offsetHeight < 40 && document.querySelector('.scrolls').scrollWidth > innerWidth")
	b.checkScreens("chat-table")
	b.recordWrites()
	m.set("finish", "")
	b.begin("Go on")
	if got := js[string](b, "writes[0].body.messages[1].content"); got != table {
		t.Errorf("the history has %q", got)
	}
	b.until("document.querySelectorAll('.answer table').length === 2")
	b.do(chromedp.Reload())
	b.sees("Stopped.")
	b.until("!document.querySelector('.chat [role=alert]')")
}

// The record of a refusal has no target. Its model is the one that was asked for, or none if the body was never read.
func TestChatShowsARefusal(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "limits: {model_tokens: 10}\n")
	p.addCanned("small")
	p.put(apitype.ModelSpec{Name: "auto", Targets: []string{"small"}})
	b := open(t, p, desktop, p.tenant("ann", apitype.TenantSpec{}), "/chat?model=auto")
	refused := func(question, why string) {
		t.Helper()
		b.say(question)
		b.sees(why)
		b.until("gpupool.store.conversation.turns.at(-1).timing")
		b.exec("await new Promise(requestAnimationFrame); await new Promise(requestAnimationFrame)")
		const shown = "[...document.querySelectorAll('.turn:last-child :is(.speaker, .fault a)')].map((e) => e.innerText).join(': ')"
		if got := js[string](b, shown); got != "auto: Open the page of auto" {
			t.Errorf("the refusal of %q is shown as %q", question, got)
		}
	}
	b.exec(`const real = fetch; window.fetch = (path, how) => {
		if (how.method === 'GET') return real(path, how)
		return (window.fetch = real)(path, {...how, body: JSON.stringify({...JSON.parse(how.body), messages: undefined, stream: 'yes'})})
	}`)
	refused("Malformed", "Open the page of")
	b.say("Hello")
	b.sees("small (via auto)")
	refused("Too much", "tokens per minute")
}
