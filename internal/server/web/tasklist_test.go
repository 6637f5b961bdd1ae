package web_test

import (
	"fmt"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

// TestTasksAreShownAsTheyAre checks that a page finds what there is, shows each state rightly, and says what an action did.
func TestTasksAreShownAsTheyAre(t *testing.T) {
	p := serveForBrowser(t, "1x8xH100-80GB", "")
	p.tenant("ann", apitype.TenantSpec{LimitGPUs: 1})
	b := open(t, p, desktop, p.token, "/tasks")
	b.steps(p,
		step{"the whole log is searched", checkLogSearch},
		step{"a parked task", checkParkedInSweep},
		step{"a ticked sweep does not grow", checkTickedSweep},
		step{"a partial refusal", checkPartialRefusal},
		step{"tasks that end meanwhile", checkStopOfEndedTasks},
		step{"a rerun is spared", checkStopSparesRerun},
		step{"a wait for the quota", checkWaitForQuota})
	b.ignoreErrors("409")
	b.checkConsole()
}

func (p *pool) act(id uint64, action string) {
	p.t.Helper()
	_, err := p.admin.Act(p.t.Context(), id, action)
	ok(p.t, err)
}

func (p *pool) cancel(id uint64) {
	p.t.Helper()
	_, err := p.admin.Cancel(p.t.Context(), id)
	ok(p.t, err)
	p.reach(id, "cancelled")
}

func (p *pool) heldSweep(name, indices string) uint64 {
	return p.submit(apitype.TaskSpec{Name: name, Tenant: "default", Array: indices, Hold: true, MaxRuntime: "1h"}).ID
}

func checkLogSearch(b *tab, p *pool) {
	const script = `printf '\033[31mCUDA\033[0m warning <b>early</b>\n'; seq 3000`
	job := p.submit(apitype.TaskSpec{Tenant: "default", Members: 2, Command: []string{"sh", "-c", script}}).ID
	p.reach(job, "succeeded")
	b.visit(taskPath(job))
	b.sees("last 1,000 lines")
	b.set(".log input", "cuda WARNING")
	b.until("document.querySelector('.terminal').innerText === 'CUDA warning <b>early</b>'")
	b.sees("1 matching line of all that is retained")
	b.set(".log input", "nowhere")
	b.sees("No line matches")

	b.set("[aria-label=Member]", "1")
	b.exec("HTMLAnchorElement.prototype.click = function () { window.savedAs = this.download; delete HTMLAnchorElement.prototype.click }")
	b.click(".log .cardhead button")
	b.until(fmt.Sprintf("window.savedAs === 'task-%d-member-1.log'", job))
}

func checkParkedInSweep(b *tab, p *pool) {
	sweep := p.submit(apitype.TaskSpec{Name: "parking", Tenant: "default", Array: "0-2", OnIdle: "park"}).ID
	for id := sweep; id < sweep+3; id++ {
		p.reach(id, "running")
	}
	p.act(sweep+2, "park")
	p.reach(sweep+2, "parked")
	for _, path := range []string{"/tasks", fmt.Sprint("/tasks?array=", sweep), taskPath(sweep)} {
		b.visit(path)
		b.sees("2 running, 1 parked")
	}
}

func checkTickedSweep(b *tab, p *pool) {
	sweep := p.heldSweep("ticked", "0-29")
	b.visit("/tasks?q=ticked+%232")
	b.click(fmt.Sprintf("[data-key=select-sweep%dqueued]", sweep))
	b.sees("tasks selected")
	b.click(".clear")
	b.sees("× 30")
	b.until("!document.querySelector('.selected, .tasklists :checked')")
}

// checkPartialRefusal also has a folded row whose first task is not held.
func checkPartialRefusal(b *tab, p *pool) {
	sweep := p.submit(apitype.TaskSpec{Name: "partly", Tenant: "default", Array: "0-3", GPUs: "8", MaxRuntime: "1h"}).ID
	p.act(sweep+2, "hold")
	_, err := p.admin.Change(b.t.Context(), sweep+3, apitype.TaskChange{MaxRuntime: "none"})
	ok(b.t, err)
	b.visit("/tasks?q=partly")
	b.click(fmt.Sprintf("[data-key=select-sweep%dqueued]", sweep))
	b.until("document.querySelector('[data-key=all-release]')")
	b.click("[data-key=all-limit]")
	b.refuses("max_runtime", "+2h", fmt.Sprintf("Changed 3 tasks: #%d–%d. 1 task refused: #%d.", sweep, sweep+2, sweep+3))
	for id := sweep; id < sweep+4; id++ {
		p.cancel(id)
	}
}

func checkStopOfEndedTasks(b *tab, p *pool) {
	sweep := p.submit(apitype.TaskSpec{Name: "ending", Tenant: "default", Array: "0-2", Hold: true, Command: []string{"true"}}).ID
	b.visit("/tasks?q=ending")
	b.click(fmt.Sprintf("[data-key=select-sweep%dqueued]", sweep))
	b.click("[data-key=all-cancel]")
	b.sees("Stop 3 tasks?")
	p.act(sweep, "release")
	p.reach(sweep, "succeeded")
	b.accepts()
	b.sees(fmt.Sprintf("Stopped 2 tasks: #%d–%d. 1 task had ended meanwhile: #%d.", sweep+1, sweep+2, sweep))
	b.lacks("refused")
}

func checkStopSparesRerun(b *tab, p *pool) {
	script := fmt.Sprintf("mkdir '%s/failed-once' && exit 1; exec sleep 3600", p.data)
	sweep := p.submit(apitype.TaskSpec{Tenant: "default", Array: "0-1", Hold: true, Command: []string{"sh", "-c", script}}).ID
	p.act(sweep, "release")
	p.reach(sweep, "failed")
	page := fmt.Sprint("/tasks?array=", sweep)
	b.visit(page)
	b.click("[data-do=rerun]")
	b.at(fmt.Sprint("/tasks?array=", sweep+2))
	b.visit(page)
	b.sees("1 being rerun")
	b.click("[data-do=cancel]")
	b.sees(fmt.Sprintf("It does not stop the rerun of 1 task, which is sweep %d.", sweep+2))
}

func checkWaitForQuota(b *tab, p *pool) {
	p.reach(p.submit(apitype.TaskSpec{Tenant: "ann", MaxRuntime: "2h"}).ID, "running")
	waits := p.submit(apitype.TaskSpec{Tenant: "ann", MaxRuntime: "1h"}).ID
	for _, path := range []string{"/tasks?tenant=ann", taskPath(waits)} {
		b.visit(path)
		b.sees("once its quota has room, about")
	}
}
