package cgroup

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestParentEnablesControllers(t *testing.T) {
	parent := filepath.Join(t.TempDir(), "gpupool")
	if err := prepareParent(filepath.Dir(parent), parent); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(parent, "cgroup.subtree_control")); string(got) != "+cpu +memory" {
		t.Errorf("children may be limited by %q, %v", got, err)
	}
}

func TestParentLeavesMemoryToTheHost(t *testing.T) {
	for hostMiB, want := range map[int64]string{
		0:       "",              // An unknown size must not become a limit of zero.
		512:     "268435456",     // half
		1500:    "1020264448",    // 973 MiB
		1 << 20: "1087980437504", // 1,013 GiB
	} {
		parent := t.TempDir()
		if err := limitMemory(parent, hostMiB); err != nil {
			t.Fatal(err)
		}
		if got, _ := os.ReadFile(filepath.Join(parent, "memory.max")); string(got) != want {
			t.Errorf("on a host of %d MiB memory.max is %q, want %q", hostMiB, got, want)
		}
	}
}

// A service uses the cgroup that systemd has delegated to it, which is the only option without root.
func TestDelegatedCgroup(t *testing.T) {
	for _, x := range []struct{ what, self, closed, want, why string }{
		{what: "a service", self: "0::/system.slice/gpupool.service/server\n", closed: "", want: "system.slice/gpupool.service/tasks"},
		{what: "a service of a user", self: "12:pids:/x\n0::/user.slice/user@7.service/app.slice/gpupool.service/server\n", closed: ".", want: "user.slice/user@7.service/app.slice/gpupool.service/tasks"},
		{what: "root in a shell", self: "0::/user.slice/session-1.scope\n", want: "gpupool"},
		{what: "a user in a shell", self: "0::/user.slice/session-1.scope\n", closed: ".", why: "creating cgroups needs root"},
		{what: "a service of an older systemd", self: "0::/system.slice/gpupool.service\n", closed: ".", why: "systemd 254"},
	} {
		root := t.TempDir()
		own := filepath.Join(root, strings.TrimSpace(x.self[strings.LastIndex(x.self, "0::")+3:]))
		if err := errors.Join(os.MkdirAll(own, 0o755), os.WriteFile(filepath.Join(root, "cgroup.controllers"), []byte("cpuset cpu io memory pids\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
		if x.closed != "" { // A directory in place of the file makes the write fail, even for root.
			if err := os.MkdirAll(filepath.Join(root, x.closed, "cgroup.subtree_control"), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		path, why := findParent(root, x.self)
		if x.want != "" {
			x.want = filepath.Join(root, x.want)
		}
		if path != x.want || (why == "") != (x.why == "") || !strings.Contains(why, x.why) {
			t.Errorf("%s: got %q, %q; want %q, %q", x.what, path, why, x.want, x.why)
		}
	}
}

func TestControllers(t *testing.T) {
	for available, want := range map[string]struct{ lastWrite, why string }{
		"cpu memory":      {"+cpu +memory", ""},
		"cpu memory pids": {"+pids", ""},
		"cpu pids":        {"", "the control group controller memory is not available"},
	} {
		root := t.TempDir()
		if err := write(root, "cgroup.controllers", available); err != nil {
			t.Fatal(err)
		}
		_, why := findParent(root, "0::/\n")
		if got, _ := os.ReadFile(filepath.Join(root, "cgroup.subtree_control")); string(got) != want.lastWrite || why != want.why {
			t.Errorf("%s: got %q, %q; want %+v", available, got, why, want)
		}
	}
}

func TestGroup(t *testing.T) {
	dir := t.TempDir()
	g, err := Create(dir, map[string]string{"memory.stat": "anon 2097152\nfile 9437184\nshmem 1048576\n"}, map[string]string{"no/such": "1"})
	if err != nil {
		t.Fatal(err)
	}
	if mib, known := g.ResidentMiB(); mib != 3 || !known {
		t.Errorf("got %d MiB, %t; want 3 MiB without the page cache", mib, known)
	}
	g.Kill()
	if got, err := os.ReadFile(filepath.Join(dir, "cgroup.kill")); string(got) != "1" {
		t.Errorf("cgroup.kill holds %q: %v", got, err)
	}
}

func TestNilGroup(t *testing.T) {
	var g *Group
	g.Kill()
	g.Destroy()
	if _, known := g.ResidentMiB(); known || g.FD() != -1 || g.OOMKilled() {
		t.Error("a nil group reports state")
	}
}

func TestRemoveNestedGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := filepath.Join(t.TempDir(), "member")
		if err := os.MkdirAll(filepath.Join(dir, "libpod", "container"), 0o700); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		Remove(dir)
		if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) || time.Since(start) > 0 {
			t.Errorf("got %v after %s, want it removed without retries", err, time.Since(start))
		}
	})
}
