package process

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// UserOf is whom the processes of a tenant run as; nil: the server's own user.
func (o Options) UserOf(tenant string) *people.Person {
	if u, named := o.Users[tenant]; named {
		return &u
	}
	return o.DefaultUser
}

// submitter finds a user of this machine who was one when they submitted a task, maybe on another.
func submitter(own work.User) (*people.Person, error) {
	now, err := Resolve(own)
	return &people.Person{User: own, Home: now.Home}, err
}

// Resolve is how this machine knows that user.
func Resolve(own work.User) (people.Person, error) {
	now, err := people.ByID(own.UID)
	if err != nil || now.Name != own.Name {
		return now, fmt.Errorf("user %s, who submitted the task as number %d, is not on this machine", own.Name, own.UID)
	}
	return now, nil
}

// defaultWork is where those who run as another user get their working directories: they
// cannot pass through the server's own folders, so it is beside them.
const defaultWork = "/var/lib/gpupool-work"

// setUser says whom a member runs as, and where.
func (r *Runner) setUser(l *Launch) error {
	u := r.o.UserOf(l.Spec.Tenant)
	if own := l.Spec.User; own != nil {
		if int(own.UID) == os.Geteuid() { // root, who need not become anyone
			return nil
		}
		now, err := submitter(*own)
		if err != nil {
			return err
		}
		u = now
	}
	if u == nil {
		return nil
	}
	if os.Geteuid() != 0 {
		return fmt.Errorf("the task is to run as user %s, and only a server that is root may do that: run it as root (sudo gpupool service install)", u)
	}
	l.User, l.Work = u, r.workDirOf(l.Spec.ID)
	return nil
}

// workDirOf is the working directory of a member that runs as another user. Servers over
// different folders do not meet there.
func (r *Runner) workDirOf(id runner.ID) string {
	return filepath.Join(r.o.Work, Instance(r.root), id.String())
}

// Instance is a short name for a runner's folder, for what must be unique on the machine.
func Instance(root string) string {
	if abs, err := filepath.Abs(root); err == nil {
		root = abs
	}
	sum := sha256.Sum256([]byte(root))
	return hex.EncodeToString(sum[:4])
}

// prepareWorkDir makes the member's own working directory, or takes over that of its last attempt here:
// what it saved there it finds again. A new one has the folder that came with the task.
func (s *shim) prepareWorkDir(upload string) (string, error) {
	u, dir := s.launch.User, s.dir.Path(DirWork)
	if u == nil {
		if s.reuseWorkDir(dir, func(id runner.ID) string { return DirOf(filepath.Dir(string(s.dir)), id).Path(DirWork) }) {
			return dir, nil
		}
		return dir, s.createWorkDir(dir, upload)
	}
	dir = s.launch.Work
	if err := os.MkdirAll(filepath.Dir(dir), 0o711); err != nil { //nolint:gosec // passed through, and not listed
		return "", fmt.Errorf("cannot create process.work_dir: %w", err)
	}
	if err := os.RemoveAll(dir); err != nil { // of one with this number, before the server's folder was made anew
		return "", err
	}
	if s.reuseWorkDir(dir, func(id runner.ID) string { return filepath.Join(filepath.Dir(dir), id.String()) }) {
		return dir, nil
	}
	return dir, s.createWorkDir(dir, upload)
}

// createWorkDir makes the directory whole or not at all: the next attempt takes over what is there.
func (s *shim) createWorkDir(dir, upload string) error {
	fresh := dir + ".new"
	err := errors.Join(os.RemoveAll(fresh), os.Mkdir(fresh, 0o700))
	if u := s.launch.User; err == nil && u != nil {
		err = os.Chown(fresh, int(u.UID), int(u.GID))
	}
	if err == nil {
		err = s.unpack(upload, fresh)
	}
	if err == nil {
		err = os.WriteFile(s.dir.Path(FileMade), nil, 0o600)
	}
	if err == nil {
		err = os.Rename(fresh, dir)
	}
	return err
}

// reuseWorkDir moves the working directory of an earlier attempt to where this one has its own. Another
// user's is left alone: it is of a task that had the same number before the server's folder was made
// anew.
func (s *shim) reuseWorkDir(dir string, of func(runner.ID) string) bool {
	for id := s.launch.Spec.ID; id.Epoch > 1; {
		id.Epoch--
		info, err := os.Lstat(of(id))
		if err != nil || !info.IsDir() {
			continue
		}
		if st, is := info.Sys().(*syscall.Stat_t); s.launch.User != nil && (!is || st.Uid != s.launch.User.UID) {
			continue
		}
		return os.Rename(of(id), dir) == nil
	}
	return false
}
