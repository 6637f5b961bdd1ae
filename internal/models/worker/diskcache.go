package worker

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/models/diskcache"
	"github.com/gpupool/gpupool/internal/models/engine"
	"github.com/gpupool/gpupool/internal/site/proc"
)

// saveTimeout is how long llama.cpp may write its prompts to its disk cache before it is killed. Its cache in RAM has 8 GiB
// by default.
const saveTimeout = time.Minute

// makeDiskCache makes the directory of a prepared command, if it has one. It runs as the user with uid.
func makeDiskCache(c engine.Command, workDir, key string, uid int) (err error) {
	dir, target := c.DiskCache, c.DiskCacheTarget
	if dir == "" {
		return nil
	}
	if !filepath.IsAbs(dir) { // A container's is absolute.
		if dir, err = filepath.Abs(filepath.Join(workDir, dir)); err != nil {
			return err
		}
		target = dir
	}
	if err := diskcache.Make(dir, engine.DiskCachePrefix(key), uid); err != nil {
		return err
	}
	_ = os.Remove(c.DiskCacheLink()) // A script may start its engine again.
	return os.Symlink(target, c.DiskCacheLink())
}

// uid is that of the engine's user.
func (p *process) uid() int {
	if p.user == nil {
		return os.Geteuid()
	}
	return int(p.user.UID)
}

// saveDiskCache lets a healthy engine with a disk cache end by itself, which is when it saves its prompts.
func (p *process) saveDiskCache() {
	if !p.hasDiskCache {
		return
	}
	if p.label != "" {
		id, _ := p.runClient("ps", "-q", "--filter", "label="+p.label) // Without an ID, the next call fails.
		if _, err := p.runClient("kill", "--signal", "INT", strings.TrimSpace(id)); err != nil {
			return
		}
	} else {
		syscall.Kill(-p.cmd.Process.Pid, syscall.SIGINT) //nolint:errcheck // already gone
	}
	syscall.Kill(-p.cmd.Process.Pid, syscall.SIGCONT) //nolint:errcheck // It may be frozen.

	// A script may end before its engine does.
	for deadline := time.Now().Add(saveTimeout); len(p.pids()) > 0 || proc.Alive(int(p.containerPID.Load())); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			p.output.note("it has not saved its disk cache within %s, so some prompts are lost", saveTimeout)
			return
		}
	}
}
