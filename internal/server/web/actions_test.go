package web_test

import (
	"fmt"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestActions submits a task in the UI and applies every action to it, on a desktop and on a phone.
func TestActions(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "elastic:\n  scan_every: 1s\n")
	p.tenant("llm", apitype.TenantSpec{})
	for _, s := range []screen{desktop, phone} {
		b := open(t, p, s, p.token, "/submit")
		b.sees("Command")
		b.until("document.querySelector('select[name=tenant]')?.innerText.includes('llm')")
		b.exec("const s = document.querySelector('select[name=tenant]'); s.value = 'llm'; s.dispatchEvent(new Event('input', {bubbles: true}))")
		b.do(chromedp.SendKeys(chromedp.CSS("input[name=gpus]"), "5"), chromedp.SendKeys(chromedp.CSS("textarea"), "echo hello from the page; sleep 3600"))
		b.click(".submit button.main")
		b.sees("can never fit") // The server's error is shown, and the form keeps its input.
		b.ignoreErrors("409")
		b.exec("const g = document.querySelector('input[name=gpus]'); g.value = '1'; g.dispatchEvent(new Event('input', {bubbles: true}))")
		b.do(chromedp.SendKeys(chromedp.CSS("input[name=name]"), "from-the-page"))
		b.exec("document.querySelector('input[name=hold]').click()")
		b.click(".submit button.main")
		b.sees("Why it is queued")
		id, err := strconv.ParseUint(strings.TrimPrefix(js[string](b, "location.pathname"), "/tasks/"), 10, 64)
		ok(t, err)
		b.sees("it is on hold")
		b.click("[data-do=release]")
		p.reach(id, "running")
		b.sees("hello from the page")
		b.click("[data-do=park]")
		b.click("dialog button[value=yes]")
		p.reach(id, "parked")
		b.click("[data-do=wake]")
		p.reach(id, "running")
		b.sees("woken by an admin")
		b.until("!document.querySelector('[data-do=resize]')") // The task does not allow resizing.
		b.click("[data-do=preempt]")
		b.click("dialog button[value=no]") // Decline the confirmation.
		b.until("!document.querySelector('dialog')")
		b.click("[data-do=preempt]")
		b.click("dialog button[value=yes]")
		b.until("[...document.querySelectorAll('.told li')].filter(x => /placed on GPU|resumes on GPU/.test(x.innerText)).length >= 3")
		p.reach(id, "running")
		b.click("[data-do=cancel]")
		b.click("dialog button[value=yes]")
		p.reach(id, "cancelled")
		b.sees("How it ended")
		b.until("!document.querySelector('[data-do=cancel]')?.checkVisibility()")
		b.click("[data-do=rerun]")
		b.until(fmt.Sprintf("location.pathname === '/tasks/%d'", id+1))
		b.click("nav a[href='/tasks']")
		b.sees(fmt.Sprintf("rerun as #%d", id+1))
		b.sees(fmt.Sprintf("rerun of #%d", id))
		b.click("a[href='/submit']")
		b.until("document.querySelector('textarea')?.value.startsWith('echo hello')")
		b.do(chromedp.SendKeys(chromedp.CSS("input[name=max_runtime]"), "soon"))
		b.click(".submit button.main")
		b.sees("Time limit: expected")
		b.ignoreErrors("/v1/tasks")

		b.visit("/pools")
		before := js[string](b, "(async () => { while (!document.querySelector('.badge.mode')) await new Promise(r => setTimeout(r, 20)); return document.querySelector('.badge.mode').innerText })()")
		b.exec("const s = document.querySelector('[data-do=mode]'); s.value = s.value === 'dynamic' ? 'shadow' : 'dynamic'; s.dispatchEvent(new Event('change'))")
		b.click("dialog button[value=yes]")
		b.until(fmt.Sprintf("document.querySelector('.badge.mode').innerText !== %q", before))
		b.checkConsole()
	}
}

