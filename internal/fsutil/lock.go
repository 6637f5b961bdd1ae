package fsutil

import (
	"io/fs"
	"os"
	"syscall"
)

// Lock opens path with the flags of [os.OpenFile], and takes the flock(2) lock how until the file is closed.
// A new file is private to its owner. With LOCK_NB, a lock that is held elsewhere gives EWOULDBLOCK.
func Lock(path string, flags, how int) (*os.File, error) {
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), how); err != nil {
		_ = f.Close()
		return nil, &fs.PathError{Op: "lock", Path: path, Err: err}
	}
	return f, nil
}
