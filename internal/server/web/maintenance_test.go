package web_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestMaintenanceIsAnnounced(t *testing.T) {
	p := serveForBrowser(t, "1x2xH100-80GB,1x2xT4", "pools: [{name: default, default_kind: T4}]\n")
	ann := p.tenant("ann", apitype.TenantSpec{})
	p.tenant("ops", apitype.TenantSpec{})
	long := p.submit(apitype.TaskSpec{Name: "long", Tenant: "ann", MaxRuntime: "8h"}).ID
	p.reach(long, "running")
	from := time.Now().Add(3 * time.Hour).Format(time.RFC3339)
	_, err := p.admin.Book(t.Context(), apitype.BookingSpec{Tenant: "ops", All: true, From: from, For: "4h"})
	ok(t, err)
	b := open(t, p, laptop, ann, "/")
	b.steps(p,
		step{"to those whom it interrupts", func(b *tab, _ *pool) {
			for _, path := range []string{"/", "/tasks", taskPath(long)} {
				b.visit(path)
				b.sees("Maintenance in 2 h")
				b.until("document.querySelector('main .interruption')?.innerText.startsWith('maintenance in 2 h')")
				b.lacks("7 h 5")
			}
			b.until(`/booked for maintenance until [^Z]*: it is preempted if it still runs at [^Z]*$/.test(document.querySelector('.borrowed').innerText)`)
			b.checkScreens("maintenance-task")
		}},
		step{"with what can still start", func(b *tab, p *pool) {
			b.visit("/")
			b.sees("Now, if it ends by")
			b.sees("This counts only T4")
			b.sees("Free\n3\n3 only until")
			b.checkLooks("maintenance")
			short := p.submit(apitype.TaskSpec{Name: "short", Tenant: "ann", MaxRuntime: "1h"}).ID
			p.reach(short, "running")
			b.visit(taskPath(short))
			b.sees("min left")
			b.until("!document.querySelector('.interruption, .borrowed')")
		}},
		step{"at submission", checkSubmissionWarns},
		step{"a booking names its kind", func(b *tab, _ *pool) {
			b.visit("/bookings")
			b.set("[name=kind]", "H100-80GB")
			b.set("[name=from]", time.Now().Add(30*time.Hour).Format("2006-01-02T15:04"))
			b.click("form .main")
			b.sees("Booked 1 H100-80GB GPU for ann")
		}})
	b.checkConsole()
}

// checkSubmissionWarns follows the advice to allow requeueing, with a task and with a sweep.
func checkSubmissionWarns(b *tab, _ *pool) {
	for i, array := range []string{"", "0-1"} {
		b.visit("/submit")
		b.set("textarea", "exec sleep 3600")
		b.set("[name=gpus]", "1:H100-80GB")
		b.set("[name=preemption]", "requeue")
		b.set("[name=array]", array)
		b.click(".submit .main")
		b.until(fmt.Sprintf("location.href.includes(%q)", []string{"/tasks/", "array="}[i]))
		b.sees("booked for maintenance until")
	}
}