// Filters are stored in the URL and restored from it.
func TestFilters(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "2x8xH100-80GB,1x4xH100-80GB", settings)
	p.populate()
	b := open(t, p, desktop, p.token, "/?pool=serving&tenant=speech")
	b.sees("2 of 20 GPUs match the filters")
	b.until("document.querySelector('[data-key=filter-pool]').value === 'serving'")
	b.click(".clear")
	b.sees("GPU 19")
	b.at("/")
	b.click("[data-key^=slices]")
	b.sees("notebook-1")
	b.click("[data-key=asmap]")
	b.sees("20 GPUs on 3 hosts")
	b.press("/")
	b.until("document.activeElement.id === 'search'")
	b.keys("fake-0003")
	b.at("/?as=map&q=fake-0003")
	b.sees("4 of 20 GPUs match the filters")
	b.do(chromedp.Reload())
	b.sees("4 of 20 GPUs match the filters")
	b.exec("const s = document.querySelector('[data-key=filter-state]'); s.value = 'idle'; s.dispatchEvent(new Event('change'))")
	b.at("/?as=map&q=fake-0003&state=idle")
	b.visit("/tasks?state=failed")
	b.sees("crash")
	b.until("document.querySelectorAll('tbody tr').length === 1")
	b.visit("/tasks?tenant=speech&q=asr")
	b.until("document.querySelectorAll('tbody tr').length === 4")
	b.visit("/tasks?state=queued&q=reserve+nothing+like+it")
	b.sees("No task matches the filters")
	b.exec("history.back()")
	b.at("/tasks?tenant=speech&q=asr")
	b.checkConsole()
}

// Every view is reachable by keyboard.
func TestKeyboard(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "2x8xH100-80GB,1x4xH100-80GB", settings)
	running := p.populate()
	b := open(t, p, desktop, p.token, "/")
	b.sees("GPU 19")
	for key, path := range map[string]string{"h": "/chat", "p": "/pools", "t": "/tenants", "e": "/events", "s": "/usage", "a": "/tasks", "n": "/submit", "m": "/"} {
		b.exec("document.activeElement?.blur?.()")
		// In one go: the page waits 1.5 s for the second key, and a busy machine needs longer.
		b.exec(fmt.Sprintf(`for (const key of ["g", %q])
			document.body.dispatchEvent(new KeyboardEvent("keydown", {key, bubbles: true}))`, key))
		b.at(path)
	}
	b.visit("/?as=map")
	b.press("?")
	b.sees("go to Tasks")
	b.accessible("the help")
	b.screenshot("help-1280-light")
	b.keys(kb.Escape)
	b.until("!document.querySelector('dialog')")

	b.exec("document.querySelector('.sheet').focus()")
	b.keys(kb.ArrowRight)
	b.until("/^GPU 0 /.test(document.querySelector('#said').textContent)")
	b.keys(kb.ArrowRight)
	b.until("/^GPU 1 /.test(document.querySelector('#said').textContent)")
	b.keys(kb.ArrowDown)
	b.until("/^GPU 9 /.test(document.querySelector('#said').textContent)")
	b.keys(kb.ArrowUp)
	b.until("/^GPU 1 .*llm/.test(document.querySelector('#said').textContent)")
	b.keys(kb.Enter)
	b.until("document.activeElement.classList.contains('panel')")
	b.until(fmt.Sprintf("document.querySelector('.panel a[href=\"/tasks/%d\"]')", running))
	b.accessible("the panel")
	b.screenshot("panel-1280-light")
	b.keys(kb.Escape)
	b.until("document.querySelector('.panel').hidden && document.activeElement.classList.contains('sheet')")

	// The pointer finds the same GPU, and what is drawn there has a colour.
	b.exec("document.activeElement.blur()")
	at := js[[]float64](b, "(() => { const r = document.querySelector('.sheet').getBoundingClientRect(); return [r.left + 20, r.top + 34 + 40] })()")
	b.do(chromedp.MouseClickXY(at[0], at[1]))
	b.until("document.querySelector('.panel h2')?.innerText === 'GPU 0'")
	send(b, input.DispatchMouseEvent, input.DispatchMouseEventParams{Type: input.DispatchMouseEventTypeMouseMoved, X: at[0] + 5, Y: at[1]})
	b.until("document.querySelector('.tip strong')?.innerText.startsWith('GPU 0')")
	b.until("(() => { const c = document.querySelector('.sheet canvas'), d = c.getContext('2d').getImageData(0, 0, c.width, 200).data; return new Set(new Uint32Array(d.buffer)).size > 8 })()")

	// The chosen theme survives a reload.
	b.click(".menubutton")
	b.accessible("the menu")
	b.click(".theme")
	b.until("document.documentElement.dataset.theme === 'dark'")
	b.do(chromedp.Reload())
	b.until("document.documentElement.dataset.theme === 'dark'")
	b.checkConsole()
}

