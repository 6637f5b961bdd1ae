package podman_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// After a reboot, a container is reported as down and removed. A process that has reused its init's pid is not
// signalled.
func TestReboot(t *testing.T) {
	hosttest.Long(t)
	p := newFixture(t, nil)
	ctx := testContext(t)
	s := p.spec("sleep 1000")
	if err := p.Start(ctx, s); err != nil {
		t.Fatal(err)
	}
	file := func(name string) string { return filepath.Join(p.dir, s.ID.String(), name) }
	var shim int
	b, err := os.ReadFile(file("lock"))
	if err == nil {
		_, err = fmt.Sscan(string(b), &shim)
	}
	if err == nil {
		b, err = os.ReadFile(file("spec.json"))
	}
	if err != nil {
		t.Fatal(err)
	}
	before := regexp.MustCompile(`"boot":"[^"]+"`).ReplaceAll(b, []byte(`"boot":"monday"`))
	if string(before) == string(b) {
		t.Skip("needs Linux: the boot time is unavailable elsewhere")
	}
	if err := syscall.Kill(shim, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	stranger := exec.Command("/bin/sleep", "1000")
	if err := stranger.Start(); err != nil {
		t.Fatal(err)
	}
	defer stranger.Wait()         //nolint:errcheck // killed
	defer stranger.Process.Kill() //nolint:errcheck // it runs
	for name, content := range map[string][]byte{"spec.json": before, "init.pid": fmt.Append(nil, stranger.Process.Pid)} {
		if err := os.WriteFile(file(name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	st, err := p.Wait(ctx, s.ID)
	if err != nil || st.Exit == nil || !st.Exit.KilledExternally {
		t.Errorf("got %+v, %v; want it reported as killed externally", st.Exit, err)
	}
	p.expectCleanedUp(t)
	if b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", stranger.Process.Pid)); err != nil || strings.Contains(string(b), ") Z ") {
		t.Error("a process was killed that reuses the pid of a container's init")
	}
}
