package web_test

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

// A form loses nobody's change, and a repeated submission creates nothing twice.

func (p *pool) quota(name string) apitype.Tenant {
	p.t.Helper()
	tenant, err := p.admin.Tenant(p.t.Context(), name)
	ok(p.t, err)
	return tenant
}

// loseNextAnswer lets the page's next write reach the server, and then fails it as a broken connection would.
func (b *tab) loseNextAnswer() {
	b.t.Helper()
	b.exec(`const real = fetch; window.fetch = async (path, how) => {
		const answer = await real(path, how)
		if (how.method === 'GET') return answer
		window.fetch = real
		throw new TypeError('the connection broke')
	}`)
}

func TestFormsLoseNoChange(t *testing.T) {
	p := serveForBrowser(t, "1x8xH100-80GB", "")
	p.tenant("ann", apitype.TenantSpec{LimitGPUs: 3})
	b := open(t, p, desktop, p.token, "/tenants")
	b.steps(p,
		step{"two browsers edit one quota", checkTwoEditOneQuota},
		step{"the defaults", checkDefaultQuota},
		step{"a lost answer", checkLostAnswers},
		step{"a time limit", checkStaleTimeLimit})
	b.ignoreErrors("409")
	b.checkConsole()
}

func checkTwoEditOneQuota(b *tab, p *pool) {
	b.click("[data-key=quota-ann]")
	colleague := open(b.t, p, desktop, p.token, "/tenants")
	setLimit := func(limit string) {
		colleague.front()
		colleague.click("[data-key=quota-ann]")
		colleague.accepts("limit_gpus", limit)
		colleague.until(fmt.Sprintf("document.querySelector('[data-label=\"Quota limit\"]').innerText === %q", limit))
		b.front()
	}
	setLimit("1")
	b.accepts("weight", "2")
	if got := p.quota("ann"); got.LimitGPUs != 1 || got.Weight != 2 {
		b.t.Fatalf("after one admin set the limit to 1 and another the weight to 2, they are %g and %g", got.LimitGPUs, got.Weight)
	}

	b.until("document.querySelector('[data-label=Weight]').innerText === '2'")
	b.click("[data-key=quota-ann]")
	setLimit("5")
	b.set("dialog [name=max_running]", "7")
	b.refusesBeside("limit_gpus", "4", "Quota limit is now 5")
	b.checkScreens("conflict")
	if got := p.quota("ann"); got.LimitGPUs != 5 || got.MaxRunning != 0 {
		b.t.Errorf("a refused save left %+v", got)
	}
	b.accepts() // Now the user knows what it replaces.
	if got := p.quota("ann"); got.LimitGPUs != 4 || got.MaxRunning != 7 || got.Weight != 2 {
		b.t.Errorf("the second save left %+v", got)
	}
}

func checkDefaultQuota(b *tab, p *pool) {
	_, err := p.admin.PutTenant(b.t.Context(), "*", apitype.TenantSpec{LimitGPUs: 2, MaxWaiting: 9})
	ok(b.t, err)
	b.visit("/tenants")
	b.click("[data-key=newtenant]")
	b.set("dialog [name=weight]", "3")
	b.refusesBeside("name", "*", "stands for the defaults")
	b.refusesBeside("name", "ann", "exists")
	b.until("document.querySelector('dialog [name=limit_gpus]').placeholder === 'the default: 2'")
	b.accepts("name", "follows")
	b.click("[data-key=newtenant]")
	b.accepts("name", "free", "limit_gpus", "none")
	b.click("[data-key=defaultquota]")
	b.accepts("weight", "2")
	for name, want := range map[string]float64{"*": 2, "follows": 2, "free": 0} { // map order is irrelevant
		if got := p.quota(name); got.LimitGPUs != want || got.MaxWaiting != 9 {
			b.t.Errorf("%s has the limits %g and %d, want %g and 9", name, got.LimitGPUs, got.MaxWaiting, want)
		}
	}
}

func checkLostAnswers(b *tab, p *pool) {
	twice := func(button string) {
		b.loseNextAnswer()
		b.click(button)
		b.sees("cannot be reached")
		b.click(button)
	}
	b.visit("/bookings")
	b.set("[name=tenant]", "ann")
	twice("form .main")
	b.sees("Booked 1 GPU for ann")
	if all, err := p.admin.Bookings(b.t.Context()); err != nil || len(all) != 1 {
		b.t.Fatalf("the bookings are %+v, %v", all, err)
	}
	b.click("[data-key^=unbook]")
	b.sees("The booking of ann from")
	b.accepts()

	b.visit("/keys")
	b.set("[name=name]", "wiki")
	twice("[data-key=createkey]")
	b.sees("Copy the key now")
	b.until("document.querySelectorAll('[data-key^=revoke]').length === 1")

	job := p.submit(apitype.TaskSpec{Tenant: "ann", Hold: true, MaxRuntime: "1h"}).ID
	b.visit(taskPath(job))
	b.click("[data-do=limit]")
	b.set("dialog [name=max_runtime]", "+2h")
	twice("dialog button[value=yes]")
	b.until("!document.querySelector('dialog')")
	if got := p.task(job).MaxRuntime; got != "3h" {
		b.t.Errorf("1h and 2h more are %s", got)
	}
}

func checkStaleTimeLimit(b *tab, p *pool) {
	job := p.submit(apitype.TaskSpec{Tenant: "ann", Hold: true, MaxRuntime: "1h"}).ID
	b.visit(taskPath(job))
	b.click("[data-do=limit]")
	_, err := p.admin.Change(b.t.Context(), job, apitype.TaskChange{MaxRuntime: "9h"})
	ok(b.t, err)
	b.refusesBeside("max_runtime", "2h", "Time limit is now 9h")
	b.accepts()
	if got := p.task(job).MaxRuntime; got != "2h" {
		b.t.Errorf("the second save left a limit of %s", got)
	}
}
