package notebooks

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// newJupyterLab is a lab of one GPU whose user has Jupyter, set up to contact nothing outside.
func newJupyterLab(t *testing.T, config string) *idleLab {
	t.Helper()
	hosttest.Long(t)
	bin := hosttest.Jupyter(t)
	t.Parallel()
	l := newIdleLab(t, "1xH100-80GB", config)
	l.path = bin + ":" + l.path
	l.write(".jupyter/jupyter_server_config.json", jupyterConfig)
	return l
}

const jupyterConfig = `{"ServerApp": {"allow_root": true, "ip": "127.0.0.1", "port": 0, "open_browser": false, "jpserver_extensions": {"jupyter_lsp": false}},
"LabApp": {"open_browser": false, "expose_app_in_browser": true, "news_url": null, "extension_manager": "readonly", "check_for_updates_class": "jupyterlab.NeverCheckForUpdate"}}`

// notebookTab is JupyterLab in Chromium.
type notebookTab struct {
	*idleLab
	tab context.Context
}

func (l *idleLab) browse(url string) notebookTab {
	l.T.Helper()
	path, err := exec.LookPath("chromium")
	if err != nil {
		hosttest.Skip(l.T, "chromium is not installed")
	}
	allocator, stop := chromedp.NewExecAllocator(l.ctx, append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.NoSandbox,
		chromedp.DisableGPU, chromedp.WSURLReadTimeout(3*time.Minute), chromedp.WindowSize(1280, 800), chromedp.Flag("disable-component-update", true))...)
	l.T.Cleanup(stop)
	tab, stop := chromedp.NewContext(allocator)
	l.T.Cleanup(stop)
	harness.Must(l.T, chromedp.Do(tab))
	_, err = chromedp.Call(tab, emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true})
	harness.Must(l.T, err) // JupyterLab's shortcuts work only in a tab that has the focus.
	harness.Must(l.T, chromedp.Do(tab, chromedp.Navigate(url)))
	return notebookTab{l, tab}
}

func (b notebookTab) number(expression string) int {
	b.T.Helper()
	n, err := chromedp.Run(b.tab, chromedp.Evaluate[int]("Number("+expression+")"))
	harness.Must(b.T, err)
	return n
}

// runCell selects a cell, presses Shift-Enter, and waits for a text. JupyterLab drops the key while it is still loading,
// so it is pressed again every few seconds.
func (b notebookTab) runCell(index int, want string) {
	b.T.Helper()
	selectCell := fmt.Sprintf(`(w => !!w?.sessionContext?.session?.kernel && w.content.widgets.length > 1 &&
		(w.content.activeCellIndex = %d, w.content.activate(), w.content.activeCell.node.focus(), true))(window.jupyterapp?.shell.currentWidget)`, index)
	var pressed time.Time
	var shown string
	harness.Until(b.ctx, b.T, "the page shows "+want, func() bool {
		if time.Since(pressed) > 10*time.Second && b.number(selectCell) == 1 {
			pressed = time.Now()
			_, err := chromedp.Call(b.tab, input.DispatchKeyEvent, input.DispatchKeyEventParams{
				Type: input.DispatchKeyEventTypeRawKeyDown, Key: "Enter", Code: "Enter", WindowsVirtualKeyCode: 13, Modifiers: 8})
			harness.Must(b.T, err)
		}
		now, err := chromedp.Run(b.tab, chromedp.Evaluate[string]("document.body?.innerText ?? ''"))
		if err != nil {
			b.T.Fatalf("%v, and the page does not show %q:\n%s", err, want, shown)
		}
		shown = now
		return strings.Contains(shown, want)
	})
}

// openNotebook starts the recipe on a busy GPU, and opens a notebook of two cells. It also returns the URL.
func (l *idleLab) openNotebook(first, second string) (notebookTab, string) {
	l.T.Helper()
	cell := `{"cell_type": "code", "id": %q, "source": %q, "metadata": {}, "outputs": [], "execution_count": null}`
	l.write("work.ipynb", `{"nbformat": 4, "nbformat_minor": 5, "metadata": {"kernelspec": {"name": "python3", "display_name": "Python"}}, "cells": [`+
		fmt.Sprintf(cell, "a", first)+","+fmt.Sprintf(cell, "b", second)+"]}")
	l.setLoad(0.9)
	url := l.startCommand(harness.Recipe(l.T, "JupyterLab")[0]).awaitOutput(`http://127.0.0.1:[1-9]\d*/lab\?token=[0-9a-f]{48}`)
	url = strings.Replace(url, "/lab?", "/lab/tree/work.ipynb?", 1)
	return l.browse(url), url
}

