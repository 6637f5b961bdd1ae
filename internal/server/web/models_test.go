package web_test

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestModels chats with a real, cold model, and loads and unloads another.
func TestModels(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	engine, file := hosttest.LanguageModel(t)
	p := serve(t, "1x2xH100-80GB", "")
	for _, name := range []string{"small", "tickets"} {
		// A TTL keeps it from being prewarmed.
		_, err := p.admin.PutModel(t.Context(), apitype.ModelSpec{Name: name, TTL: "1h", Engine: "llama.cpp", Command: []string{engine, "-m", file, "--port", "$PORT"}})
		ok(t, err)
	}
	b := open(t, p, desktop, p.token, "/models")
	b.sees("2 cold")
	checkChat(b)
	b.visit("/models?model=small")
	b.sees("stopped")
	b.sees("0 failed")
	b.visit("/models")
	b.sees("1 awake")
	b.fits("models")
	b.accessible("models")
	b.click("[data-key=load-tickets]")
	b.until("document.querySelector('.swap.awake[title^=tickets]')")
	b.click("[data-key=unload-tickets]")
	b.click("dialog [value=yes]")
	b.sees("1 cold")
	b.checkConsole()
	checkChatRights(t, p)
	for _, name := range []string{"small", "tickets"} { // Otherwise the gateway would keep requesting workers during cleanup.
		ok(t, p.admin.DeleteModel(t.Context(), name))
	}
}

// TestSelector chats with a selector, whose row and page then show which target has answered.
func TestSelector(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	engine, file := hosttest.LanguageModel(t)
	p := serve(t, "1x2xH100-80GB", "")
	command := []string{engine, "-m", file, "--port", "$PORT"}
	for _, spec := range []apitype.ModelSpec{
		{Name: "big", TTL: "1h", Engine: "llama.cpp", Command: command, DefaultParams: map[string]any{"max_tokens": 4}},
		{Name: "small", TTL: "1h", Engine: "llama.cpp", Command: command},
		{Name: "auto", Targets: []string{"big", "small"}, Split: map[string]int{"small": 0}},
	} {
		_, err := p.admin.PutModel(t.Context(), spec)
		ok(t, err)
	}
	b := open(t, p, desktop, p.token, "/models")
	b.sees("2 cold")
	b.sees("Selector: big, small (split 0 %)")
	b.click("[data-key=chat-auto]")
	b.sees("Ask auto")
	b.keys("What is a GPU?")
	b.enter()
	b.sees("big (via auto)")
	b.until("document.querySelector('.chat .timing')")
	b.visit("/models")
	b.until(`/Selector: big 100\s%, small 0\s%/.test(document.querySelector('.targets')?.textContent)`)
	b.fits("models with a selector")
	b.visit("/models?model=auto")
	b.sees("Targets, since the server started")
	b.sees("via auto")
	b.fits("a selector")
	b.accessible("a selector")
	b.checkConsole()
	for _, name := range []string{"auto", "big", "small"} {
		ok(t, p.admin.DeleteModel(t.Context(), name))
	}
}
