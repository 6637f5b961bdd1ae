package shim

import (
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// No time passes in the bubble while children end, so each search is one that their ends have caused.
func TestEndingChildrenCauseNoSearch(t *testing.T) {
	program := exec.CommandContext(t.Context(), "sleep", "600")
	program.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := program.Start(); err != nil {
		t.Fatal(err)
	}
	defer program.Wait() //nolint:errcheck // The shim kills it.
	synctest.Test(t, func(t *testing.T) {
		searches := 0
		s := &shim{dir: protocol.Dir(t.TempDir()), childPID: program.Process.Pid, descendants: func(int) []int { searches++; return nil }}
		deaths := make(chan childExit, 401)
		deaths <- childExit{pid: s.childPID}
		for child := range 400 {
			deaths <- childExit{pid: -1 - child}
		}
		close(deaths)
		s.wait(nil, deaths)
		if searches != 1 {
			t.Errorf("400 children caused %d searches for processes, want 1", searches)
		}
	})
}
