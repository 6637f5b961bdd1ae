package podman

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/driver"
	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/runner/cdi"
	"github.com/gpupool/gpupool/internal/site/runner/process"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

func newTestRunner(t *testing.T, o Options) *Runner {
	t.Helper()
	root := t.TempDir()
	// No shim runs: this command only reports readiness, and leaves the launch in the member's directory.
	processes, err := process.New(root, process.Options{ShimCommand: []string{"sh", "-c", "printf ok >&3"}, Cgroup: "/sys/fs/cgroup/test"})
	if err != nil {
		t.Fatal(err)
	}
	return New(processes, root, o)
}

// launch starts a member, and returns the container that its shim would run.
func launch(t *testing.T, r *Runner, s runner.Spec) *protocol.Container {
	t.Helper()
	var l protocol.Launch
	dir := protocol.Dir(filepath.Dir(r.PIDFile(s.ID)))
	if err := errors.Join(r.Start(t.Context(), s), dir.Read(protocol.FileSpec, &l)); err != nil {
		t.Fatal(err)
	}
	return l.Container
}

func volume(source, target string) work.Container {
	return work.Container{Volumes: []work.Volume{{Source: source, Target: target, ReadOnly: true}}}
}

func TestRunFlags(t *testing.T) {
	hosttest.RequirePrograms(t, "slirp4netns")
	for name, c := range map[string]struct {
		spec runner.Spec
		want []string
	}{
		"defaults":  {want: []string{"podman ", "--network none", "--user 5:6 --group-add 7", "--read-only "}},
		"submitter": {runner.Spec{User: &work.User{UID: 1, GID: 2, Groups: []uint32{3}}}, []string{"--user 1:2 --group-add 3"}},
		"limits":    {runner.Spec{CPUMilli: 500, MemoryMiB: 64}, []string{"--cpus 0.5", "--memory 64m --memory-swap 64m"}},
		"terminal":  {runner.Spec{Dir: "/d", Streams: work.Streams{Terminal: work.Terminal{Cols: 80}}}, []string{"--workdir /d", "--interactive", "--tty"}},
		"network":   {runner.Spec{Container: work.Container{Network: "bridge"}}, []string{"--network slirp4netns:allow_host_loopback=false"}},
		"volume":    {runner.Spec{Container: volume("/usr/bin", "/v")}, []string{"src=/usr/bin,dst=/v,bind-propagation=rprivate,nosuid,nodev,readonly"}},
	} {
		c.spec.Account = &people.Account{User: work.User{UID: 5, GID: 6, Groups: []uint32{7}}}
		r := newTestRunner(t, Options{Image: "base", Volumes: []string{"/usr"}})
		got := strings.Join(launch(t, r, c.spec).Run, " ")
		for _, want := range c.want {
			if !strings.Contains(got, want) {
				t.Errorf("%s: %q is missing from %s", name, want, got)
			}
		}
	}
	if c := launch(t, newTestRunner(t, Options{}), runner.Spec{}); c != nil {
		t.Errorf("a task without an image got the container %+v", c)
	}
}

func TestPIDLimit(t *testing.T) {
	worker := []string{"gpupool", "__worker"}
	for name, c := range map[string]struct {
		spec      runner.Spec
		set, want int
	}{
		"task":                  {runner.Spec{Tenant: "a"}, 0, 4096},
		"task, set":             {runner.Spec{Tenant: "a"}, 100, 100},
		"task named as worker":  {runner.Spec{Tenant: "a", Command: worker}, 0, 4096},
		"other task of models":  {runner.Spec{Tenant: work.ModelsTenant}, 0, 4096},
		"worker":                {runner.Spec{Tenant: work.ModelsTenant, Command: worker}, 0, max(4096, proc.PIDLimit())},
		"worker, set":           {runner.Spec{Tenant: work.ModelsTenant, Command: worker}, 100, 100},
		"worker, set as a task": {runner.Spec{Tenant: work.ModelsTenant, Command: worker}, 4096, 4096},
	} {
		args := launch(t, newTestRunner(t, Options{Image: "base", Pids: c.set}), c.spec).Run
		if got := args[slices.Index(args, "--pids-limit")+1]; got != strconv.Itoa(c.want) {
			t.Errorf("%s: the limit is %s, want %d", name, got, c.want)
		}
	}
}

