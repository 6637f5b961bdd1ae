package web_test

import (
	"fmt"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/gpupool/gpupool/client/apitype"
)

// enter presses Enter in one event, so that the UI can suppress the new line.
func (b *tab) enter() {
	b.t.Helper()
	send(b, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeKeyDown, Key: "Enter", Text: "\r"})
}

// checkChat holds a conversation by keyboard with the model "small", which is cold.
func checkChat(b *tab) {
	// The page's requests are recorded. Extra parameters make an answer endless, or dictate it.
	b.exec(`const real = fetch; window.extra = {ignore_eos: true}; window.fetch = (url, options) => {
		if (url !== '/v1/chat/completions') return real(url, options)
		window.sent = JSON.parse(options.body)
		return real(url, {...options, body: JSON.stringify({...sent, ...extra})})
	}`)
	turns := 0
	timed := func() {
		turns++
		b.until(fmt.Sprintf("document.querySelectorAll('.chat .timing').length === %d", turns))
	}
	b.click("[data-key=chat-small]")
	b.sees("Ask small")
	b.keys("What is a GPU?")
	b.enter()
	b.until("document.querySelector('.chat .answer')?.textContent.length > 60")
	b.visit("/tasks") // The answer keeps arriving.
	b.visit("/chat")
	b.keys(kb.Tab + kb.Enter) // Send has become Stop.
	b.sees("Stopped.")
	timed()
	b.until("document.querySelector('.chat .timing small.in-start')")

	const markup = "<img src=x onerror=alert(1)>"
	b.exec(`extra = {grammar: 'root ::= "` + markup + `"'}`)
	b.click(".compose textarea")
	b.keys("Write some <i>HTML</i>.")
	b.enter()
	timed()
	b.sees(markup)
	b.until("!document.querySelector('.chat img, .chat i') && sent.messages.map(m => m.role).join() === 'user,assistant,user'")
	b.until("!JSON.stringify([localStorage, location.href]).includes('HTML')")

	b.exec("extra = {ignore_eos: true}")
	b.click("[data-key=newchat]")
	b.keys("Count.")
	b.enter()
	b.until("sent.messages.length === 1 && document.querySelector('.chat .answer')?.textContent")
	b.keys(kb.Escape)
	b.sees("Stopped.")
	b.until("document.activeElement.matches('.compose textarea')")
	b.do(chromedp.Reload())
	b.sees("Count.")
}

// checkChatRights shows that a tenant chats as itself, only with its models, and gets the server's refusal as text.
func checkChatRights(t *testing.T, p *pool) {
	token := p.tenant("ann", apitype.TenantSpec{})
	p.tenant("bob", apitype.TenantSpec{})
	_, err := p.admin.PutModel(t.Context(), apitype.ModelSpec{Name: "private", Tenants: []string{"bob"}, TTL: "1m", Command: []string{"false"}})
	ok(t, err)
	b := open(t, p, desktop, token, "/models")
	b.click("[data-key=chat-small]")
	b.until("document.querySelector('main select').length === 2")
	b.exec("const talk = gpupool.store.conversation; talk.model = 'private'; talk.send('Hello')")
	b.until("document.querySelector('.chat [role=alert]')?.textContent.includes('private') && document.querySelector('[data-key=retry]')")
	ok(t, p.admin.DeleteModel(t.Context(), "private"))
}
