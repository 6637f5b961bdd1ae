//go:build linux

package web_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// A tenant's first task creates its Unix account. This needs the real binary, because the other tests' tasks run as their own user.
func TestTaskRunsUnderItsTenantsAccount(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequireRoot(t, "create Unix accounts")
	chromium(t)
	harness.Build(t)
	dir, err := os.MkdirTemp("/tmp", "web") //nolint:usetesting // Other users must reach it.
	ok(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	ok(t, os.Chmod(dir, 0o755))
	file := filepath.Join(dir, "config.yaml")
	ok(t, os.WriteFile(file, fmt.Appendf(nil, "process: {work_dir: %s/work, fence: false}\n", dir), 0o600))
	s := &harness.Server{T: t, Data: filepath.Join(dir, "data"), GPUs: "2xH100-80GB", Flags: []string{"--config", file}, CreatesAccounts: true}
	s.Start()
	p := &pool{t: t, admin: s.Ready(t.Context())}
	p.url = s.WaitURL(t.Context())

	run := func(tenant, command string) *tab {
		b := open(t, p, desktop, p.tenant(tenant, apitype.TenantSpec{}), "/submit")
		b.set("textarea", command)
		b.click(".submit .main")
		b.until("/succeeded|failed/.test(document.querySelector('h1 .badge')?.innerText)")
		return b
	}
	ann := run("ann", "echo kept >~/result; echo user $(id -un) has $(cat ~/result) in $HOME.")
	account := s.Accounts()[0]
	ann.sees(fmt.Sprintf("user %s has kept in ", account.Name))
	home := js[string](ann, `document.querySelector('.terminal').innerText.match(/ in (.*)\./)[1]`)
	ann.checkConsole()

	bob := run("bob", "cat "+home+"/result")
	bob.until("document.querySelector('.terminal')?.innerText.includes('Permission denied')")
	bob.checkConsole()
}
