package secrets

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// A backup runs in its own process. It pins the store by holding these file locks exclusively, so that the copied files
// match its copy of the journal. Writers take the same locks in shared mode, and so do not block each other.
const (
	valuesLock = ".values.lock"
	shellsLock = ".shells.lock"
)

// ErrPinned means that a Shell (a task's saved environment) cannot be deleted until a backup has copied it.
var ErrPinned = errors.New("a backup is copying the stored environments")

// PinValues blocks changes to named secrets until unpin is called.
func (s Store) PinValues() (unpin func(), err error) { return s.lock(valuesLock, syscall.LOCK_EX) }

// PinShells makes DeleteShell return ErrPinned until unpin is called.
func (s Store) PinShells() (unpin func(), err error) { return s.lock(shellsLock, syscall.LOCK_EX) }

// lock locks a file next to Store.Dir. When run as root, it makes the data directory's owner the file's owner, so
// that the server can still open it.
func (s Store) lock(name string, flockMode int) (unlock func(), err error) {
	f, err := fsutil.Lock(filepath.Clean(s.Dir)+name, os.O_CREATE|os.O_RDONLY, flockMode)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(filepath.Dir(f.Name())); err == nil && os.Geteuid() == 0 {
		if owner, ok := info.Sys().(*syscall.Stat_t); ok {
			_ = f.Chown(int(owner.Uid), int(owner.Gid))
		}
	}
	return func() { _ = f.Close() }, nil
}

// lockBestEffort takes a lock, or returns ErrPinned if that would block under LOCK_NB. If the lock file cannot be
// created, as on a full disk, it succeeds without a lock.
func (s Store) lockBestEffort(name string, flockMode int) (unlock func(), err error) {
	unlock, err = s.lock(name, flockMode)
	switch {
	case errors.Is(err, syscall.EWOULDBLOCK):
		return nil, ErrPinned
	case err != nil:
		return func() {}, nil //nolint:nilerr // See above.
	}
	return unlock, nil
}

// lockAgainstBackup waits until no backup is reading the named secrets.
func (s Store) lockAgainstBackup() (unlock func()) {
	unlock, _ = s.lockBestEffort(valuesLock, syscall.LOCK_SH)
	return unlock
}
