package web_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// lab is a full server of eight GPUs, with a queue, a sweep, a notebook, a failure and a model.
type lab struct {
	*pool
	ann                                       string // an ordinary user's token
	training, notebook, failed, sweep, queued uint64 // her tasks
}

const trainingScript = `for e in 1 2 3 4 5 6 7 8 9; do
	printf 'Epoch %d:  50%%|██████████          |\r' $e
	printf 'Epoch %d: 100%%|████████████████████| 500/500 [04:10<00:00, 2.00it/s]\n' $e
	printf '\033[32mINFO\033[0m val_loss=\033[1m0.%d\033[0m, checkpoint saved\n' $((200 + 700 / e))
done
printf 'Epoch 10: 40%%|████████            | 200/500 [01:40<02:30, 2.00it/s]'
exec sleep 3600`

func newLab(t *testing.T) *lab {
	hosttest.Long(t)
	chromium(t)
	l := &lab{pool: serve(t, "1x8xH100-80GB", "elastic:\n  scan_every: 1s\n")}
	l.ann = l.tenant("ann", apitype.TenantSpec{LimitGPUs: 7})
	l.tenant("bob", apitype.TenantSpec{})
	l.tenant("vision", apitype.TenantSpec{})
	l.joinTeam("speech", "ann")
	l.load("* 0.72 0.4\n1 0.88 0.75\n2 0.15 0.3\n3 0.45 0.5\n4 0 0.2\n")
	run := func(state, script string, spec apitype.TaskSpec) uint64 {
		file := spec.Name + ".sh"
		ok(t, os.WriteFile(filepath.Join(l.data, file), []byte(script), 0o600))
		spec.Command, spec.Env, spec.OnIdle = []string{"sh", "-c", ". " + file}, []string{"PATH=" + l.data + ":" + os.Getenv("PATH")}, "keep"
		id := l.submit(spec).ID
		l.reach(id, state)
		return id
	}
	const wait = "exec sleep 3600"
	l.training = run("running", trainingScript, apitype.TaskSpec{Name: "finetune", Tenant: "ann", GPUs: "2", MaxRuntime: "12h"})
	const jupyter = "echo http://127.0.0.1:8888/lab?token=4f1c9a; yes '' | head -n 1001; " // The address leaves the log's tail.
	l.notebook = run("running", jupyter+wait, apitype.TaskSpec{Name: "notebook", Tenant: "ann", GPUs: "1/7", Class: "interactive"})
	run("running", wait, apitype.TaskSpec{Name: "eval", Tenant: "vision", GPUs: "3g.40gb", MaxRuntime: "2h"})
	run("running", wait, apitype.TaskSpec{Name: "debug", Tenant: "bob"})
	l.failed = run("failed", "echo CUDA out of memory >&2; exit 1", apitype.TaskSpec{Name: "big-batch", Tenant: "ann"})
	l.addModel()
	run("running", wait, apitype.TaskSpec{Name: "segmentation", Tenant: "vision", MaxRuntime: "6h"})
	l.sweep = run("succeeded", "[ $GPUPOOL_ARRAY_INDEX -lt 3 ] || "+wait, apitype.TaskSpec{Name: "lr-sweep", Tenant: "ann", Array: "0-19", MaxRuntime: "45m"})
	l.reach(l.sweep+3, "running")
	l.reach(l.sweep+4, "running")
	run("queued", wait, apitype.TaskSpec{Name: "pretrain", Tenant: "bob", GPUs: "2", MaxRuntime: "8h"})
	run("queued", wait, apitype.TaskSpec{Name: "detector", Tenant: "vision", MaxRuntime: "1h"})
	l.queued = run("queued", wait, apitype.TaskSpec{Name: "ablation", Tenant: "ann", GPUs: "2", MaxRuntime: "3h"})
	_, err := l.admin.Book(t.Context(), apitype.BookingSpec{Tenant: "bob", GPUs: 4, From: time.Now().Add(48 * time.Hour).Format(time.RFC3339), For: "8h"})
	ok(t, err)
	return l
}

// addModel serves a model that has two revisions.
func (l *lab) addModel() {
	for _, parallel := range []int{4, 8} {
		_, err := l.admin.PutModel(l.t.Context(), apitype.ModelSpec{Name: "lab/chat", GPUs: "1", Pinned: true, Parallel: parallel,
			Command: []string{os.Args[0], engineCommand, "$PORT"}})
		ok(l.t, err)
		poll(l.t, "the model is awake", func() bool {
			model, err := l.admin.Model(l.t.Context(), "lab/chat")
			return err == nil && model.State == "awake"
		})
	}
	l.t.Cleanup(func() { ok(l.t, l.admin.DeleteModel(context.Background(), "lab/chat")) })
}

