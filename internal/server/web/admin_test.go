package web_test

import (
	"fmt"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/models/hub/hubtest"
	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// answer fills in the open dialog, by the names of its fields, and submits it.
func (b *tab) answer(namesAndValues ...string) {
	b.t.Helper()
	b.until("document.querySelector('dialog')")
	for i := 0; i < len(namesAndValues); i += 2 {
		b.exec(fmt.Sprintf("document.querySelector('dialog [name=%s]').value = %q", namesAndValues[i], namesAndValues[i+1]))
	}
	b.click("dialog button[value=yes]")
}

// accepts is like answer, and waits for the dialog to close.
func (b *tab) accepts(namesAndValues ...string) {
	b.t.Helper()
	b.answer(namesAndValues...)
	b.until("!document.querySelector('dialog')")
}

// refuses submits one entry, and checks that the dialog keeps it and says why.
func (b *tab) refuses(name, value, why string) {
	b.t.Helper()
	b.answer(name, value)
	b.until(fmt.Sprintf("document.querySelector('dialog .fault').innerText.includes(%q)", why))
	b.until(fmt.Sprintf("document.querySelector('dialog [name=%s]').value === %q", name, value))
	b.ignoreErrors("Failed to load resource")
}

func (p *pool) task(id uint64) apitype.Task {
	p.t.Helper()
	task, err := p.admin.Task(p.t.Context(), id)
	ok(p.t, err)
	return task
}

// stallingHub serves a tiny model whose weights never finish arriving.
func stallingHub(t *testing.T) {
	repo := hubtest.Directory(t, modelfiletest.Write(t, t.TempDir(), modelfiletest.Tiny()))
	for _, entry := range hubtest.Serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, ".safetensors") {
			weights := repo[path.Base(r.URL.Path)]
			fmt.Fprint(w, weights[:len(weights)/2])
			_ = http.NewResponseController(w).Flush() // The client may have left.
			<-r.Context().Done()
			return
		}
		repo.ServeHTTP(w, r)
	})) {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
	t.Setenv("HF_HUB_OFFLINE", "")
	bin := t.TempDir()
	ok(t, os.WriteFile(filepath.Join(bin, "vllm"), []byte("#!/bin/sh\n"), 0o755))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
}

// TestAdminActs does each of an admin's actions. A member is offered none of them, and the server refuses them too.
func TestAdminActs(t *testing.T) {
	hosttest.Long(t)
	chromium(t)
	stallingHub(t)
	p := serve(t, "1x2xH100-80GB", "")
	ann := p.tenant("ann", apitype.TenantSpec{})
	spec := apitype.TaskSpec{Name: "train", Tenant: "ann", MaxRuntime: "8h", Command: []string{"sleep", "3600"}}
	running := p.submit(spec).ID
	p.reach(running, "running")
	spec.Name, spec.GPUs = "wide", "2"
	queued := p.submit(spec).ID
	spec.Name, spec.Array = "sweep", "0-2"
	sweep := p.submit(spec).ID

	b := open(t, p, laptop, p.token, "/tenants")
	b.click("[data-key=quota-ann]")
	b.refuses("limit_gpus", "many", "Quota limit: expected")
	b.checkLooks("quota")
	b.accepts("limit_gpus", "4", "guarantee_gpus", "1/2")
	b.sees("25 % of its limit")

	b.visit(taskPath(queued))
	b.sees("at the latest")
	b.click("[data-do=priority]")
	b.accepts("priority", "high")
	b.click("[data-do=limit]")
	b.refuses("max_runtime", "soon", "Time limit: expected")
	b.accepts("max_runtime", "1-00:00:00")
	if task := p.task(queued); task.Priority != "high" || task.MaxRuntime != "24h" {
		t.Errorf("the task has %s priority and a limit of %s", task.Priority, task.MaxRuntime)
	}

	b.visit("/")
	b.click("[data-key=cordon-0]")
	b.refuses("gpus", "5", "expected some of 0, 1")
	b.accepts("gpus", "1", "reason", "<b>fan</b>")
	b.sees("<b>fan</b>")
	b.checkLooks("cordoned")
	b.click("[data-key=uncordon-1]")
	b.accepts()
	checkPrecaution(b, p)

	b.visit("/models")
	b.click("[data-key=addmodel]")
	b.accepts("source", "org/m")
	b.sees("downloaded")
	b.checkLooks("download")
	b.click("[data-key=addmodel]")
	b.refuses("source", "org/m", "would be replaced")

	checkMember(open(t, p, laptop, ann, "/tasks"), p, running, queued, sweep)

	b = open(t, p, laptop, p.token, "/")
	b.click("[data-key=cordon-0]")
	b.accepts("gpus", "all", "action", "drain")
	p.reach(running, "queued")
	b.visit("/models")
	b.click("[data-key='model-org/m']")
	b.click("[data-key=removemodel]")
	b.accepts()
	b.sees("No models yet")
	b.sees("Choose Add a model above")
	b.checkLooks("models-empty")
	b.ignoreErrors("404") // The model's page may ask for it once more.
	b.checkConsole()
}

