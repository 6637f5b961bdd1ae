//go:build linux

package local

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

// insideEnv is set when the test binary runs inside its sandbox. Its value is the path of gpupool.
const insideEnv = "GPUPOOL_TEST_PEOPLE"

// inSandbox reruns the test in new mount and PID namespaces, so that its users, services and homes do not touch
// the host. It returns true in the inner run.
func inSandbox(t *testing.T) (inside bool) {
	t.Helper()
	if os.Getenv(insideEnv) != "" {
		return true
	}
	hosttest.RequireRoot(t, "make users")
	hosttest.RequirePrograms(t, "unshare", "useradd", "groupadd", "su", "setsid", "setpriv")
	if _, err := os.Stat("/usr/bin/python3"); err != nil {
		hosttest.Skip(t, "a python3 for all users is not installed")
	}
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
		"sh", "-c", `"$0" "$@"; exit $?`, os.Args[0], // As PID 1, the shell reaps orphans.
		"-test.run=^"+t.Name()+"$", "-test.v", "-test.timeout=10m")
	exe := filepath.Join(t.TempDir(), "gpupool") // The machine hides /home, where the checkout may be.
	harness.Run(exec.CommandContext(t.Context(), "cp", harness.Binary(t), exe)).OK(t)
	cmd.Env = append(os.Environ(), insideEnv+"="+exe)
	out, err := cmd.CombinedOutput()
	switch {
	case strings.Contains(string(out), "unshare: "):
		hosttest.Skip(t, "namespaces of mounts and processes cannot be made")
	case err != nil:
		t.Fatalf("%v\n%s", err, out)
	}
	t.Logf("%s", out)
	return false
}

// machine runs commands inside the sandbox.
type machine struct{ *testing.T }

// newMachine sets up fake GPUs, the given users, and a stub of systemctl.
func newMachine(t *testing.T, users ...string) machine {
	t.Helper()
	m := machine{t}
	etc := t.TempDir()
	m.root("cp -a /etc/. " + etc)
	for _, dir := range []string{"/run", "/home", "/var/lib", "/var/log", "/usr/local/bin"} {
		harness.Must(t, syscall.Mount("tmpfs", dir, "tmpfs", 0, "mode=755"))
	}
	harness.Must(t, syscall.Mount(etc, "/etc", "", syscall.MS_BIND, ""))
	harness.Must(t, os.Chmod("/etc", 0o755))
	harness.Must(t, errors.Join(os.MkdirAll("/run/systemd/system", 0o755), os.MkdirAll("/etc/gpupool", 0o755),
		os.WriteFile("/etc/gpupool/config.yaml", []byte("server:\n  fake: 1xH100-80GB\n  listen: 127.0.0.1:0\n"), 0o644)))
	m.root("cp testdata/people/systemctl /usr/local/bin/ && install -m 755 $" + insideEnv + " /usr/local/bin/gpupool")
	for _, u := range users {
		m.root("userdel --force " + u + " 2>/dev/null; useradd --create-home --shell /bin/sh " + u)
	}
	return m
}

