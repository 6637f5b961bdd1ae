// Package podmantest gives tests a real podman of their own: its containers, images and
// settings lie in a temporary folder, and images are made there without a registry. One
// takes a second or two to make, and what its containers cost.
package podmantest

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// Image has busybox: a shell and the usual tools.
const Image = "gpupool.test/base:1"

// Podman is one with storage of its own.
type Podman struct {
	Command []string // what to give as podman.Options.Command
	Dir     string   // where everything of it lies
}

// tools of Image.
const tools = "sh sleep head env ls setsid mv rm pwd cat echo kill id grep mkdir mknod dd awk true chroot"

// settings are what makes podman run in a container such as those that tests run in: one
// that may not raise limits, and has no systemd.
const settings = `[containers]
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
runtime = "%s"
`

// New makes one, or skips the test where no container can be started. The test must not leave containers.
func New(t testing.TB) *Podman {
	t.Helper()
	hosttest.Root(t, "start containers in tests")
	hosttest.Programs(t, "podman", "catatonit", "busybox")
	if refused != "" {
		hosttest.Skip(t, refused)
	}
	dir, err := os.MkdirTemp("", "podman-") //nolint:usetesting // removed by close, which knows what is mounted there
	must(t, err)
	p := &Podman{Dir: dir}
	t.Cleanup(p.close)
	conf := filepath.Join(dir, "containers.conf")
	must(t, os.WriteFile(conf, fmt.Appendf(nil, settings, runtime()), 0o600))
	p.Command = []string{"env", "CONTAINERS_CONF=" + conf, "podman", "--root", filepath.Join(dir, "root"), "--runroot", filepath.Join(dir, "run")}
	err = p.base(t)
	first.Do(func() {
		if err == nil {
			_, err = p.run("run", "--rm", "--network", "none", "--memory", "64m", "--pids-limit", "20", Image, "true")
		}
		if err != nil {
			said := strings.Split(err.Error(), "\n")
			refused = "containers cannot be started: " + said[len(said)-1]
		}
	})
	if refused != "" {
		hosttest.Skip(t, refused)
	}
	must(t, err)
	return p
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// What the first container of this test binary said: whether others can be started, too.
var (
	first   sync.Once
	refused string
)

// runtime is crun, except where control groups of version 2 are mounted beside those of
// version 1 with a controller of their own: crun 1.8 runs nothing there.
func runtime() string {
	if b, err := os.ReadFile("/sys/fs/cgroup/unified/cgroup.controllers"); err == nil && len(bytes.TrimSpace(b)) > 0 {
		return "runc"
	}
	return "crun"
}

// Run runs podman and returns what it said.
func (p *Podman) Run(t testing.TB, args ...string) string {
	t.Helper()
	out, err := p.run(args...)
	if err != nil {
		t.Fatalf("podman %s: %v", strings.Join(args, " "), err)
	}
	return out
}

func (p *Podman) run(args ...string) (string, error) {
	out, err := exec.Command(p.Command[0], append(p.Command[1:len(p.Command):len(p.Command)], args...)...).CombinedOutput() //nolint:noctx // a test's own
	said := strings.TrimSpace(string(out))
	if err != nil {
		return "", fmt.Errorf("%w: %s", err, said)
	}
	return said, nil
}

// Import makes an image of a folder.
func (p *Podman) Import(t testing.TB, dir, image string) {
	t.Helper()
	must(t, p.load(dir, image))
}

func (p *Podman) load(dir, image string) error {
	tar := filepath.Join(p.Dir, "image.tar")
	if out, err := exec.Command("tar", "-C", dir, "-cf", tar, ".").CombinedOutput(); err != nil { //nolint:noctx // a test's own
		return fmt.Errorf("tar: %w: %s", err, out)
	}
	_, err := p.run("import", "--quiet", tar, image)
	return err
}

// base makes Image. What podman refuses it returns.
func (p *Podman) base(t testing.TB) error {
	t.Helper()
	root := filepath.Join(p.Dir, "base")
	for _, d := range []string{"bin", "tmp", "etc", "usr"} {
		must(t, os.MkdirAll(filepath.Join(root, d), 0o755)) //nolint:gosec // of an image
	}
	busybox, err := exec.LookPath("busybox")
	must(t, err)
	b, err := os.ReadFile(busybox)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(root, "bin", "busybox"), b, 0o755)) //nolint:gosec // a program
	must(t, os.Symlink("../bin", filepath.Join(root, "usr", "bin")))
	for name := range strings.FieldsSeq(tools) {
		must(t, os.Symlink("busybox", filepath.Join(root, "bin", name)))
	}
	return p.load(root, Image)
}

// close removes all of it.
func (p *Podman) close() {
	p.run("rm", "--all", "--force", "--time", "0")                                   //nolint:errcheck // there should be none
	p.run("rmi", "--all", "--force")                                                 //nolint:errcheck // the folder goes too
	exec.Command("umount", "--quiet", filepath.Join(p.Dir, "root", "overlay")).Run() //nolint:errcheck,noctx // podman keeps it mounted upon itself
	os.RemoveAll(p.Dir)                                                              //nolint:errcheck // in a temporary folder
}
