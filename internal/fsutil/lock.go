package fsutil

import (
	"io/fs"
	"os"
	"syscall"
)

// Lock opens path with the flags of [os.OpenFile] and locks it with flock(2), passing operation (such as LOCK_EX).
// Closing the file releases the lock. A new file gets mode 0600. With LOCK_NB, a lock that is held elsewhere gives
// EWOULDBLOCK.
func Lock(path string, flags, operation int) (*os.File, error) {
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), operation); err != nil {
		_ = f.Close()
		return nil, &fs.PathError{Op: "lock", Path: path, Err: err}
	}
	return f, nil
}
