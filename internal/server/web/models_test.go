package web_test

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestModels asks a real language model in the browser, which starts for it.
func TestModels(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	engine, file := hosttest.LanguageModel(t)
	p := serve(t, "1x2xH100-80GB", "")
	for _, name := range []string{"small", "tickets"} {
		_, err := p.admin.PutModel(t.Context(), apitype.ModelSpec{Name: name, Engine: "llama.cpp", Command: []string{engine, "-m", file, "--port", "$PORT"}})
		ok(t, err)
	}
	b := open(t, p, desk, p.token, "/models")
	b.sees("2 models: 2 cold")
	b.click("main form button")
	b.sees("tokens/s")
	b.sees("1 awake")
	b.picture("models-asked")
	b.fits("models")
	b.accessible("models")
	b.click("[data-key=load-tickets]")
	b.until("document.querySelector('.swap.awake[title^=tickets]')")
	b.click("[data-key=unload-tickets]")
	b.click("dialog [value=yes]")
	b.sees("1 cold")
	b.clean()
	for _, name := range []string{"small", "tickets"} { // else workers would be asked for as long as the answer goes on
		ok(t, p.admin.DeleteModel(t.Context(), name))
	}
}
