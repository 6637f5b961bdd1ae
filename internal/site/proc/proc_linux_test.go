package proc

import (
	"errors"
	"os/exec"
	"syscall"
	"testing"
)

// TestGroup finds the leader, an orphan that stayed in the group, and a child that left it.
func TestGroup(t *testing.T) {
	cmd := exec.Command("sh", "-c", "exec 3<&0; (cat <&3 &); setsid sh -c 'echo; exec cat'; true")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err := errors.Join(err1, err2, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait() //nolint:errcheck // All three end with their input.
	defer in.Close()
	if _, err := out.Read(make([]byte, 1)); err != nil || len(Group(cmd.Process.Pid)) != 3 {
		t.Errorf("the group has %v, %v; want three processes", Group(cmd.Process.Pid), err)
	}
}
