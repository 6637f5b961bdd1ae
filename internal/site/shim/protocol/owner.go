package protocol

import (
	"path/filepath"
	"strings"

	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// MemberOf returns the member below a runner's root whose shim is an ancestor of a process. A shim adopts its orphans, so
// no process can leave it. Anyone can imitate a shim's command line, but only a shim writes its pid into that root.
func MemberOf(root string, pid int) (_ runner.ID, found bool) {
	for ; pid > 1; pid, _ = proc.Parent(pid) {
		id, ok := runner.ParseID(filepath.Base(strings.TrimSuffix(proc.Read(pid, "cmdline"), "\x00")))
		if ok && DirOf(root, id).ShimPID() == pid {
			return id, true
		}
	}
	return runner.ID{}, false
}
