package systemd_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/gpupool/gpupool/internal/cli/systemd"
)

// machine is a root directory with a fake systemctl.
type machine struct {
	systemd.Installer
	output strings.Builder
	calls  []string
	active bool
	stale  bool   // a daemon-reload is needed
	fails  string // the call that fails
}

func newMachine(t *testing.T, booted bool) *machine {
	t.Helper()
	m := &machine{}
	m.Root = t.TempDir()
	m.Out = &m.output
	m.Systemctl = m.systemctl
	if booted {
		if err := os.MkdirAll(filepath.Join(m.Root, "run", "systemd", "system"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	return m
}

func (m *machine) systemctl(_ context.Context, args ...string) (string, error) {
	call := strings.Join(args, " ")
	switch args[0] {
	case "is-active", "is-enabled":
		if m.active {
			return map[string]string{"is-active": "active", "is-enabled": "enabled"}[args[0]], nil
		}
		return "inactive", errors.New("exit status 3")
	case "show":
		if strings.Contains(call, "NeedDaemonReload") {
			return map[bool]string{true: "yes", false: "no"}[m.stale], nil
		}
		if strings.Contains(call, "MainPID") {
			return "77", nil
		}
		return "serves on http://127.0.0.1:8470", nil
	}
	m.calls = append(m.calls, call)
	if call == m.fails {
		m.stale = true
		return "", fmt.Errorf("systemctl %s: failed", call)
	}
	if args[0] != "kill" {
		m.active, m.stale = args[0] != "disable", false
	}
	return "", nil
}

// drain returns and clears the recorded output and systemctl calls.
func (m *machine) drain() (output string, calls []string) {
	output, calls = m.output.String(), m.calls
	m.output.Reset()
	m.calls = nil
	return output, calls
}

func (m *machine) read(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(m.Root, path))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func same(t *testing.T, what string, want, got any) {
	t.Helper()
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("%s (-want +got):\n%s", what, d)
	}
}

// unit returns the standard unit for the user that runs the test.
func unit() systemd.Unit {
	u := standard
	u.User = fmt.Sprint(os.Getuid())
	return u
}

// The parameters of an installed unit can be read back.
func TestReadInstalledUnit(t *testing.T) {
	m := newMachine(t, true)
	same(t, "without a unit", systemd.Unit{}, m.InstalledUnit())
	for _, u := range []systemd.Unit{unit(), {Binary: "/a", User: unit().User, Data: "/srv/the 100% pool", Config: "/etc/my pool.yaml"}} {
		if err := m.Install(t.Context(), u, ""); err != nil {
			t.Fatal(err)
		}
		u.Binary = ""
		if u.User == "0" {
			u.User = "" // root is not named
		}
		same(t, "the installed unit", u, m.InstalledUnit())
	}
}

func TestDryRun(t *testing.T) {
	for _, booted := range []bool{true, false} {
		m := newMachine(t, booted)
		m.DryRun = true
		if err := m.Install(t.Context(), unit(), "x"); err != nil {
			t.Fatal(err)
		}
		output, calls := m.drain()
		same(t, "the calls", []string(nil), calls)
		if n := strings.Count(output, "would: "); n != 9 || n != strings.Count(output, "\n") {
			t.Errorf("said:\n%s", output)
		}
		if left, _ := filepath.Glob(filepath.Join(m.Root, "[ev]*")); len(left) > 0 {
			t.Errorf("left: %v", left)
		}
	}
}

func TestRefused(t *testing.T) {
	m := newMachine(t, false)
	if err := m.Install(t.Context(), unit(), ""); !errors.Is(err, systemd.ErrAbsent) {
		t.Errorf("without systemd: %v", err)
	}
	m = newMachine(t, true)
	u := unit()
	u.User = "nobody-of-that-name"
	if err := m.Install(t.Context(), u, ""); err == nil || !strings.Contains(err.Error(), "does not exist") {
		t.Errorf("unknown user: got %v", err)
	}
	m.fails = "daemon-reload"
	if err := m.Install(t.Context(), unit(), ""); err == nil {
		t.Error("a systemctl failure was ignored")
	}
	m.drain()
	m.fails = ""
	if err := m.Install(t.Context(), unit(), ""); err != nil {
		t.Fatal(err)
	}
	_, calls := m.drain()
	same(t, "calls after an interrupted install", []string{"daemon-reload", "enable --now gpupool.service"}, calls)
}
