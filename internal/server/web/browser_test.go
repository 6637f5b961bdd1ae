package web_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// chromium finds a browser.
func chromium(t testing.TB) string {
	t.Helper()
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome", "google-chrome-stable"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	hosttest.Skip(t, "chromium is not installed")
	return ""
}

// testTimeout bounds a whole browser test. It is generous, for loaded machines.
const testTimeout = 15 * time.Minute

// waitTimeout bounds the wait for one condition.
const waitTimeout = 3 * time.Minute

// tab is a page in its own browser context.
type tab struct {
	t   testing.TB
	ctx context.Context

	mu     sync.Mutex
	faults []string // errors in the console, and exceptions
}

type screen struct {
	width, height int
	theme         string // light or dark
}

var (
	desktop = screen{1280, 800, "light"}
	laptop  = screen{1280, 650, "light"} // what a browser leaves of a small screen
	phone   = screen{390, 844, "light"}
)

// browser serves all tests, as it takes longer to start than most of them. TestMain ends it.
var browser struct {
	start sync.Once
	ctx   context.Context
	err   error
}

// startBrowser starts the shared browser on first use.
func startBrowser(t testing.TB) context.Context {
	t.Helper()
	path := chromium(t)
	browser.start.Do(func() {
		options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.NoSandbox, chromedp.DisableGPU,
			chromedp.Flag("disable-dev-shm-usage", true), chromedp.Flag("hide-scrollbars", false))
		allocator, _ := chromedp.NewExecAllocator(context.Background(), options...)
		browser.ctx, _ = chromedp.NewContext(allocator)
		browser.err = chromedp.Do(browser.ctx)
	})
	ok(t, browser.err)
	return browser.ctx
}

// open loads a path in a fresh browser context, signed in with token.
func open(t testing.TB, p *pool, s screen, token, path string) *tab {
	t.Helper()
	ctx, cancel := chromedp.NewContext(startBrowser(t), chromedp.WithNewBrowserContext())
	t.Cleanup(cancel)
	ctx, cancel = context.WithTimeout(ctx, testTimeout)
	t.Cleanup(cancel)
	b := &tab{t: t, ctx: ctx}
	b.front()
	b.do(chromedp.EmulateViewport(int64(s.width), int64(s.height)))
	ok(t, chromedp.Listen(ctx, b.listen))
	send(b, log.Enable, cdp.Empty{})
	send(b, runtime.Enable, cdp.Empty{})
	b.theme(s.theme)
	if token != "" {
		send(b, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{
			Source: fmt.Sprintf("try { sessionStorage.setItem('gpupool.token', %q) } catch {}", token)})
	}
	b.do(chromedp.Navigate(p.url + path))
	return b
}

// send sends a DevTools protocol command.
func send[P, R any](b *tab, cmd cdp.Command[P, R], params P) {
	b.t.Helper()
	_, err := chromedp.Call(b.ctx, cmd, params)
	ok(b.t, err)
}

func (b *tab) listen(ev any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch ev := ev.(type) {
	case *runtime.EventExceptionThrown:
		b.faults = append(b.faults, fmt.Sprintf("%s %+v", ev.ExceptionDetails.Text, ev.ExceptionDetails.Exception))
	case *log.EventEntryAdded:
		if ev.Entry.Level == log.EntryLevelError {
			b.faults = append(b.faults, ev.Entry.Text+" "+ev.Entry.URL)
		}
	}
}

// ignoreErrors drops the console errors that contain word, such as expected HTTP errors.
func (b *tab) ignoreErrors(word string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faults = slices.DeleteFunc(b.faults, func(f string) bool { return strings.Contains(f, word) })
}

// checkConsole fails the test for each console error, including CSP violations.
func (b *tab) checkConsole() {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, f := range b.faults {
		b.t.Errorf("console error: %s", f)
	}
	b.faults = nil
}

func (b *tab) do(actions ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ok(b.t, chromedp.Do(b.ctx, actions...))
}