// TestRecipeJupyterLab: a notebook that is open in a browser lends its GPU, and a cell gets it back.
func TestRecipeJupyterLab(t *testing.T) {
	l := newJupyterLab(t, "")
	b, _ := l.openNotebook("x = 41; print('stored', x)", "print('answer', x + 1)")
	b.runCell(0, "stored 41")

	l.run("gpupool tenants create bob")
	l.setLoad(0)
	idle := time.Now()
	other, err := l.api.Submit(l.ctx, apitype.TaskSpec{Tenant: "bob", GPUs: "1", Requeue: new(true), Command: []string{"sleep", "1000"}}, "")
	harness.Must(l.T, err)
	l.await(other.ID, "running")
	t.Logf("the notebook is %s, and the GPU is used by task %d of %s, %.0f s after it became idle", l.task(1).State, other.ID, other.Tenant, time.Since(idle).Seconds())
	const answered = "performance.getEntriesByType('resource').filter(r => r.responseStatus == 200 && r.name.includes('/api/')).length"
	l.staysParked(1, 12, func() {
		time.Sleep(3 * time.Second) // at least, so that the streak includes a WebSocket ping, which comes every 30 s
		b.number("(performance.clearResourceTimings(), 0)")
		harness.Until(b.ctx, b.T, "a poll is answered", func() bool { return b.number(answered) > 0 })
	})
	l.await(other.ID, "running")
	wakes := l.wakes(1, "")
	t.Logf("12 polls of the tab were answered while it was parked; polls have woken it %d times\n%s", wakes, l.run("gpupool events | grep 'woken by' || true"))

	pressed := time.Now()
	b.runCell(1, "answer 42")
	t.Logf("the cell printed its result %.2f s after Shift-Enter", time.Since(pressed).Seconds())
	if l.wakes(1, "") == wakes {
		t.Error("the cell ran without waking the notebook")
	}
}

// TestRecipeKernel: heartbeats do not keep a kernel's GPU, a cell gets it back, and interrupts do not cancel it.
func TestRecipeKernel(t *testing.T) {
	l := newJupyterLab(t, "")
	l.write(".local/share/jupyter/kernels/gpu/kernel.json", harness.Recipe(t, "A Jupyter kernel")[0])
	script, err := filepath.Abs("testdata/notebook/kernel.py")
	harness.Must(l.T, err)
	console := l.startCommand("python3 " + strconv.Quote(script))
	console.send("import os, time; x = 41; print('task', os.environ['GPUPOOL_TASK'], 'has', os.environ['CUDA_VISIBLE_DEVICES'])")
	console.awaitOutput(`task 1 has \S+\n`)
	l.staysParked(1, 4, func() { time.Sleep(time.Second) }) // the period of the heartbeat
	for range 4 {
		// Just after SIGCONT, Linux may deliver a signal to any thread. Python then raises KeyboardInterrupt only when
		// its main thread returns from its system call, so the cell sleeps in short steps.
		console.send("!print('sleeping\\n', end='', flush=True); any(time.sleep(0.2) for _ in range(5000))")
		console.awaitOutput("KeyboardInterrupt")
		time.Sleep(2 * time.Second) // at least, so that they are not in quick succession
	}
	console.send("print('answer', x + 1)")
	console.awaitOutput("answer 42")
	harness.Must(l.T, console.in.Close())
	harness.Until(l.ctx, l.T, "the kernel has ended", func() bool { return l.task(1).Terminal() })
}

