//go:build linux

package local

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

func TestTenantsAndLoginsOfOneName(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if !inSandbox(t) {
		return
	}
	m := newMachine(t, "ann")
	m.root("gpupool service install")
	runsAs := func(tenant string) string {
		return strings.TrimSpace(m.root("gpupool --token-file /run/" + tenant + " run --gpus 0 --dir / id -un"))
	}
	for tenant, isBound := range map[string]bool{"ann": true, "sam": false, "daemon": false, "root": false} {
		said := m.root("gpupool tenants create " + tenant + " >/run/" + tenant)
		if user := runsAs(tenant); strings.Contains(said, "belongs to the Unix user") != isBound || (user == tenant) != isBound {
			t.Errorf("tenant %s runs as %s, and its creation said: %s", tenant, user, said)
		}
	}

	m.root("gpupool quota set eve --limit 1 && useradd -m eve && useradd -m sam")
	m.mustRun("eve", "gpupool ps")
	const step = "process.users: {sam: sam}"
	m.root("systemctl restart gpupool")
	harness.Until(t.Context(), t, "the start lists the namesake", func() bool {
		return strings.Contains(m.root("gpupool tenants"), step) && strings.Contains(m.root("cat /var/log/gpupool.log"), step)
	})
	m.wantFailure("sam", "gpupool ps", step)
	if user := runsAs("sam"); !strings.HasPrefix(user, "gpupool-sam-") {
		t.Errorf("the guest's token runs as %s", user)
	}
	m.root("echo 'process: {users: {sam: sam}}' >>/etc/gpupool/config.yaml && systemctl restart gpupool")
	m.mustRun("sam", "gpupool ps")
	if user := runsAs("sam"); user != "sam" {
		t.Errorf("after the admin's step, the token runs as %s", user)
	}
}

func TestAllOfYoursSparesLabMates(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if !inSandbox(t) {
		return
	}
	m := newMachine(t)
	m.root("groupadd vision && useradd -m -g vision ann && useradd -m -g vision bob && echo 'auth: {users: {tenant: group}}' >>/etc/gpupool/config.yaml")
	m.root("gpupool service install")
	const submit = "gpupool run -d --hold --name train true"
	m.mustRun("bob", submit)
	active := func() string { return strings.TrimSpace(m.root("gpupool slurm squeue -h -o %u")) }
	for _, command := range []string{"cancel --all", "cancel --name train", "cancel train", "cancel 1-99", "slurm scancel -n train", "slurm scancel -t PD"} {
		m.mustRun("ann", submit+" && gpupool "+command)
		if got := active(); got != "bob" {
			t.Fatalf("after ann's %s, the tasks of %q are left", command, got)
		}
	}
	m.wantFailure("ann", "gpupool cancel --name train", "none of the selected tasks is yours")
	if m.mustRun("ann", "gpupool cancel --all --tenant vision"); active() != "" {
		t.Errorf("naming the tenant left the tasks of %q", active())
	}
}
