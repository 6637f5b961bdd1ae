package process

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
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
	now, err := people.Resolve(own)
	return &people.Person{User: own, Home: now.Home}, err
}

// defaultWork is where those who run as another user get their working directories: they
// cannot pass through the server's own folders, so it is beside them.
const defaultWork = "/var/lib/gpupool-work"

// setUser says whom a member runs as, and where.
func (r *Runner) setUser(l *protocol.Launch) error {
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