func TestConfinementFlags(t *testing.T) {
	want := "run --oom-score-adj 900"
	if os.Geteuid() == 0 {
		want = "--cgroup-manager cgroupfs " + want + " --cpuset-cpus 2,3 --cgroup-parent /a"
	}
	args := confine([]string{"run"}, protocol.Confinement{OOMScoreAdj: 900, Cores: protocol.Cores{2, 3}, Cgroup: "/sys/fs/cgroup/a"})
	if got := strings.Join(args, " "); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestForbiddenOptions(t *testing.T) {
	r := newTestRunner(t, Options{Image: "good/base", Images: []string{"good/*"}, Volumes: []string{"/usr"}})
	for want, c := range map[string]work.Container{
		"expected one like good/*":     {Image: "other/base"},
		"expected one of none, bridge": {Network: "host"},
		"add it to podman.networks":    {Network: "shared"},
		"may not be mounted here":      volume("/etc", "/v"),
		"does not exist on this host":  volume("/usr/no-such", "/v"),
		"a comma":                      volume("/usr", "/a,b"),
	} {
		if err := r.ValidateContainer(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", c, err, want)
		}
	}
}

// A task that is already queued is not failed, but waits for the package.
func TestBridgeWithoutItsPackage(t *testing.T) {
	r := newTestRunner(t, Options{Image: "base", Network: "bridge"})
	started, queued := runner.Spec{ID: runner.ID{Task: 1}}, runner.Spec{ID: runner.ID{Task: 2}}
	if err := r.StartIn(t.Context(), started, protocol.Container{}); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.Symlink("/bin/sh", filepath.Join(dir, "sh")); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	for _, err := range []error{r.ValidateContainer(work.Container{}), r.Start(t.Context(), queued)} {
		if err == nil || !strings.Contains(err.Error(), "apt-get install slirp4netns") {
			t.Errorf("got %v, want the package to install", err)
		}
	}
	if err := errors.Join(r.ValidateContainer(work.Container{Network: "none"}), r.Start(t.Context(), started)); err != nil {
		t.Errorf("a container without a network, and a repeated start: %v", err)
	}
}

// The stand-in prints its version as podman 4.3 does.
func TestBridgeWithPodman6(t *testing.T) {
	r := newTestRunner(t, Options{Image: "base", Command: []string{"sh", "-c", `[ "$0" = --version ] && echo podman version 6.0.1`}})
	if err := r.ValidateContainer(work.Container{Network: "bridge"}); err == nil || !strings.Contains(err.Error(), "has podman 6") {
		t.Errorf("got %v, want a refusal at the submission", err)
	}
	if err := r.ValidateContainer(work.Container{Network: "none"}); err != nil {
		t.Error(err)
	}
}

func TestCDISpec(t *testing.T) {
	r := newTestRunner(t, Options{Image: "base", Root: "/host", Toolkit: file(t, generated)})
	edits := launch(t, r, runner.Spec{DeviceNodes: []string{"/dev/nvidia1"}, MPS: &driver.MPS{Shm: "/mps"}}).Devices.Devices[0].Edits
	if !slices.Equal(edits.Nodes, []cdi.Node{{Path: "/dev/nvidia1", Host: "/host/dev/nvidia1"}}) || len(edits.Mounts) != 2 || edits.Mounts[1].Host != "/mps" {
		t.Errorf("got %+v, want one device node, the toolkit's mount and the MPS daemon's", edits)
	}
}

// The command records its subcommands. As in podman-pod-exists(1), a missing pod is exit code 1.
func TestPodLivesAsLongAsItsGang(t *testing.T) {
	calls := filepath.Join(t.TempDir(), "calls")
	r := newTestRunner(t, Options{Image: "base", Command: []string{"sh", "-c", `echo $1 ${2##*-} >>"$0"; [ $2 != exists ]`, calls}})
	expectCalls := func(want string) {
		t.Helper()
		_, err := r.List(t.Context())
		if got, _ := os.ReadFile(calls); err != nil || string(got) != want {
			t.Errorf("got calls %q, %v; want %q", got, err, want)
		}
	}
	s := runner.Spec{Gang: runner.Gang{Hosts: []string{"a", "a"}}}
	if args := launch(t, r, s).Run; !slices.Contains(args, "--pod") {
		t.Errorf("--pod is missing from %q", args)
	}
	const created = "pod exists\npod create\nstart infra\n"
	expectCalls(created)
	if err := r.Stop(t.Context(), s.ID, 0, ""); err != nil {
		t.Fatal(err)
	}
	expectCalls(created + "pod rm\n")
	expectCalls(created + "pod rm\n")
}
