package people

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gpupool/gpupool/internal/core/work"
)

// CanRead reports whether a user can open a file or directory. The caller must be root.
func CanRead(u work.User, path string) bool {
	return As(&u, func() error {
		f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // A pipe may have no writer.
		if err != nil {
			return err
		}
		return f.Close()
	}) == nil
}

// OwnsHome reports whether the user's home directory exists and is theirs. That of a system account often is not.
func (p Person) OwnsHome() bool {
	info, err := os.Stat(p.Home)
	if err != nil {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Uid == p.UID
}

// MakeHome creates a home that gpupool manages. The server's own (nil) may be used by whatever user an image names, so it is
// open to all, inside a directory that only the server can enter.
func MakeHome(dir string, owner *work.User) error {
	if owner == nil {
		return errors.Join(os.MkdirAll(dir, 0o700), os.Chmod(dir, 0o777)) //nolint:gosec // see above
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o711); err != nil { //nolint:gosec // users pass through it
		return err
	}
	return errors.Join(os.MkdirAll(dir, 0o700), os.Lchown(dir, int(owner.UID), int(owner.GID)))
}
