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
func newTempDir(name string) (f *tempDir, err error) {
	f = &tempDir{}
	defer func() {
		if err != nil {
			f.releaseStartLock()
		}
	}()
	if err := os.Mkdir(tempRoot(), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return f, fmt.Errorf("cannot create Ray's temporary directory: %w", err)
	}
	if info, err := os.Lstat(tempRoot()); err != nil || !info.IsDir() || info.Mode().Perm() != 0o700 || owner(info) != os.Getuid() {
		return f, fmt.Errorf("the temporary directory of Ray, %s, is not private to you: remove it", tempRoot())
	}
	if f.startLock, err = fsutil.Lock(tempRoot(), os.O_RDONLY, syscall.LOCK_EX); err != nil {
		return f, err
	}
	entries, err := os.ReadDir(tempRoot())
	if err != nil {
		return f, err
	}
	for _, e := range entries {
		path := filepath.Join(tempRoot(), e.Name())
		if l, err := fsutil.Lock(path, os.O_RDONLY, syscall.LOCK_EX|syscall.LOCK_NB); err == nil { // abandoned
			os.RemoveAll(path) //nolint:errcheck // the next caller retries
			l.Close()          //nolint:errcheck // only the lock matters
		}
	}
	f.path = filepath.Join(tempRoot(), name)
	if name != "" {
		err = os.Mkdir(f.path, 0o700)
	} else {
		f.path, err = os.MkdirTemp(tempRoot(), "")
	}
	if err == nil {
		f.lock, err = fsutil.Lock(f.path, os.O_RDONLY, syscall.LOCK_EX)
	}
	return f, err
}

func owner(info os.FileInfo) int {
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
