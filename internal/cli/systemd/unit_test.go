package systemd_test

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/gpupool/gpupool/internal/cli/systemd"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

var update = flag.Bool("update", false, "rewrite deploy/systemd/gpupool.service")

// standard is the unit that is kept in deploy/.
var standard = systemd.Unit{Binary: "/usr/local/bin/gpupool", Data: "/var/lib/gpupool", Config: "/etc/gpupool/config.yaml"}

func text(t *testing.T, u systemd.Unit) string {
	t.Helper()
	s, err := u.Text()
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// The units in deploy/systemd must match the installed ones.
func TestDeployUnitsAreCurrent(t *testing.T) {
	const file = "../../../deploy/systemd/gpupool.service"
	got := text(t, standard)
	if *update {
		if err := os.WriteFile(file, []byte(got), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	kept, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	m := newMachine(t, true)
	if err := m.Install(t.Context(), unit(), ""); err != nil {
		t.Fatal(err)
	}
	keptTasks, _ := os.ReadFile("../../../deploy/systemd/gpupool-tasks.service")
	same(t, "deploy/systemd/gpupool-tasks.service", m.read(t, "etc/systemd/system/gpupool-tasks.service"), string(keptTasks))
	if d := cmp.Diff(string(kept), got); d != "" {
		t.Errorf("deploy/systemd/gpupool.service (-kept +made; go test ./internal/cli/systemd -update):\n%s", d)
	}
	for line := range strings.SplitSeq(got, "\n") {
		if strings.HasPrefix(line, "PrivateTmp") || strings.HasPrefix(line, "DevicePolicy") || strings.HasPrefix(line, "NoNewPrivileges") {
			t.Errorf("%s would change what tasks see", line)
		}
	}
}

func TestUnits(t *testing.T) {
	u := standard
	u.User = "ada"
	u.Data = "/srv/the pool"
	u.Binary = "/opt/100%/gpupool"
	got := text(t, u)
	for _, want := range []string{"\nUser=ada\n", "\nExecStart=/opt/100%%/gpupool serve --config /etc/gpupool/config.yaml --data \"/srv/the pool\"\n"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
	for _, not := range []string{"StateDirectory", "SystemCallFilter", "nvidia-modprobe"} {
		if strings.Contains(got, not) {
			t.Errorf("%s in the unit of a user", not)
		}
	}
	u.User = "root"
	if got := text(t, u); strings.Contains(got, "User=") {
		t.Error("the unit for root sets User=")
	}
	for _, bad := range []func(*systemd.Unit){
		func(u *systemd.Unit) { u.User = "ada; rm" }, func(u *systemd.Unit) { u.Data = "data" }, func(u *systemd.Unit) { u.Binary = "" },
		func(u *systemd.Unit) { u.Data = "/a/../b" }, func(u *systemd.Unit) { u.Config = "/etc/x\nExecStart=/bin/sh" }, func(u *systemd.Unit) { u.Data = "/$HOME" },
	} {
		u := standard
		bad(&u)
		if s, err := u.Text(); err == nil {
			t.Errorf("%+v is taken:\n%s", u, s)
		}
	}
}

// TestVerify checks the units with systemd-analyze.
func TestVerify(t *testing.T) {
	hosttest.RequirePrograms(t, "systemd-analyze")
	dir := t.TempDir()
	binary := filepath.Join(dir, "gpupool")
	if err := os.WriteFile(binary, []byte("#!/bin/sh\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	verify := func(text string) string {
		text = strings.Replace(text, "DelegateSubgroup=server\n", "", 1) // systemd before 254 ignores it with a warning.
		file := filepath.Join(dir, "gpupool.service")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), "systemd-analyze", "verify", "--man=no", "--recursive-errors=no", file)
		out, err := cmd.CombinedOutput()
		if err != nil {
			return string(out) + err.Error()
		}
		return string(out)
	}
	for _, user := range []string{"", "daemon"} {
		if output := verify(text(t, systemd.Unit{Binary: binary, User: user, Data: "/var/lib/gpupool", Config: "/etc/gpupool/config.yaml"})); output != "" {
			t.Errorf("as %q systemd says: %s", user, output)
		}
	}
	if output := verify("[Service]\nExecStart=/nowhere/gpupool\nKillMod=process\n"); !strings.Contains(output, "KillMod") {
		t.Errorf("systemd did not report the invalid unit: %q", output)
	}
}