// The UI follows events without a reload, and catches up after a disconnect.
func TestLive(t *testing.T) {
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "")
	b := open(t, p, desktop, p.token, "/?as=map")
	b.sees("2 GPUs on 1 host")
	b.until("gpupool.store.link === 'live' && gpupool.store.loaded")
	b.exec("gpupool.store.loadMap = () => {}") // only events from now on
	l, err := p.admin.CreateLease(t.Context(), apitype.LeaseSpec{Tenant: "default", GPUs: "3g.40gb"}, "")
	ok(t, err)
	b.until("gpupool.store.fleet.gpus[0].slices.length === 1 && gpupool.store.fleet.gpus[0].slices[0].units === 4")
	b.exec("gpupool.store.stream.abort.abort()") // Simulate a network failure.
	l, err = p.admin.WaitLease(t.Context(), l.ID, testTimeout)
	ok(t, err)
	ok(t, p.admin.ReleaseLease(t.Context(), l.ID, l.Epoch))
	b.until("gpupool.store.link === 'live' && gpupool.store.fleet.gpus[0].slices.length === 0")
	b.checkConsole()
}

// Each role is offered exactly the actions that it is permitted.
func TestRoles(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "")
	alice := p.tenant("alice", apitype.TenantSpec{})
	x := p.submit(apitype.TaskSpec{Name: "of-alice", Tenant: "alice", GPUs: "1"})
	p.reach(x.ID, "running")
	named := func(role, tenant string, readOnly bool) string {
		n, err := p.admin.MakeToken(t.Context(), apitype.TokenSpec{Role: role, Tenant: tenant, ReadOnly: readOnly})
		ok(t, err)
		return n.Token
	}
	for _, c := range []struct {
		token, says string
		acts, runs  bool
	}{
		{p.token, "admin", true, true}, {named("operator", "", false), "operator", true, true}, {named("operator", "", true), "operator, read-only", false, false},
		{alice, "tenant alice", true, false}, {named("tenant", "alice", true), "tenant alice, read-only", false, false},
		{named("viewer", "", false), "viewer", false, false}, {named("viewer", "alice", false), "viewer of tenant alice", false, false},
	} {
		t.Run(c.says, func(t *testing.T) {
			b := open(t, p, desktop, c.token, fmt.Sprintf("/tasks/%d", x.ID))
			b.sees("of-alice")
			b.sees("Details")
			if got := js[string](b, "document.querySelector('.who').textContent"); got != c.says {
				t.Errorf("the identity is shown as %q, want %q", got, c.says)
			}
			if got := js[bool](b, "Boolean(document.querySelector('[data-do=cancel]'))"); got != c.acts {
				t.Errorf("cancel button shown: %v, want %v", got, c.acts)
			}
			b.visit("/submit")
			if c.acts {
				b.sees("Time limit")
			} else {
				b.sees("Your token is read-only")
			}
			b.visit("/pools")
			b.sees("8 to 16 are recommended")
			if got := js[bool](b, "Boolean(document.querySelector('[data-do=mode]'))"); got != c.runs {
				t.Errorf("pool mode button shown: %v, want %v", got, c.runs)
			}
			b.checkConsole()
		})
	}
}

func TestTenant(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "")
	alice, bob := p.tenant("alice", apitype.TenantSpec{}), p.tenant("bob", apitype.TenantSpec{LimitGPUs: 1})
	_, err := p.client(alice).CreateLease(t.Context(), apitype.LeaseSpec{Name: "secret", GPUs: "1"}, "")
	ok(t, err)
	b := open(t, p, desktop, bob, "/?as=table")
	b.sees("another tenant")
	for path, drawn := range map[string]string{
		"/": "another tenant", "/?as=table": "another tenant", "/tasks": "No tasks", "/pools": "1 pool", "/tenants": "1 tenant", "/chat": "No models yet",
		"/events": "No recent events", "/usage": "No task has run", "/submit": "Command", "/tasks/1": "not found",
	} {
		b.visit(path)
		b.sees(drawn)
		if text := js[string](b, "document.body.innerText"); strings.Contains(text, "alice") || strings.Contains(text, "secret") {
			t.Errorf("bob sees alice's data at %s:\n%s", path, text)
		}
		if js[bool](b, "Boolean(document.querySelector('[data-do=mode]'))") {
			t.Error("bob sees the pool mode button")
		}
	}
}

// A user who signs in with gpupool open starts in their home directory.
func TestSubmitStartsAtHome(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	socket := filepath.Join(t.TempDir(), "s")
	p := serve(t, "1x2xH100-80GB", fmt.Sprintf("server: {socket: %q}", socket))
	me, err := user.Current()
	ok(t, err)
	local, err := client.New("unix:"+socket, "")
	ok(t, err)
	link, err := local.OpenSession(t.Context())
	ok(t, err)
	b := open(t, p, desktop, "", "/submit#in="+link.Token)
	b.do(chromedp.SendKeys(chromedp.CSS("textarea"), "[ . -ef '"+me.HomeDir+"' ] && echo at home"))
	b.click(".submit .main")
	b.until("document.querySelector('.terminal')?.textContent === 'at home'")
}