func taskPath(id uint64) string { return fmt.Sprint("/tasks/", id) }

// TestViews checks every view of a busy pool, as a user and as an admin, on a laptop and a phone, in both themes.
func TestViews(t *testing.T) {
	l := newLab(t)
	for _, who := range []struct{ name, token string }{{"user", l.ann}, {"admin", l.token}} {
		b := open(t, l.pool, laptop, who.token, "/chat")
		b.sees("Ask lab/chat")
		b.keys("How do I checkpoint when I am preempted?")
		b.enter()
		colours := map[string]string{}
		for _, view := range []struct{ name, path, sees string }{
			{"chat", "/chat", "61 tokens"},
			{"gpus", "/", "GPU 7"},
			{"map", "/?as=map", "8 GPUs on 1 host"},
			{"table", "/?as=table", "page 1 of 1"},
			{"tasks", "/tasks", "big-batch"},
			{"sweep", fmt.Sprint("/tasks?array=", l.sweep), "lr-sweep[19]"},
			{"task", taskPath(l.training), "Epoch 10"},
			{"notebook", taskPath(l.notebook), "Open this notebook"},
			{"queued", taskPath(l.queued), "Why it is queued"},
			{"failed", taskPath(l.failed), "out of memory"},
			{"submit", "/submit", "Command"},
			{"models", "/models", "GPUs needed and held"},
			{"model", "/models?model=lab/chat", "awake on"},
			{"keys", "/keys", "OpenAI base URL"},
			{"usage", "/usage", "Tokens by key"},
			{"bookings", "/bookings", "In use now: 8 of 8 GPUs"},
			{"pools", "/pools", "1 pool"},
			{"tenants", "/tenants", "of its limit"},
			{"teams", "/teams", "The team"},
			{"events", "/events", "submitted as ablation"},
		} {
			b.visit(view.path)
			b.sees(view.sees)
			b.checkLooks(view.name + "-" + who.name)
			b.checkTabOrder(view.name)
			b.checkTenantColours(view.name, colours)
		}
		for _, path := range []string{"/tenants", "/usage"} { // A reload meets the tenants in another order.
			b.visit(path)
			b.do(chromedp.Reload())
			b.sees("ann")
			b.checkTenantColours("reloaded "+path, colours)
		}
		b.checkConsole()
	}
}

// checkTenantColours fails if two tenants have one colour, or if one has another than in seen, to which it adds.
func (b *tab) checkTenantColours(page string, seen map[string]string) {
	b.t.Helper()
	const shown = `Object.fromEntries([...document.querySelectorAll('.tenant[title]')].map(e => [e.title, e.className]))`
	for name, colour := range js[map[string]string](b, shown) {
		for other, earlier := range seen {
			if (other == name) != (earlier == colour) {
				b.t.Errorf("%s: %s is %q, and %s was %q", page, name, colour, other, earlier)
			}
		}
		seen[name] = colour
	}
}

// checkLooks checks the layout and runs axe on both screens and in both themes. It ends on the laptop.
func (b *tab) checkLooks(name string) {
	b.t.Helper()
	for _, s := range []screen{phone, laptop} {
		b.do(chromedp.EmulateViewport(int64(s.width), int64(s.height)))
		for _, theme := range []string{"dark", "light"} {
			b.theme(theme)
			b.exec("for (const _ of [1, 2]) await new Promise(requestAnimationFrame)") // The map is drawn in the next frame.
			where := fmt.Sprintf("%s-%d-%s", name, s.width, theme)
			b.screenshot(where)
			b.fits(where)
			b.accessible(where)
		}
	}
	b.checkLargeText(name)
}

// checkLargeText shows the page as a phone does with its text at 150 %, where it is laid out for fewer pixels.
func (b *tab) checkLargeText(name string) {
	b.t.Helper()
	b.do(chromedp.EmulateViewport(int64(phone.width)*2/3, int64(phone.height)*2/3, chromedp.EmulateScale(1.5)))
	b.screenshot(name + "-large")
	b.fits(name + "-large")
	const brokenHeading = `(h => !h.children.length && !/[ /]/.test(h.innerText) && h.clientHeight > 40)(document.querySelector('h1'))`
	if js[bool](b, brokenHeading) {
		b.t.Errorf("%s: the heading's word is broken", name)
	}
	b.do(chromedp.EmulateViewport(int64(laptop.width), int64(laptop.height)))
}

// checkTabOrder fails if something reacts to a click but cannot get the focus. The timeline's bars repeat links.
func (b *tab) checkTabOrder(name string) {
	b.t.Helper()
	const mouseOnly = `[...document.querySelectorAll('main :not(.swap)')].filter(e => (Object.values(e).some(listeners => listeners?.onClick) || e.href) && e.tabIndex < 0).map(e => e.outerHTML)`
	if found := js[[]string](b, mouseOnly); len(found) > 0 {
		b.t.Errorf("%s: the keyboard cannot reach %v", name, found)
	}
}