// as runs a line in the login shell of a user.
func (m machine) as(user, line string) (output string, err error) {
	cmd := exec.CommandContext(m.Context(), "su", "-", user, "-c", line)
	if user == "root" {
		cmd = exec.CommandContext(m.Context(), "sh", "-c", line)
		cmd.Env = append(slices.DeleteFunc(os.Environ(), func(kv string) bool { return strings.HasPrefix(kv, "GPUPOOL_DATA=") }), "HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
	}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// root runs a command as root, and requires success.
func (m machine) root(line string) string { return m.mustRun("root", line) }

func (m machine) mustRun(user, line string) string {
	m.Helper()
	output, err := m.as(user, line)
	if err != nil {
		log, _ := os.ReadFile("/var/log/gpupool.log")
		m.Fatalf("%s: %s: %v\n%s\nthe server printed:\n%s", user, line, err, output, log)
	}
	return output
}

// wantFailure requires that a command fails, and that its output contains why.
func (m machine) wantFailure(user, line, why string) {
	m.Helper()
	if output, err := m.as(user, line); err == nil || !strings.Contains(output, why) {
		m.Errorf("%s: %s: %v, %q; want a refusal that says %q", user, line, err, output, why)
	}
}

const train = `import os, sys
print("trains with", *sys.argv[1:], "as", os.getuid(), "in", os.getcwd(), "on", os.environ["CUDA_VISIBLE_DEVICES"][:4], os.environ["MINE"])
open("model", "w").write("weights")
`

// With the service installed, new Unix users can prefix a command with gpupool run, without any setup. They cannot
// see or control each other's tasks.
func TestUnixUsersAreIsolated(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if !inSandbox(t) {
		return
	}
	m := newMachine(t, "ann", "bob", "eve")
	if output := m.root("gpupool service install"); !strings.Contains(output, "Every user of this machine can now run") || !strings.Contains(output, "gpupool run --gpus 1/7 python3 train.py") {
		t.Errorf("the installation says:\n%s", output)
	}
	for i, user := range []string{"ann", "bob", "eve"} {
		harness.Must(t, os.WriteFile("/home/"+user+"/train.py", []byte(train), 0o644))
		output := m.mustRun(user, "mkdir work && mv ../"+user+"/train.py work/ && cd work && umask 027 && MINE=of-"+user+" gpupool run --gpus 1/7 python3 train.py --lr 3")
		uid := strings.TrimSpace(m.root("id -u " + user))
		if want := fmt.Sprintf("trains with --lr 3 as %s in /home/%s/work on MIG- of-%s\n", uid, user, user); !strings.Contains(output, want) {
			t.Errorf("user %d got %q, want %q", i, output, want)
		}
		if got := m.root("stat -c '%U %A' /home/" + user + "/work/model"); got != user+" -rw-r-----\n" {
			t.Errorf("their file is %s", got)
		}
	}

	if output := m.mustRun("ann", "gpupool run --gpus 0 --upload work sh -c 'ls; echo new >out' && gpupool task fetch 4 back && cat back/out"); !strings.HasPrefix(output, "model\ntrain.py\n") || !strings.HasSuffix(output, "new\n") {
		t.Errorf("the uploaded directory has %s", output)
	}
	m.root("install -m 4755 /usr/bin/id /usr/local/bin/as-root") // setuid, like sudo and apptainer
	if output := m.mustRun("ann", "gpupool run --gpus 0 as-root -u"); output != "0\n" {
		t.Errorf("a program that changes the user runs as %s", output)
	}
	if output := m.mustRun("ann", "setpriv --no-new-privs gpupool run --gpus 0 as-root -u"); output != m.root("id -u ann") { // as in a task submitted with a token
		t.Errorf("a task escaped no_new_privs by submitting another, which runs as %s", output)
	}

	output := m.mustRun("bob", "SECRET=of-bob gpupool run -d --gpus 1/7 sh -c 'echo private; exec sleep 1000'")
	task := regexp.MustCompile(`[0-9]+`).FindString(output)
	pid := ""
	harness.Until(t.Context(), t, "bob's task runs", func() bool {
		output, _ := m.as("root", "pgrep -u bob -x sleep")
		pid = strings.TrimSpace(output)
		return pid != ""
	})
	data := "/var/lib/gpupool"
	if output := m.mustRun("eve", "gpupool gpus"); !strings.Contains(output, "=bob 1g.10gb") || strings.Contains(output, "bob/") {
		t.Errorf("eve should see bob's slice but not his task:\n%s", output)
	}
	m.wantFailure("eve", "gpupool logs "+task, "belongs to bob")
	m.wantFailure("eve", "gpupool show "+task, "belongs to bob")
	m.wantFailure("eve", "gpupool cancel "+task, "belongs to bob")
	m.wantFailure("eve", "gpupool cancel --all --tenant bob", "may name another tenant")
	m.wantFailure("eve", "gpupool run --tenant bob id", "cannot submit for tenant bob")
	m.wantFailure("eve", "kill "+pid, "")
	m.wantFailure("eve", "cat /proc/"+pid+"/environ", "ermission denied")
	m.wantFailure("eve", "ls "+data, "ermission denied")
	m.wantFailure("eve", "cat "+data+"/run/"+task+".1.0/log*", "ermission denied")
	m.wantFailure("eve", "gpupool tokens rotate admin", "only an admin")
	m.wantFailure("eve", "cd /home/bob/work && gpupool run --gpus 1/7 cat model", "ermission denied")
	if output := m.mustRun("eve", "gpupool ps -a; gpupool events --since 1h 2>/dev/null | head -50; ps axww -o args"); strings.Contains(output, "of-bob") {
		t.Errorf("eve sees bob's data: %s", output)
	}
	if output := m.mustRun("bob", "gpupool logs "+task); output != "private\n" {
		t.Errorf("bob reads %q", output)
	}
	if output := m.root("grep -rl SECRET=of-bob " + data + " | grep -v secrets/bob/ || true"); output != "" {
		t.Errorf("bob's environment is in %s", output)
	}

	m.root("install -m 755 $" + insideEnv + " /usr/local/bin/gpupool") // an upgrade
	if output := m.root("gpupool service install"); !strings.Contains(output, "systemctl restart gpupool.service") {
		t.Errorf("the newer program is not started: %s", output)
	}
	m.root("kill -0 " + pid)
	m.mustRun("bob", "gpupool cancel --wait "+task)
	for _, user := range []string{"bob", "eve"} {
		if kept, _ := filepath.Glob(data + "/secrets/" + user + "/.shell-*"); len(kept) == 0 {
			t.Errorf("the environment of %s's ended task is not kept for a rerun", user)
		}
	}
	m.root("gpupool service remove")
	m.wantFailure("ann", "gpupool ps", "sudo gpupool service install")
}
