package secrets

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// A backup is another process than the server. It holds these locks so that the files which it copies
// are those of the journal that it has read.
const (
	valuesLock = ".values.lock"
	shellsLock = ".shells.lock"
)

// ErrPinned says that a shell cannot be dropped until a backup has copied it.
var ErrPinned = errors.New("a backup is copying the stored environments")

// PinValues makes changes of named secrets wait until unpin is called.
func (s Store) PinValues() (unpin func(), err error) { return s.lock(valuesLock, syscall.LOCK_EX) }

// PinShells makes DropShell return ErrPinned until unpin is called.
func (s Store) PinShells() (unpin func(), err error) { return s.lock(shellsLock, syscall.LOCK_EX) }

// lock locks a file beside the directory. A backup by root gives it to the server's user.
func (s Store) lock(name string, how int) (unlock func(), err error) {
	f, err := os.OpenFile(filepath.Clean(s.Dir)+name, os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(filepath.Dir(f.Name())); err == nil && os.Geteuid() == 0 {
		if owner, ok := info.Sys().(*syscall.Stat_t); ok {
			_ = f.Chown(int(owner.Uid), int(owner.Gid))
		}
	}
	if err := syscall.Flock(int(f.Fd()), how); err != nil {
		_ = f.Close()
		return nil, err
	}
	return func() { _ = f.Close() }, nil
}

// unlessPinned takes a lock for the server. It works without one where that cannot be created, as on a full disk.
func (s Store) unlessPinned(name string, how int) (unlock func(), err error) {
	unlock, err = s.lock(name, how)
	switch {
	case errors.Is(err, syscall.EWOULDBLOCK):
		return nil, ErrPinned
	case err != nil:
		return func() {}, nil //nolint:nilerr // See above.
	}
	return unlock, nil
}

// changeValues waits until no backup is reading the named secrets.
func (s Store) changeValues() (done func()) {
	done, _ = s.unlessPinned(valuesLock, syscall.LOCK_SH)
	return done
}