// follow presses Tab until a link with the text has the focus, and then Enter.
func (b *tab) follow(text string) {
	b.t.Helper()
	b.sees(text)
	poll(b.t, "Tab reaches "+text, func() bool {
		b.keys(kb.Tab)
		return js[bool](b, fmt.Sprintf("document.activeElement.matches('a') && document.activeElement.textContent === %q", text))
	})
	b.keys(kb.Enter)
}

// TestDailyQuestions answers the questions of docs/web-ui.md from the first page, by keyboard.
func TestDailyQuestions(t *testing.T) {
	l := newLab(t)
	for _, q := range []struct {
		question, token string
		links           [2]string
		answers         []string
	}{
		{"Who has which GPU, and how busy is it?", l.token, [2]string{}, []string{"vision", "segmentation", "60 / 80 GiB", "of what is allocated"}},
		{"When can I get a GPU?", l.ann, [2]string{}, []string{"A GPU for you\nBy ", "\nFrom time limits, as the queue stands now"}},
		{"Is anyone holding a GPU without using it?", l.token, [2]string{}, []string{"idle for"}},
		{"Where is my task in the queue, and why does it wait?", l.ann, [2]string{"ablation"}, []string{"Position", "needs 2 whole GPUs"}},
		{"What is my training printing, and does it use its GPUs?", l.ann, [2]string{"finetune"}, []string{"INFO val_loss=0.900", "% now"}},
		{"Why did my task fail?", l.ann, [2]string{"big-batch"}, []string{"exited with code 1", "CUDA out of memory"}},
		{"How far is my sweep?", l.ann, [2]string{"Tasks"}, []string{"3 succeeded, 2 running, 15 queued"}},
		{"How do I reach my notebook?", l.ann, [2]string{"notebook"}, []string{"gpupool forward 2 8888", "http://localhost:8888/lab?token=4f1c9a"}},
		{"How do I call a model from my code?", l.ann, [2]string{"Models", "API keys and URL"}, []string{l.url + "/v1/chat/completions"}},
		{"Who used the most GPU hours this week?", l.token, [2]string{"Usage"}, []string{"GPU hours by user", "ann"}},
	} {
		t.Run(q.question, func(t *testing.T) {
			b := open(t, l.pool, laptop, q.token, "/")
			b.sees("GPU 7")
			b.until("['.gpulist', '.queuehead'].every(s => document.querySelector(s).getBoundingClientRect().bottom <= innerHeight)")
			for _, link := range q.links {
				if link != "" {
					b.follow(link)
				}
			}
			for _, answer := range q.answers {
				b.sees(answer)
			}
			b.checkConsole()
		})
	}
}

func TestKeysUndoSweepsAndBookings(t *testing.T) {
	l := newLab(t)
	b := open(t, l.pool, laptop, l.token, "/keys")
	b.do(chromedp.SendKeys(chromedp.CSS("[name=name]"), "laptop\r"))
	b.sees("Copy the key now")
	withKey := l.client(js[string](b, "document.querySelector('.secret code').textContent"))
	_, err := withKey.Model(t.Context(), "lab/chat")
	ok(t, err)
	b.click("[data-key^=revoke]")
	b.click("dialog [value=yes]")
	b.sees("No keys yet")
	if _, err := withKey.Model(t.Context(), "lab/chat"); err == nil {
		t.Error("the revoked key still works")
	}

	b.visit("/models?model=lab/chat")
	b.sees("INFO the engine is ready")
	b.click("[data-key^=undo]")
	b.click("dialog [value=yes]")
	b.sees("parallel: 8 → 4")
	b.checkConsole()

	b = open(t, l.pool, phone, l.ann, fmt.Sprint("/tasks?array=", l.sweep))
	b.click("[data-do=cancel]")
	b.click("dialog [value=yes]")
	b.sees("3 succeeded, 17 cancelled")
	b.visit("/bookings")
	b.sees("Hours")
	b.exec("document.querySelector('[name=from]').stepUp(24 * 60)")
	b.click("form .main")
	b.click("[data-key^=unbook]")
	b.click("dialog [value=yes]")
	b.until("!document.querySelector('[data-key^=unbook]')")

	hostile := l.submit(apitype.TaskSpec{Name: markupName + strings.Repeat("W", 200), Tenant: "ann", GPUs: "0", Command: []string{"echo", markupName}})
	l.reach(hostile.ID, "succeeded")
	for _, path := range []string{"/", "/tasks", "/events", taskPath(hostile.ID)} {
		b.visit(path)
		b.sees(markupName)
		b.fits(path)
	}
	b.checkConsole()
}
