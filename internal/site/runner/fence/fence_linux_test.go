package fence

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		t.Fatal(err)
	}
}

// This checks the rules on a plain directory. TestFence in package process checks that the kernel enforces them.
func TestDeny(t *testing.T) {
	for name, c := range map[string]struct {
		v1             bool
		allowed, rules string
	}{
		"v1":                     {true, "a *:* rwm\n", "c 195:3 rwm"},
		"v1 below an allowlist":  {true, "c 1:3 rwm\n", ""},
		"v2 needs a real cgroup": {false, "a *:* rwm\n", ""},
	} {
		g := Group{Dir: t.TempDir(), V1: c.v1}
		writeFile(t, g.Dir+"/devices.list", c.allowed)
		writeFile(t, g.Dir+"/devices.deny", "")
		err := g.Deny([]Device{{195, 3}})
		if rules, _ := os.ReadFile(g.Dir + "/devices.deny"); string(rules) != c.rules || (err != nil) != (c.rules == "") {
			t.Errorf("%s: got %q, %v; want %q", name, rules, err, c.rules)
		}
	}
}

func TestOtherGPUsNeedsDeviceNodes(t *testing.T) {
	root := t.TempDir()
	writeFile(t, root+"/dev/nvidiactl", "")
	if _, err := OtherGPUs(root, nil); err == nil || !strings.Contains(err.Error(), "is not a character device") {
		t.Errorf("got %v, want a regular file to be rejected", err)
	}
}

func TestOtherGPUs(t *testing.T) {
	root := t.TempDir()
	writeFile(t, root+"/proc/driver/nvidia-caps/mig-minors", "config 1\ngpu2/gi1/access 12\ngpu2/gi2/access 21\ngpu20/gi1/access 99\n")
	writeFile(t, root+"/dev/nvidia-caps/.keep", "")
	// Majors 60 and 61 are reserved for local use, and have no driver.
	for name, d := range map[string]Device{"nvidiactl": {60, 255}, "nvidia2": {60, 2}, "nvidia-caps/nvidia-cap21": {61, 21}} {
		if err := unix.Mknod(root+"/dev/"+name, unix.S_IFCHR, int(unix.Mkdev(d.Major, d.Minor))); err != nil {
			hosttest.SkipOptional(t, "device nodes cannot be made: "+err.Error())
		}
	}
	var want []Device
	for minor := range uint32(maxGPUs) {
		want = append(want, Device{60, minor})
	}
	want[2] = Device{61, 12} // Of its own GPU, only the other MIG instance is denied.
	if got, err := OtherGPUs(root, []string{"/dev/nvidia2", "/dev/nvidia-caps/nvidia-cap21"}); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}
