package web_test

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestAgain: what could not be read is read again, though nothing happens; and what one has entered
// or opened is there when one comes back.
func TestAgain(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "")
	p.tenant("llm", apitype.TenantSpec{})
	gang := p.submit(apitype.TaskSpec{Name: "gang", Tenant: "llm", GPUs: "1", Members: 2, Hold: true})
	b := open(t, p, desk, "", "/")
	b.sees("Token")
	b.exec(`const real = fetch, failed = new Set();
		window.fetch = (path, how) => {
			if (!/map|events.task/.test(path) || failed.has(path)) return real(path, how);
			failed.add(path);
			return Promise.reject(new TypeError("the first try fails"));
		}`)
	b.do(chromedp.SendKeys(chromedp.CSS("#token"), p.token+"\r"))
	b.sees("GPU 0")
	b.exec("gpupool.store.tasksAt = Infinity") // it is not read again before the test says so
	b.visit(fmt.Sprintf("/tasks/%d", gang.ID))
	b.sees("The server cannot be reached")
	b.exec("gpupool.store.tasksAt = -1e9") // as when time has passed
	b.sees("Events")
	b.until("document.querySelectorAll('[aria-label=Member] option').length === 2")

	b.visit("/submit")
	b.until("document.querySelector('select[name=tenant]')?.value === ''") // nobody pays unasked
	b.exec("document.querySelector('textarea').focus()")                   // a form that has the focus is not made anew
	b.do(chromedp.SendKeys(chromedp.CSS("textarea"), "echo my draft"))
	b.visit("/queue")
	b.sees("Why it is queued")
	b.visit("/submit")
	b.until("document.querySelector('textarea')?.value === 'echo my draft'")
	b.clean()

	for what, x := range map[string]struct{ is, want string }{
		"a list that was opened": {`import("/page/dom.js").then(({el, fill}) => {
			const box = el("div"), draw = () => fill(box, el("details", null, el("summary", {"data-key": "x"})));
			draw().firstChild.open = true;
			return String(draw().firstChild.open) })`, "true"},
		"the axis of a chart by day": {`import("/page/chart.js").then(({chart}) => {
			const c = chart("", []);
			c.show([1, 3].map((day) => ({at: Date.UTC(2026, 11, day)})));
			return [...c.element.querySelectorAll("[y='252']")].map((x) => x.textContent).join() })`, "1 Dec,2 Dec,3 Dec"},
		"a run whose events are forgotten": {`import("/page/timeline.js").then(({segments}) => segments({state: "failed",
			submitted: "2026-12-01T09:00Z", started: "2026-12-01T10:00Z", ended: "2026-12-01T14:00Z"}, [])
			.map((s) => s.state + " " + (s.to - s.from) / 3600000).join())`, "queued 1,running 4,failed 0"},
	} {
		if got := js[string](b, x.is); got != x.want {
			t.Errorf("%s: got %s, want %s", what, got, x.want)
		}
	}
}
