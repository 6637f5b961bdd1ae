package systemd_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// images is where scripts/test-server.sh puts the disk images and the packages.
const images = "../../../bin/vm"

// waitTimeout bounds a wait. QEMU emulates the processor, so that no KVM is needed, and is slow.
const waitTimeout = 20 * time.Minute

// vm is a virtual machine. It reaches nothing but a sink at 10.0.2.100:9000, which appends to a file.
type vm struct {
	*testing.T
	cpus, mib        int
	image, dir, port string
	qemu             *exec.Cmd
}

func newVM(t *testing.T, suite string, cpus int) *vm { return newVMWithMemory(t, suite, cpus, 1536) }

func newVMWithMemory(t *testing.T, suite string, cpus, mib int) *vm {
	image, err := filepath.Abs(filepath.Join(images, suite))
	if err != nil {
		t.Fatal(err)
	}
	m := &vm{T: t, cpus: cpus, mib: mib, image: image, dir: t.TempDir(), port: strconv.Itoa(hosttest.FreePort(t))}
	m.onHost("qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", image+"/base.img", m.dir+"/disk")
	t.Cleanup(m.cutPower)
	m.powerOn()
	return m
}

func (m *vm) onHost(command ...string) []byte {
	m.Helper()
	out, err := exec.CommandContext(m.Context(), command[0], command[1:]...).Output()
	if err != nil {
		m.Fatalf("%v: %v", command, err)
	}
	return out
}

// powerOn emulates both CPUs on one thread. With a thread for each, QEMU 7.2 can keep a stale translation of the
// breakpoint that Linux inserts while it patches its own code, and the guest then traps there forever. AppArmor
// is off because the image lacks its parser, without which Debian 12's Docker starts no container.
func (m *vm) powerOn() {
	m.Helper()
	m.qemu = exec.CommandContext(context.WithoutCancel(m.Context()), "qemu-system-x86_64", "-machine", "q35", "-accel", "tcg,thread=single", "-cpu", "max",
		"-smp", strconv.Itoa(m.cpus), "-m", strconv.Itoa(m.mib), "-display", "none", "-serial", "file:"+m.dir+"/console", "-kernel", m.image+"/kernel", "-initrd", m.image+"/initrd",
		"-append", "root=/dev/vda rw console=ttyS0 mitigations=off apparmor=0 quiet systemd.default_timeout_start_sec=600", "-drive", "file="+m.dir+"/disk,format=qcow2,if=virtio",
		"-nic", fmt.Sprintf("user,model=virtio-net-pci,restrict=on,hostfwd=tcp:127.0.0.1:%s-:22,guestfwd=tcp:10.0.2.100:9000-cmd:tee -a %s/sink", m.port, m.dir))
	m.qemu.Stderr = os.Stderr
	if err := m.qemu.Start(); err != nil {
		m.Fatal(err)
	}
	m.until("root", "systemctl is-system-running --wait || true")
}

// cutPower loses what the guest has not written to its disk.
func (m *vm) cutPower() {
	if m.qemu != nil {
		_ = m.qemu.Process.Kill()
		_ = m.qemu.Wait()
		m.qemu = nil
	}
}

// ssh is a command that runs a script in a login session of its own.
func (m *vm) ssh(ctx context.Context, user, script string) *exec.Cmd {
	return exec.CommandContext(ctx, "ssh", "-q", "-F", "none", "-i", m.image+"/key", "-p", m.port, "-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null",
		"-o", "ConnectTimeout=30", "-o", "ServerAliveInterval=60", "-o", "KexAlgorithms=curve25519-sha256", user+"@127.0.0.1", "set -e\n"+script)
}

func (m *vm) try(user, script string, input []byte) (string, error) {
	ctx, cancel := context.WithTimeout(m.Context(), waitTimeout)
	defer cancel()
	cmd := m.ssh(ctx, user, script)
	cmd.Stdin = bytes.NewReader(input)
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// run runs a script that must succeed.
func (m *vm) run(user, script string, input ...byte) string {
	m.Helper()
	out, err := m.try(user, script, input)
	if err != nil {
		log, _ := m.try("root", "journalctl --no-pager -n 30 -u 'gpupool*'; gpupool ps -a", nil)
		m.Fatalf("%s: %s: %v\n%s\n%s", user, script, err, out, log)
	}
	return out
}

// expect runs a script whose output must contain some texts.
func (m *vm) expect(user, script string, wants ...string) {
	m.Helper()
	out := m.run(user, script)
	m.Logf("%s", out)
	for _, want := range wants {
		if !strings.Contains(out, want) {
			m.Errorf("%s: %s: the output lacks %q", user, script, want)
		}
	}
}

// until repeats a script until it succeeds, also through a reboot.
func (m *vm) until(user, script string) {
	m.Helper()
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(3 * time.Second) {
		out, err := m.try(user, script, nil)
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			console, _ := os.ReadFile(m.dir + "/console")
			m.Fatalf("%s: %s: %v\n%s\nconsole:\n%s", user, script, err, out, console[max(0, len(console)-2000):])
		}
	}
}
