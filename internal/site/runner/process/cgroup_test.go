package process

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/runner"
)

// This checks what is written where, on plain directories. make test-server checks the kernel's side.
func TestCgroupFiles(t *testing.T) {
	parent := filepath.Join(t.TempDir(), "gpupool")
	if err := prepareParent(filepath.Dir(parent), parent); err != nil {
		t.Fatal(err)
	}
	read := func(path ...string) string {
		b, err := os.ReadFile(filepath.Join(append([]string{parent}, path...)...))
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	if got := read("cgroup.subtree_control"); got != "+cpu +memory" {
		t.Errorf("children may be limited by %q", got)
	}
	id := runner.ID{Task: 3, Epoch: 2, Member: 1}
	l := Launch{Confinement: Confinement{Cgroup: filepath.Join(parent, id.String()), Cores: Cores{2, 3}}, Spec: runner.Spec{CPUMilli: 1500, MemoryMiB: 512}}
	cg, err := Create(l)
	if err != nil {
		t.Fatal(err)
	}
	for file, want := range map[string]string{"cpu.max": "150000 100000", "memory.max": "536870912", "memory.oom.group": "1",
		"memory.swap.max": "0", "memory.low": "536870912", "cpuset.cpus": "2,3"} {
		if got := read(id.String(), file); got != want {
			t.Errorf("%s holds %q, want %q", file, got, want)
		}
	}
	if cg.FD() < 0 {
		t.Error("the group cannot be entered")
	}
	for text, want := range map[string]bool{"": false, "oom 0\noom_kill 0\n": false, "low 0\noom 1\noom_kill 2\n": true} {
		if err := os.WriteFile(filepath.Join(l.Cgroup, "memory.events"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := cg.OOMKilled(); got != want {
			t.Errorf("after events %q out of memory is %v", text, got)
		}
	}
	cg.Kill()
	if got := read(id.String(), "cgroup.kill"); got != "1" {
		t.Errorf("cgroup.kill holds %q", got)
	}
}

func TestNoCgroup(t *testing.T) {
	cg, err := Create(Launch{Spec: runner.Spec{CPUMilli: 1000}})
	if err != nil || cg != nil {
		t.Fatalf("got %v, %v; want no group", cg, err)
	}
	cg.Kill()
	cg.Destroy()
	if cg.OOMKilled() || cg.FD() != -1 {
		t.Error("no group killed something")
	}
}

// TestDelegatedCgroup: a service's tasks are limited in the groups that systemd gave to it, which is
// all that a server may use which is not root.
func TestDelegatedCgroup(t *testing.T) {
	for _, x := range []struct{ what, self, closed, want, why string }{
		{what: "a service", self: "0::/system.slice/gpupool.service/server\n", closed: "", want: "system.slice/gpupool.service/tasks"},
		{what: "a service of a user", self: "12:pids:/x\n0::/user.slice/user@7.service/app.slice/gpupool.service/server\n", closed: ".", want: "user.slice/user@7.service/app.slice/gpupool.service/tasks"},
		{what: "root in a shell", self: "0::/user.slice/session-1.scope\n", want: "gpupool"},
		{what: "a user in a shell", self: "0::/user.slice/session-1.scope\n", closed: ".", why: "control groups are root's here"},
		{what: "a service of an older systemd", self: "0::/system.slice/gpupool.service\n", closed: ".", why: "systemd 254"},
	} {
		root := t.TempDir()
		own := filepath.Join(root, strings.TrimSpace(x.self[strings.LastIndex(x.self, "0::")+3:]))
		if err := errors.Join(os.MkdirAll(own, 0o755), os.WriteFile(filepath.Join(root, "cgroup.controllers"), []byte("cpuset cpu io memory pids\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
		if x.closed != "" { // as a folder that is a file, which root cannot write to either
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
