package web_test

import (
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestCards checks the overview of a server with eight GPUs, and runs a command from it.
func TestCards(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	p := serve(t, "1x8xH100-80GB", "elastic:\n  scan_every: 1s\n")
	ann := p.tenant("ann", apitype.TenantSpec{})
	p.tenant("bob", apitype.TenantSpec{})
	run := func(s apitype.TaskSpec) uint64 { return p.submit(s).ID }
	train := run(apitype.TaskSpec{Name: "finetune", Tenant: "bob", GPUs: "4", Estimate: "2h"})
	idle := run(apitype.TaskSpec{Name: "notebook", Tenant: "ann", GPUs: "1", Class: "interactive", OnIdle: "keep"})
	run(apitype.TaskSpec{Name: "eval", Tenant: "ann", GPUs: "1/7"})
	run(apitype.TaskSpec{Name: "serve", Tenant: "bob", GPUs: "3g.40gb"})
	p.reach(train, "running")
	p.reach(idle, "running")
	p.load("* 0.83 0.5\n2 0 0.3\n3 0.35 0.1\n")
	run(apitype.TaskSpec{Name: "pretrain", Tenant: "bob", GPUs: "8", Estimate: "6h"})
	_, err := p.admin.JudgeGPU(t.Context(), "7", "cordon", "new cable")
	ok(t, err)
	for _, s := range []screen{desktop, phone} {
		b := open(t, p, s, p.token, "/")
		b.sees("% busy")
		b.sees("idle")
		b.sees("pretrain")
		b.sees("cordoned")
		for _, theme := range []string{"light", "dark"} {
			b.theme(theme)
			where := "cards-" + theme + "-" + map[int]string{desktop.width: "desk", phone.width: "phone"}[s.width]
			b.screenshot(where)
			b.fits(where)
			b.accessible(where)
		}
		b.checkConsole()
	}

	_, err = p.admin.Book(t.Context(), apitype.BookingSpec{Tenant: "bob", GPUs: 4, From: time.Now().Add(20 * time.Hour).Format(time.RFC3339), For: "8h"})
	ok(t, err)
	b := open(t, p, desktop, ann, "/calendar")
	b.sees("bob")
	b.click(".runbox .main")
	b.sees("Release")
	b.screenshot("calendar-light-desk")
	b.fits("calendar")
	b.accessible("calendar")
	b.visit("/")
	b.sees("My tasks")
	b.sees("another tenant")
	b.do(chromedp.SendKeys(chromedp.CSS("[name=command]"), "echo from the page\r"))
	b.sees("from the page")
	b.visit("/")
	b.click("[data-key=asmap]")
	b.sees("8 GPUs on 1 host")
	b.checkConsole()
}
