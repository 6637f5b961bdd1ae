//go:build linux

package upgrade

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/unittest"
	"github.com/gpupool/gpupool/test/harness"
)

// tenantHost is an installation that other Unix users can reach, with an earlier release and this one.
type tenantHost struct {
	*installation
	dir string
}

func newTenantHost(t *testing.T, old, process string) tenantHost {
	dir := orFatal(os.MkdirTemp("/tmp", "tenants"))(t) //nolint:usetesting // Other users must reach it.
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	harness.Must(t, os.Chmod(dir, 0o777|os.ModeSticky))
	runIn(t, dir, "install", "-m", "755", old, "old")
	runIn(t, dir, "install", "-m", "755", harness.Binary(t), "new")
	config := filepath.Join(dir, "config.yaml")
	harness.Must(t, os.WriteFile(config, fmt.Appendf(nil, "process: {work_dir: %s/work, %s}\n", dir, process), 0o644))
	return tenantHost{newInstallation(t, dir, "--config", config), dir}
}

// as runs a script that must succeed on another machine, with a token and the server's release as $gpupool.
func (h tenantHost) as(token, script string) string {
	h.T.Helper()
	cmd := exec.CommandContext(h.T.Context(), "sh", "-ec", script)
	cmd.Dir = h.dir
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + h.dir, "gpupool=" + h.exe, "GPUPOOL_SERVER=" + h.url, "GPUPOOL_TOKEN=" + token}
	return strings.TrimSpace(harness.Run(cmd).OK(h.T))
}

func TestLiveUpgradeOfTenantsTasks(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequireRoot(t, "create Unix accounts")
	_, last := buildRelease(t, lastRelease(t).commit)
	upgradeTenantsTasks(newTenantHost(t, last, ""), "")
}

func TestLiveUpgradeFromBeforeAccounts(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequireRoot(t, "create Unix accounts")
	_, old := buildRelease(t, "1082da83") // 0.13.0 is the last release whose tenants had no accounts.
	for defaultUser, name := range map[string]string{`""`: "root", "nobody": "nobody"} {
		t.Run(name, func(t *testing.T) { upgradeTenantsTasks(newTenantHost(t, old, "default_user: "+defaultUser), name) })
	}
	t.Run("not root", func(t *testing.T) { upgradeWithoutRoot(newTenantHost(t, old, "")) })
}

// upgradeTenantsTasks upgrades with a task that has ended, one that runs to its end, one that is requeued before the
// upgrade, one after it, and one that is queued. oldUser is "" if the tenant has its account already.
func upgradeTenantsTasks(h tenantHost, oldUser string) {
	t := h.T
	h.serve(filepath.Join(h.dir, "old"))
	ann := h.as(h.Token(), "$gpupool tenants create ann")
	const job = `umask 077; mkdir -p out; id -un >>out/attempts; cat uploaded >out/copy; echo "attempt $(wc -l <out/attempts)"
		until test -e "$1"; do sleep 0.1; done`
	harness.Must(t, os.Mkdir(filepath.Join(h.dir, "project"), 0o755))
	writeRecord(t, h.dir, "project/job.sh", []byte(job))
	writeRecord(t, h.dir, "project/uploaded", []byte("data\n"))
	submit := func(awaited string) string {
		return h.as(ann, "$gpupool run -d --upload project sh job.sh "+awaited)
	}
	goOn := filepath.Join(h.dir, "go-on")
	ended := submit("/")
	h.waitState(ended, "succeeded")
	running, later, earlier := submit(goOn), submit(goOn), submit(goOn)
	for _, id := range []string{running, later, earlier} {
		h.waitLog(id, "attempt 1")
		h.waitState(id, "running")
	}
	h.as(h.Token(), "$gpupool quota set ann --max-running 2")
	h.as(ann, "$gpupool task requeue "+earlier)
	h.waitState(earlier, "queued")
	queued := submit(goOn)

	h.StopWith(syscall.SIGTERM)
	h.serve(filepath.Join(h.dir, "new"))
	if oldUser == "root" {
		unittest.Contains(t, "exec in her task as root", h.as(ann, "! $gpupool exec "+running+" id 2>&1"), "only admins")
	}
	h.as(h.Token(), "$gpupool quota set ann --max-running 0")
	h.as(ann, "$gpupool task requeue "+later)
	h.waitLog(later, "attempt 2")
	account := h.as(ann, "$gpupool exec "+later+" id -un")
	unittest.Contains(t, "her account", account, "gpupool-ann-")
	oldUser = cmp.Or(oldUser, account)
	runIn(t, h.dir, "touch", goOn)
	for _, c := range []struct{ what, id, users string }{
		{"ended", ended, oldUser}, {"running", running, oldUser}, {"requeued before", earlier, oldUser + " " + account},
		{"requeued after", later, oldUser + " " + account}, {"queued", queued, account},
	} {
		h.waitState(c.id, "succeeded")
		got := h.as(ann, fmt.Sprintf("$gpupool task fetch %s back%[1]s >/dev/null; echo $(cat back%[1]s/out/copy back%[1]s/out/attempts)", c.id))
		unittest.Equal(t, "the files of the task that was "+c.what, got, "data "+c.users)
		t.Logf("%s: %s", c.what, got)
	}
}

// upgradeWithoutRoot checks that a member's queued task waits for the admin, and that the admin's own for her does not.
func upgradeWithoutRoot(h tenantHost) {
	serve := func(name string) {
		exe := filepath.Join(h.dir, name)
		writeRecord(h.T, h.dir, "as-daemon", []byte("#!/bin/sh\nexec setpriv --reuid 1 --regid 1 --clear-groups "+exe+` "$@"`))
		harness.Must(h.T, os.Chmod(filepath.Join(h.dir, "as-daemon"), 0o755))
		h.StopWith(syscall.SIGTERM)
		h.serve(filepath.Join(h.dir, "as-daemon"))
	}
	serve("old")
	ann := h.as(h.Token(), "$gpupool tenants create ann")
	hers := h.as(ann, "$gpupool run -d --hold true")
	forHer := strings.TrimSpace(orFatal(h.command("run", "-d", "--hold", "--tenant", "ann", "true"))(h.T))

	serve("new")
	h.as(ann, "$gpupool task release "+hers+" "+forHer)
	h.waitState(forHer, "succeeded")
	harness.Until(h.T.Context(), h.T, "her task says why it waits", func() bool {
		return strings.Contains(h.as(ann, "$gpupool show "+hers), "process.default_user")
	})
	harness.Must(h.T, os.WriteFile(h.Flags[1], []byte("process: {default_user: daemon}\n"), 0o644))
	serve("new")
	h.waitState(hers, "succeeded")
}