func (b *tab) theme(name string) {
	b.t.Helper()
	send(b, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{
		{Name: "prefers-color-scheme", Value: name}, {Name: "prefers-reduced-motion", Value: "reduce"}}})
}

// js runs an expression, waits for it, and returns its value.
func js[T any](b *tab, expression string) T {
	b.t.Helper()
	out, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
	if err != nil {
		b.t.Fatalf("%.200s: %s", expression, err)
	}
	return out
}

// exec runs JavaScript statements.
func (b *tab) exec(statements string) {
	b.t.Helper()
	js[bool](b, "(async () => {"+statements+"; return true})()")
}

// sees waits until the page shows a text.
func (b *tab) sees(text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.body?.innerText.includes(%q)", text))
}

// until waits until an expression is true.
func (b *tab) until(expression string) {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(30 * time.Millisecond) {
		if js[bool](b, "Boolean("+expression+")") {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("timed out after %s waiting for %s; %s shows:\n%s", waitTimeout, expression, js[string](b, "location.href"), js[string](b, "document.body.innerText"))
		}
	}
}

// click clicks an element once it is enabled, visible and not covered. The UI replaces elements when it refreshes,
// so one script both finds and clicks it.
func (b *tab) click(selector string) {
	b.t.Helper()
	b.until(fmt.Sprintf(`(e => {
		if (!e || e.disabled) return false
		e.scrollIntoView({block: 'center', inline: 'center'})
		const box = e.getClientRects()[0]
		if (!box || !e.contains(document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2))) return false
		e.focus()
		e.click()
		return true
	})(document.querySelector(%q))`, selector))
}

// press sends a key and its text in one event, as a browser does, so that the UI can suppress the text.
func (b *tab) press(key string) {
	b.t.Helper()
	send(b, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeKeyDown, Key: key, Text: key})
	send(b, input.DispatchKeyEvent, input.DispatchKeyEventParams{Type: input.DispatchKeyEventTypeKeyUp, Key: key})
}

// keys types text.
func (b *tab) keys(text string) {
	b.t.Helper()
	b.do(chromedp.KeyEvent(text))
}

// visit goes to another view without loading the page again.
func (b *tab) visit(path string) {
	b.t.Helper()
	b.exec(fmt.Sprintf("history.pushState(null, '', %q); dispatchEvent(new CustomEvent('gpupool:moved'))", path))
}

// at waits until the URL has the given path and query.
func (b *tab) at(path string) {
	b.t.Helper()
	b.until(fmt.Sprintf("location.pathname + location.search === %q", path))
}

// screenshot saves a screenshot in the directory $GPUPOOL_SHOTS, if that is set.
func (b *tab) screenshot(name string) {
	b.t.Helper()
	dir := os.Getenv("GPUPOOL_SHOTS")
	if dir == "" {
		return
	}
	png, err := chromedp.Run(b.ctx, chromedp.CaptureScreenshot())
	ok(b.t, err)
	ok(b.t, os.MkdirAll(dir, 0o755))
	ok(b.t, os.WriteFile(filepath.Join(dir, name+".png"), png, 0o644))
}

// fits fails the test if the page overflows horizontally.
func (b *tab) fits(where string) {
	b.t.Helper()
	over := js[[]string](b, `document.documentElement.scrollWidth <= innerWidth ? [] : [...document.querySelectorAll('body *')].filter(e => e.getBoundingClientRect().right > innerWidth + 1 && !e.closest('.unseen')).map(e => e.tagName + '.' + e.className).slice(0, 8)`)
	if len(over) > 0 {
		b.t.Errorf("%s: horizontal overflow in %v", where, over)
	}
}

