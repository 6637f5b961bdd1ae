package people

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/gpupool/gpupool/internal/core/work"
)

// A user's path may be on a hung mount, so these functions access it in a child process, which can be killed.

// CanRead reports whether a user can open a file or directory. The caller must be root.
func CanRead(u work.User, path string) bool {
	_, err := runAs(&u, "/bin/sh", "-c", `test -r "$0"`, path)
	return err == nil
}

// OwnsHome reports whether the user's home directory exists and is owned by the user. That is often false for system
// accounts.
func (a Account) OwnsHome() bool {
	_, err := runAs(&a.User, "/bin/sh", "-c", `test -O "$0"`, a.Home)
	return err == nil
}

// RealPath returns an absolute path with its symbolic links resolved. The path must exist.
func RealPath(path string) (string, error) {
	return runAs(nil, "/bin/sh", "-c", `test -e "$0" && exec realpath "$0"`, path)
}

// MakeHome creates a home directory that gpupool manages. Without an owner it is world-writable, because a
// container image may run as any user. Its parent is then accessible only to the server.
func MakeHome(dir string, owner *work.User) error {
	if owner == nil {
		return errors.Join(os.MkdirAll(dir, 0o700), os.Chmod(dir, 0o777)) //nolint:gosec // see above
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o711); err != nil { //nolint:gosec // users pass through it
		return err
	}
	return errors.Join(os.MkdirAll(dir, 0o700), os.Lchown(dir, int(owner.UID), int(owner.GID)))
}