// hub calls JupyterHub as an admin, and returns the status and the body. The status is 0 if it does not listen.
func (l *idleLab) hub(method, url string) (int, []byte) {
	l.T.Helper()
	req, err := http.NewRequestWithContext(l.ctx, method, url, nil)
	harness.Must(l.T, err)
	req.Header.Set("Authorization", "token token-of-the-test")
	resp, err := newConnections().Do(req)
	if err != nil {
		return 0, nil
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	harness.Must(l.T, err)
	return resp.StatusCode, body
}

// hubDefaults shortens the hub's default of 30 s. Unless the recipe raises it, the hub gives up on a user who is queued.
const hubDefaults = "c.Spawner.http_timeout = 1\n"

// hubConfig lets the hub run without Unix accounts. Its spawner is the default one, except that it does not change user.
const hubConfig = `
import os
c.JupyterHub.spawner_class = "simple"
c.SimpleLocalProcessSpawner.home_dir_template = os.environ["HOME"] + "/{username}"
c.Spawner.environment = {"GPUPOOL_DATA": os.environ["GPUPOOL_DATA"], "JUPYTER_CONFIG_PATH": os.environ["HOME"] + "/.jupyter"}
c.JupyterHub.authenticator_class = "null"
c.Authenticator.allowed_users = {"alice", "bob"}
c.JupyterHub.tornado_settings = {"slow_spawn_timeout": 0}
c.JupyterHub.services = [{"name": "test", "api_token": "token-of-the-test"}]
c.JupyterHub.load_roles = [{"name": "test", "services": ["test"], "scopes": ["admin:users", "admin:servers", "access:servers"]}]
c.JupyterHub.bind_url, c.JupyterHub.hub_bind_url, c.ConfigurableHTTPProxy.api_url = "http://%s", "http://%s", "http://%s"
`

// TestRecipeJupyterHub: two users share one GPU. The second is queued until the first is idle.
func TestRecipeJupyterHub(t *testing.T) {
	l := newJupyterLab(t, "")
	hosttest.RequirePrograms(t, "node")
	l.write(".jupyter/jupyter_server_config.json", strings.Replace(jupyterConfig, `"port": 0, `, "", 1))
	l.setLoad(0.9)
	freeAddr := func() string { return hosttest.FreeAddress(t) }
	var url string
	for url == "" && l.ctx.Err() == nil { // The hub exits if another test has taken one of its ports meanwhile.
		addr := freeAddr()
		l.write("jupyterhub_config.py", hubDefaults+harness.Recipe(t, "JupyterHub")[0]+fmt.Sprintf(hubConfig, addr, freeAddr(), freeAddr()))
		if l.startCommand("jupyterhub").awaitOutput(`JupyterHub is now running|\[E .*`) == "JupyterHub is now running" {
			url = "http://" + addr
		}
	}
	server := func(user string) (ready bool, pending string) {
		var model struct {
			Servers map[string]struct {
				Ready   bool
				Pending string
			}
		}
		_, body := l.hub(http.MethodGet, url+"/hub/api/users/"+user)
		harness.Must(l.T, json.Unmarshal(body, &model))
		return model.Servers[""].Ready, model.Servers[""].Pending
	}
	isReady := func(user string) func() bool {
		return func() bool {
			ready, _ := server(user)
			return ready
		}
	}
	l.hub(http.MethodPost, url+"/hub/api/users/alice/server")
	harness.Until(l.ctx, l.T, "alice's server is ready", isReady("alice"))
	l.hub(http.MethodPost, url+"/hub/api/users/bob/server")
	l.await(2, "queued")
	if _, pending := server("bob"); pending != "spawn" {
		t.Fatalf("bob's server is pending %q while he is queued, want spawn", pending)
	}
	l.setLoad(0)
	harness.Until(l.ctx, l.T, "bob's server is ready", isReady("bob"))
	l.await(1, "parked")
	if status, body := l.hub(http.MethodGet, url+"/user/alice/api/status"); status != http.StatusOK || l.wakes(1, "a request") == 0 {
		t.Errorf("alice's parked server answered %d %s, and was woken %d times", status, body, l.wakes(1, ""))
	}
	for id, user := range []string{"alice", "bob"} {
		l.hub(http.MethodDelete, url+"/hub/api/users/"+user+"/server")
		harness.Until(l.ctx, l.T, user+"'s task has ended", func() bool { return l.task(uint64(id + 1)).Terminal() })
	}
}

// TestRecipeSSH: the GPU variables reach a shell over ssh, whose keepalives do not keep the GPU.
func TestRecipeSSH(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequirePrograms(t, "ssh", "ssh-keygen", "/usr/sbin/sshd")
	t.Parallel()
	l := newIdleLab(t, "1xH100-80GB", "")
	if os.Geteuid() == 0 {
		harness.Must(l.T, os.MkdirAll("/run/sshd", 0o755)) // root's sshd needs it, and its service would create it
	}
	steps := harness.Recipe(t, "VS Code over ssh")
	var port string
	var id uint64
	for listens := false; !listens; { // sshd exits if another test has taken the port meanwhile.
		port = fmt.Sprint(hosttest.FreePort(t))
		l.run("rm -rf .ssh; mkdir .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id\n" + strings.ReplaceAll(steps[0], "2222", port) +
			"\nprintf 'AuthorizedKeysFile %s\\nStrictModes no\\n' ~/.ssh/id.pub >>.ssh/gpu_sshd_config\n" + steps[1])
		id++
		listens = l.startCommand(fmt.Sprint("gpupool logs -f ", id)).awaitOutput("Server listening|Cannot bind") == "Server listening"
	}
	config := l.write(".ssh/config", strings.ReplaceAll(steps[2], "2222", port)+fmt.Sprintf(`
Host gpu1
  ProxyCommand /usr/sbin/sshd -i -f %[1]s/.ssh/gpu_sshd_config
Host *
  IdentityFile %[1]s/.ssh/id
  UserKnownHostsFile %[1]s/.ssh/known_hosts
  StrictHostKeyChecking accept-new
  BatchMode yes
  ServerAliveInterval 2
  ServerAliveCountMax 200
`, l.home))
	want := l.run("gpupool exec vscode printenv CUDA_VISIBLE_DEVICES")
	session := l.startCommand("ssh -F " + config + " gpu sh") // as Remote-SSH does: a shell without a terminal
	session.send(`x=41; echo "task $GPUPOOL_TASK has [$CUDA_VISIBLE_DEVICES]"`)
	if got := session.awaitOutput(`task \d* has \[.*\]`); want == "" || got != fmt.Sprintf("task %d has [%s]", id, want) {
		t.Errorf("the shell says %q, want task %d and %q", got, id, want)
	}
	l.staysParked(id, 3, func() { time.Sleep(2 * time.Second) }) // the period of the keepalives
	session.send(`echo "answer $((x + 1))"`)
	session.awaitOutput("answer 42")
}
