package ray

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// tempDir is the temporary directory of one Ray node. Nodes cannot share one, because two that start together
// choose the same socket name. The path is short, because a socket's path is limited to 107 bytes.
type tempDir struct {
	path      string
	lock      *os.File // held while the directory is in use
	startLock *os.File // serialises the start-up of this user's nodes
}

// tempRoot returns the parent of this user's temporary directories.
func tempRoot() string { return fmt.Sprintf("/tmp/gpupool-ray-%d", os.Getuid()) }

// newTempDir creates a directory, with a random name if name is empty, and removes any that killed processes left
// behind. Other callers block until releaseStartLock is called.
func newTempDir(name string) (dir *tempDir, err error) {
	dir = &tempDir{}
	defer func() {
		if err != nil {
			dir.releaseStartLock()
		}
	}()
	if err := os.Mkdir(tempRoot(), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return dir, fmt.Errorf("cannot create Ray's temporary directory: %w", err)
	}
	if info, err := os.Lstat(tempRoot()); err != nil || !info.IsDir() || info.Mode().Perm() != 0o700 || ownerUID(info) != os.Getuid() {
		return dir, fmt.Errorf("the temporary directory of Ray, %s, is not private to you: remove it", tempRoot())
	}
	if dir.startLock, err = fsutil.Lock(tempRoot(), os.O_RDONLY, syscall.LOCK_EX); err != nil {
		return dir, err
	}
	entries, err := os.ReadDir(tempRoot())
	if err != nil {
		return dir, err
	}
	for _, e := range entries {
		path := filepath.Join(tempRoot(), e.Name())
		if l, err := fsutil.Lock(path, os.O_RDONLY, syscall.LOCK_EX|syscall.LOCK_NB); err == nil { // abandoned
			os.RemoveAll(path) //nolint:errcheck // the next caller retries
			l.Close()          //nolint:errcheck // only the lock matters
		}
	}
	dir.path = filepath.Join(tempRoot(), name)
	if name != "" {
		err = os.Mkdir(dir.path, 0o700)
	} else {
		dir.path, err = os.MkdirTemp(tempRoot(), "")
	}
	if err == nil {
		dir.lock, err = fsutil.Lock(dir.path, os.O_RDONLY, syscall.LOCK_EX)
	}
	return dir, err
}

func ownerUID(info os.FileInfo) int {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return int(st.Uid)
	}
	return -1
}

// releaseStartLock lets this user's next node start.
func (d *tempDir) releaseStartLock() {
	d.startLock.Close() //nolint:errcheck // only the lock matters
}

func (d *tempDir) remove() {
	os.RemoveAll(d.path) //nolint:errcheck // newTempDir removes leftovers
	d.lock.Close()       //nolint:errcheck // only the lock matters
	d.releaseStartLock()
}