// accessible fails the test if axe finds any violation.
func (b *tab) accessible(where string) {
	b.t.Helper()
	source, err := os.ReadFile("testdata/axe/axe.min.js")
	ok(b.t, err)
	if !js[bool](b, "Boolean(window.axe)") {
		js[bool](b, string(source)+"; true")
	}
	found := js[string](b, `axe.run(document, {resultTypes: ['violations']}).then(r => JSON.stringify(r.violations.map(v => ({id: v.id, impact: v.impact, help: v.help, nodes: v.nodes.slice(0, 4).map(n => n.html.slice(0, 160) + ' ' + (n.any[0]?.message || ''))}))))`)
	var faults []struct {
		ID, Impact, Help string
		Nodes            []string
	}
	ok(b.t, json.Unmarshal([]byte(found), &faults))
	for _, f := range faults {
		b.t.Errorf("%s: axe finds (%s) %s: %s\n  %s", where, f.Impact, f.ID, f.Help, strings.Join(f.Nodes, "\n  "))
	}
}

// serveForBrowser is serve for a test of the long run that needs a browser.
func serveForBrowser(t *testing.T, shape, settings string) *pool {
	t.Helper()
	hosttest.Long(t)
	chromium(t)
	return serve(t, shape, settings)
}

// lacks waits until the page no longer shows a text.
func (b *tab) lacks(text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("!document.body.innerText.includes(%q)", text))
}

// set enters a value as a user does, once its control exists.
func (b *tab) set(selector, value string) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.querySelector(%q)", selector))
	b.exec(fmt.Sprintf(`const control = document.querySelector(%q); control.value = %q
		for (const name of ['input', 'change']) control.dispatchEvent(new Event(name, {bubbles: true}))`, selector, value))
}

// doubleClick clicks twice with the mouse on the place where an element is at first.
func (b *tab) doubleClick(selector string) {
	b.t.Helper()
	at := js[[]float64](b, fmt.Sprintf("(r => [r.x + r.width / 2, r.y + r.height / 2])(document.querySelector(%q).getBoundingClientRect())", selector))
	for count := 1; count <= 2; count++ {
		b.do(chromedp.MouseClickXY(at[0], at[1], chromedp.ClickCount(count)))
		b.exec("await new Promise(requestAnimationFrame)")
	}
}

// recordWrites keeps the page's requests other than GET in window.writes, as {path, body}.
func (b *tab) recordWrites() {
	b.t.Helper()
	b.exec(`const real = fetch; window.writes = []; window.fetch = (path, how) => {
		if (how.method !== 'GET') writes.push({path, body: how.body && JSON.parse(how.body)})
		return real(path, how)
	}`)
}

// download clicks a button that saves a file, and returns the file's text.
func (b *tab) download(selector string) string {
	b.t.Helper()
	b.exec("window.saved = null; window.makeURL ??= URL.createObjectURL; URL.createObjectURL = (blob) => makeURL(window.saved = blob)")
	b.click(selector)
	b.until("window.saved")
	return js[string](b, "saved.text()")
}

// checkScreens is a quicker checkLooks: in one theme, and with axe only on the desktop, where it ends.
func (b *tab) checkScreens(name string) {
	b.t.Helper()
	for _, s := range []screen{phone, desktop} {
		b.do(chromedp.EmulateViewport(int64(s.width), int64(s.height)))
		where := fmt.Sprintf("%s-%d", name, s.width)
		b.screenshot(where)
		b.fits(where)
	}
	b.accessible(name)
}

// front shows the tab, which is not rendered while another is in front.
func (b *tab) front() {
	b.t.Helper()
	send(b, page.BringToFront, cdp.Empty{})
}

// step is a subtest that shares its server and its tab with others, which is much cheaper than starting its own.
type step struct {
	name  string
	check func(*tab, *pool)
}

func (b *tab) steps(p *pool, steps ...step) {
	t := b.t.(*testing.T)
	for _, s := range steps {
		t.Run(s.name, func(t *testing.T) {
			b.t, p.t = t, t
			b.front()
			b.exec("document.querySelector('dialog')?.close()")
			s.check(b, p)
		})
	}
	b.t, p.t = t, t
}
