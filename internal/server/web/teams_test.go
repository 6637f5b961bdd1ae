package web_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

func (p *pool) joinTeam(team, tenant string) {
	p.t.Helper()
	_, err := p.admin.PutTenant(p.t.Context(), "team/"+team, apitype.TenantSpec{})
	ok(p.t, err)
	_, err = p.admin.PutTenant(p.t.Context(), tenant, apitype.TenantSpec{Team: &team, Fields: "team"})
	ok(p.t, err)
}

func TestTeamsAndAllowances(t *testing.T) {
	p := serveForBrowser(t, "1x8xH100-80GB", "tenants: [{name: filed, limit_gpus: 1}]\n")
	b := open(t, p, desktop, p.token, "/teams")
	b.steps(p, step{"a team", checkTeam}, step{"a tenant of the file", checkTemporaryQuota}, step{"an allowance", checkAllowance})
	b.ignoreErrors("409")
	b.checkConsole()
}

func inDays(n int) string { return time.Now().AddDate(0, 0, n).Format("2006-01-02T15:04") }

func checkTeam(b *tab, p *pool) {
	const longName = "computational-linguistics-group"
	ann := p.tenant("ann", apitype.TenantSpec{LimitGPUs: 2})
	p.tenant(longName, apitype.TenantSpec{})
	b.visit("/teams")
	b.sees("No teams yet")
	b.click("[data-key=newteam]")
	b.accepts("name", "vision", "limit_gpus", "4", "guarantee_gpus", "2")
	for i, member := range []string{"ann", longName} {
		b.click("[data-key=join-vision]")
		b.accepts("team", member)
		b.sees(fmt.Sprint(i+1, " member"))
	}
	if got := p.quota("ann"); got.Team != "vision" || got.LimitGPUs != 2 {
		b.t.Errorf("the new member is %+v", got)
	}

	b.click("[data-key='quota-team/vision']")
	b.set("dialog [name=limit_gpus]", "8")
	b.refusesBeside("until", inDays(-1), "expected an end in the future")
	b.accepts("until", inDays(2))
	b.sees("then quota limit 4")
	b.checkLooks("team")
	b.click("[data-key='quota-team/vision']")
	b.accepts("until", inDays(4))
	if got := p.quota("team/vision"); got.LimitGPUs != 8 || got.Then.LimitGPUs != 4 || time.Until(*got.Until) < 72*time.Hour {
		b.t.Errorf("after its end was moved, the team is %+v", got)
	}

	member := open(b.t, p, desktop, ann, "/teams")
	member.sees("you see only yourself")
	member.lacks(longName)
	member.until("!document.querySelector('main .view button, [data-key=newteam]')")
	member.checkConsole()

	b.front()
	b.click("[data-key=leave-ann]")
	b.accepts()
	b.sees("1 member")
	b.click("[data-key=remove-vision]")
	b.accepts()
	b.sees("No teams yet")
}

func checkTemporaryQuota(b *tab, p *pool) {
	b.visit("/tenants")
	b.click("[data-key=quota-filed]")
	b.accepts("limit_gpus", "3", "until", inDays(1))
	b.sees("then quota limit 1")
	b.checkLooks("temporary")
	if lines := js[int](b, "Math.max(...[...document.querySelectorAll('.list th a')].map(a => a.getClientRects().length))"); lines > 3 {
		b.t.Errorf("a tenant's name takes %d lines", lines)
	}
	b.click("[data-key=end-filed]")
	b.accepts()
	b.lacks("then quota limit 1")
	if got := p.quota("filed"); got.LimitGPUs != 1 || got.Until != nil {
		b.t.Errorf("after its end, the quota is %+v", got)
	}
}

func checkAllowance(b *tab, p *pool) {
	m := p.addCanned("chat")
	b.visit("/keys")
	b.set("[name=name]", "wiki")
	b.set("[name=tokens_per_day]", "2,000")
	b.click("[data-key=createkey]")
	b.sees("0 of 2,000 today")
	key := js[string](b, "document.querySelector('.secret code').textContent")
	id := js[string](b, "document.querySelector('[data-key^=revoke-]').dataset.key.slice(7)")
	ok(b.t, m.ask(key))
	b.visit("/keys")
	b.sees("85 of 2,000 today")

	b.click("[data-key^=allowance-]")
	_, err := p.admin.UpdateToken(b.t.Context(), id, apitype.TokenUpdate{TokensPerDay: new(int64(80))})
	ok(b.t, err)
	b.refusesBeside("tokens_per_month", "1.5", "expected a number")
	b.accepts("tokens_per_month", "50000")
	b.sees("85 of 80 today spent")
	b.sees("85 of 50,000 this month")
	b.checkLooks("allowance")
	b.click("[data-key^=revoke-]")
	b.sees(fmt.Sprintf("Revoke wiki (%s) of tenant default?", id))
}
