package web_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestViews checks every view on a desktop and on a phone, in both themes.
func TestViews(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "2x8xH100-80GB,1x4xH100-80GB", settings)
	running, waiting, failed := p.populate()
	views := []struct{ name, path, sees string }{
		{"gpus", "/", "20 GPUs on 3 hosts"},
		{"gpus-table", "/?as=table", "vision"},
		{"queue", "/queue", "pretrain"},
		{"tasks", "/tasks", "crash"},
		{"task-running", fmt.Sprintf("/tasks/%d", running), "loss 0.42"},
		{"task-waiting", fmt.Sprintf("/tasks/%d", waiting), "Why it is queued"},
		{"task-failed", fmt.Sprintf("/tasks/%d", failed), "out of luck"},
		{"models", "/models", "No models yet"},
		{"pools", "/pools", "serving"},
		{"tenants", "/tenants", "of its limit"},
		{"savings", "/savings", "static: GPU hours allocated"},
		{"events", "/events", "since this page was opened"},
		{"submit", "/submit", "Command"},
	}
	for _, s := range []screen{desktop, phone} {
		b := open(t, p, s, p.token, "/")
		b.sees("20 GPUs on 3 hosts")
		for _, v := range views {
			b.visit(v.path)
			b.sees(v.sees)
			if v.name == "events" {
				_, err := p.admin.Act(t.Context(), held(t, p), "release")
				ok(t, err)
				b.sees("released by an admin")
				_, err = p.admin.Act(t.Context(), held(t, p), "hold")
				ok(t, err)
			}
			for _, theme := range []string{"light", "dark"} {
				b.theme(theme)
				where := fmt.Sprintf("%s-%d-%s", v.name, s.width, theme)
				b.exec("await new Promise(r => setTimeout(r, 150))") // Let deferred drawing finish.
				b.screenshot(where)
				b.fits(where)
				b.accessible(where)
			}
			b.theme("light")
		}
		b.checkConsole()
	}
}

// held returns the task that is on hold.
func held(t *testing.T, p *pool) uint64 {
	for x, err := range p.admin.Tasks(t.Context(), taskQuery("speech")) {
		ok(t, err)
		if x.Name == "held-back" {
			return x.ID
		}
	}
	t.Fatal("there is no task that is held")
	return 0
}

// TestSignIn signs in with a bad token, with a good one, and out.
func TestSignIn(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "")
	b := open(t, p, phone, "", "/queue")
	b.sees("Token")
	b.accessible("the sign-in form")
	b.screenshot("door-390-light")
	b.do(chromedp.SendKeys(chromedp.CSS("#token"), "gpa_"+strings.Repeat("0", 64)+"\r"))
	b.sees("the token is not known")
	b.ignoreErrors("401")
	b.exec("document.querySelector('#token').value = ''")
	b.do(chromedp.SendKeys(chromedp.CSS("#token"), p.token+"\r"))
	b.sees("The queue is empty")
	b.at("/queue")
	b.do(chromedp.Reload())
	b.sees("The queue is empty")
	kept := js[string](b, "JSON.stringify(localStorage) + document.cookie")
	if strings.Contains(kept, "gpa_") {
		t.Errorf("the token is persisted in localStorage or a cookie: %s", kept)
	}
	b.do(chromedp.Click(chromedp.Search(`//button[text()="Sign out"]`)))
	b.sees("Token")
	kept = js[string](b, "sessionStorage.getItem('gpupool.token') || ''")
	if kept != "" {
		t.Error("the token is still there after signing out")
	}
	b.checkConsole()
}

// A sign-in link works once, and is removed from the address bar.
func TestLink(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x2xH100-80GB", "")
	c, err := client.New(p.url, p.token)
	ok(t, err)
	link, err := c.OpenSession(t.Context())
	ok(t, err)
	b := open(t, p, phone, "", "/queue#in="+link.Token)
	b.sees("The queue is empty")
	if at := js[string](b, "location.href"); strings.Contains(at, "gps_") {
		t.Errorf("the link stays in the address: %s", at)
	}
	second := open(t, p, phone, "", "/queue#in="+link.Token)
	second.sees("run gpupool open for a new one")
	second.ignoreErrors("401")
	link, err = c.OpenSession(t.Context())
	ok(t, err)
	second.exec("location.hash = 'in=" + link.Token + "'") // as if pasted into the open tab
	second.sees("The queue is empty")
	b.checkConsole()
}
