package web_test

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// A cluster under an autoscaler can have no GPU at all. The fake driver always has some, so its answers are emptied.
func TestNoGPUs(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x1xH100-80GB", "")
	b := open(t, p, laptop, p.token, "/")
	b.sees("1 GPU available")
	b.exec(`const real = fetch; window.fetch = async (path, how) => /v1.(map|gpus)/.test(path) ?
		Response.json({...await (await real(path, how)).json(), hosts: [], gpus: [], items: []}) : real(path, how)`)
	b.sees("No GPUs yet")
	b.checkLooks("no-gpus")
	b.exec(`const real = fetch; window.fetch = async (path, how) => path === '/v1/booking-outlook' ?
		Response.json({...await (await real(path, how)).json(), gpus: 0}) : real(path, how)`)
	b.visit("/bookings")
	b.sees("0 of 0 GPUs")
	b.checkConsole()
}

// Failed requests are retried, and drafts survive navigation.
func TestRetriesAndDrafts(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "")
	p.tenant("llm", apitype.TenantSpec{})
	gang := p.submit(apitype.TaskSpec{Name: "gang", Tenant: "llm", GPUs: "1", Members: 2})
	b := open(t, p, desktop, "", "/")
	b.sees("gpupool open")
	b.exec(`const real = fetch, failed = new Set();
		window.fetch = (path, how) => {
			if (/events.task/.test(path) ? window.recovered : !/map/.test(path) || failed.has(path)) return real(path, how);
			failed.add(path);
			return Promise.reject(new TypeError("the first try fails"));
		}`)
	b.do(chromedp.SendKeys(chromedp.CSS("#token"), p.token+"\r"))
	b.sees("GPU 0")
	b.visit(fmt.Sprintf("/tasks/%d", gang.ID))
	b.sees("The server cannot be reached")
	b.exec("window.recovered = true")
	b.sees("History")
	b.until("document.querySelectorAll('[aria-label=Member] option').length === 2")

	b.visit("/submit")
	b.until("document.querySelector('select[name=tenant]')?.value === ''") // No tenant is preselected.
	b.do(chromedp.SendKeys(chromedp.CSS("textarea"), "echo my draft"))
	b.visit("/tasks?state=queued")
	b.sees("The queue is empty")
	b.visit("/submit")
	b.until("document.querySelector('textarea')?.value === 'echo my draft'")
	b.checkConsole()

	for what, x := range map[string]struct{ is, want string }{
		"a command that contains a time": {`import("/page/net.js").then(({call}) => call("/v1/tasks", {method: "POST",
			body: {tenant: "llm", gpus: "1", hold: true, command: ["date", "-d", "2026-12-22 09:30Z"]}}))
			.then((task) => task.command[2])`, "2026-12-22 09:30Z"},
		"a plot by day, with a gap": {`Promise.all([import("/page/chart.js"), import("/page/vendor/preact.js")]).then(([{plot, dayMs}, {render}]) => {
			const periods = [1, 3].map((day) => Date.UTC(2026, 11, day)).map((from) => ({from, to: from + dayMs, n: 1}));
			const box = document.createElement("div");
			render(plot({periods, days: true, series: [{key: "n"}]}), box);
			const figure = box.firstChild;
			return figure.querySelectorAll(".line").length + " lines: " + [...figure.lastChild.children].map((x) => x.textContent) })`, "2 lines: 1 Dec,2 Dec,3 Dec"},
	} {
		if got := js[string](b, x.is); got != x.want {
			t.Errorf("%s: got %s, want %s", what, got, x.want)
		}
	}
}
