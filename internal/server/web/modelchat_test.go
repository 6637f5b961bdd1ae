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
	b.exec("document.querySelector('.chat summary').focus()")
	b.keys(kb.Enter + kb.Tab + kb.Tab + kb.Tab + "What is a GPU?")
	b.enter()
	b.until("document.querySelector('.chat .answer')?.textContent.length > 60")
	b.keys(kb.Tab + kb.Enter) // Send has become Stop.
	b.sees("Stopped.")
	timed()
	b.until("document.querySelector('.chat .timing small.in-start')")

	const markup = "<img src=x onerror=alert(1)>"
	b.exec(`extra = {grammar: 'root ::= "` + markup + `"'}`)
	b.click("[data-key=chat-small]")
	b.keys("Write some <i>HTML</i>.")
	b.enter()
	timed()
	b.sees(markup)
	b.until("!document.querySelector('.chat img, .chat i') && sent.messages.map(m => m.role).join() === 'user,assistant,user'")
	b.until("!JSON.stringify([localStorage, sessionStorage, location.href]).includes('HTML')")
	for _, s := range []screen{{phone.width, phone.height, "dark"}, phone, {desktop.width, desktop.height, "dark"}, desktop} {
		b.do(chromedp.EmulateViewport(int64(s.width), int64(s.height)))
		b.theme(s.theme)
		b.exec("document.querySelector('.chat').scrollIntoView({block: 'end'})")
		where := fmt.Sprint("chat-", s.theme, "-", s.width)
		b.screenshot(where)
		b.fits(where)
		b.accessible(where)
	}

	b.exec("extra = {ignore_eos: true}")
	b.click(".chat .row button")
	b.keys("Count.")
	b.enter()
	b.until("sent.messages.length === 1 && document.querySelector('.chat .answer')?.textContent")
	b.keys(kb.Escape)
	b.sees("Stopped.")
	b.until("document.activeElement.matches('.chat textarea')")
}

// checkChatRights shows that a tenant chats as itself, only with its models, and gets the server's refusal as text.
func checkChatRights(t *testing.T, p *pool) {
	token := p.tenant("ann", apitype.TenantSpec{})
	p.tenant("bob", apitype.TenantSpec{})
	_, err := p.admin.PutModel(t.Context(), apitype.ModelSpec{Name: "private", Tenants: []string{"bob"}, TTL: "1m", Command: []string{"false"}})
	ok(t, err)
	b := open(t, p, desktop, token, "/models")
	b.click("[data-key=chat-small]")
	b.until("document.querySelector('.chat select').length === 2 && !document.querySelector('[data-key^=load-]')")
	b.exec("document.querySelector('.chat select').selectedOptions[0].value = 'private'")
	b.keys("Hello")
	b.enter()
	b.until("document.querySelector('.chat [role=alert]')?.textContent.includes('private') && document.querySelector('.chat textarea').value === 'Hello'")
	ok(t, p.admin.DeleteModel(t.Context(), "private"))
}
