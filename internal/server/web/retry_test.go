package web_test

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// Failed requests are retried, and drafts and expanded lists survive navigation.
func TestRetriesAndDrafts(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "")
	p.tenant("llm", apitype.TenantSpec{})
	gang := p.submit(apitype.TaskSpec{Name: "gang", Tenant: "llm", GPUs: "1", Members: 2, Hold: true})
	b := open(t, p, desktop, "", "/")
	b.sees("Token")
	b.exec(`const real = fetch, failed = new Set();
		window.fetch = (path, how) => {
			if (!/map|events.task/.test(path) || failed.has(path)) return real(path, how);
			failed.add(path);
			return Promise.reject(new TypeError("the first try fails"));
		}`)
	b.do(chromedp.SendKeys(chromedp.CSS("#token"), p.token+"\r"))
	b.sees("GPU 0")
	b.exec("gpupool.store.tasksAt = Infinity") // Suspend the periodic refresh.
	b.visit(fmt.Sprintf("/tasks/%d", gang.ID))
	b.sees("The server cannot be reached")
	b.exec("gpupool.store.tasksAt = -1e9") // Make a refresh due.
	b.sees("Events")
	b.until("document.querySelectorAll('[aria-label=Member] option').length === 2")

	b.visit("/submit")
	b.until("document.querySelector('select[name=tenant]')?.value === ''") // No tenant is preselected.
	b.exec("document.querySelector('textarea').focus()")                   // A focused form is not re-rendered.
	b.do(chromedp.SendKeys(chromedp.CSS("textarea"), "echo my draft"))
	b.visit("/queue")
	b.sees("Why it is queued")
	b.visit("/submit")
	b.until("document.querySelector('textarea')?.value === 'echo my draft'")
	b.checkConsole()

	for what, x := range map[string]struct{ is, want string }{
		"a list that was opened": {`import("/page/dom.js").then(({el, fill}) => {
			const box = el("div"), draw = () => fill(box, el("details", null, el("summary", {"data-key": "x"})));
			draw().firstChild.open = true;
			return String(draw().firstChild.open) })`, "true"},
		"a command that contains a time": {`import("/page/net.js").then(({call}) => call("/v1/tasks", {method: "POST",
			body: {tenant: "llm", gpus: "1", hold: true, command: ["date", "-d", "2026-12-22 09:30Z"]}}))
			.then((task) => task.command[2])`, "2026-12-22 09:30Z"},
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