func checkMember(b *tab, p *pool, running, queued, sweep uint64) {
	b.click(fmt.Sprintf("[data-key=select-task%d]", queued))
	b.click(fmt.Sprintf("[data-key=select-sweep%dqueued]", sweep))
	b.sees("4 tasks selected")
	b.checkLooks("selected")
	b.until("!document.querySelector('[data-key=all-priority]')")
	b.click("[data-key=all-cancel]")
	b.accepts()
	for _, id := range []uint64{queued, sweep, sweep + 2} {
		p.reach(id, "cancelled")
	}
	b.visit(taskPath(running))
	b.click("[data-do=limit]")
	b.accepts("max_runtime", "+2h")
	if got := p.task(running).MaxRuntime; got != "10h" {
		b.t.Errorf("8h and 2h more are %s", got)
	}

	for view, shown := range map[string]string{"/tenants": "of its limit", "/": "GPU 1", "/models": "org/m"} { // map order is irrelevant
		b.visit(view)
		b.sees(shown)
		b.until("!document.querySelector('[data-key^=quota-], [data-key=newtenant], [data-key^=cordon-], [data-key=addmodel]')")
	}
	for _, request := range []string{"PUT /v1/tenants/ann", "POST /v1/gpus/0/cordon", "POST /v1/gpus/0/drain", "PUT /v1/models"} {
		method, route, _ := strings.Cut(request, " ")
		status := js[int](b, fmt.Sprintf("import('/page/net.js').then(net => net.call(%q, {method: %q, body: {}})).catch(e => e.status)", route, method))
		if status != http.StatusForbidden {
			b.t.Errorf("a member's %s got %d", request, status)
		}
	}
	b.ignoreErrors("403")
	checkUsageDownload(b)
	b.checkConsole()
}

func checkUsageDownload(b *tab) {
	b.visit("/usage")
	b.sees("GPU hours by day")
	b.checkLooks("trend")
	b.exec("const make = URL.createObjectURL; URL.createObjectURL = (blob) => make(window.saved = blob)")
	b.click("[data-key='csv usage by tenant']")
	if got := js[string](b, "saved.text()"); !strings.HasPrefix(got, "tenant,held_gpu_hours,") || !strings.Contains(got, "\n\"ann\",") {
		b.t.Errorf("the CSV is %q", got)
	}
	b.exec(`(await import('/page/download.js')).csvButton('x', ['name'], [{name: '=1+"1"'}]).props.onClick()`)
	if got := js[string](b, "saved.text()"); got != "name\r\n\"'=1+\"\"1\"\"\"\r\n" {
		b.t.Errorf("a formula is saved as %q", got)
	}
}

// checkPrecaution overrules a cordon that another GPU's fault caused.
func checkPrecaution(b *tab, p *pool) {
	g, err := p.client(p.token).GPU(b.t.Context(), "1")
	ok(b.t, err)
	p.gpus.SetVerdict(driver.Verdict{
		GPUID: g.ID, Action: gpu.VerdictCordon, Reason: "GPU 0: XID 79", Remedy: "reboot the machine", HostFaults: "a", Precaution: true,
	})
	b.sees("XID 79")
	b.click("[data-key=uncordon-1]")
	b.sees("This overrules a precaution")
	b.screenshot("precaution")
	b.accepts()
}
