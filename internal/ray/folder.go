package ray

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gpupool/gpupool/internal/fsutil"
)

// folder is where a node of Ray has its files while its program runs: its own, as two that start at
// once in one folder choose the same socket, and short, as the path of a socket has 107 bytes at most.
// What a killed program left is removed by the next.
type folder struct {
	path  string
	lock  *os.File // held as long as it is used
	alone *os.File // held until the node has started: no other of this user does so meanwhile
}

// parent is the folder of all folders of this user.
func parent() string { return fmt.Sprintf("/tmp/gpupool-ray-%d", os.Getuid()) }

// newFolder makes a folder; "" is a name that nobody has. Nobody else can do so before started is called.
func newFolder(name string) (f *folder, err error) {
	f = &folder{}
	defer func() {
		if err != nil {
			f.started()
		}
	}()
	if err := os.Mkdir(parent(), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return f, fmt.Errorf("cannot create Ray's temporary directory: %w", err)
	}
	if info, err := os.Lstat(parent()); err != nil || !info.IsDir() || info.Mode().Perm() != 0o700 || owner(info) != os.Getuid() {
		return f, fmt.Errorf("the temporary directory of Ray, %s, is not private to you: remove it", parent())
	}
	if f.alone, err = fsutil.Lock(parent(), os.O_RDONLY, syscall.LOCK_EX); err != nil {
		return f, err
	}
	entries, err := os.ReadDir(parent())
	if err != nil {
		return f, err
	}
	for _, e := range entries {
		path := filepath.Join(parent(), e.Name())
		if l, err := fsutil.Lock(path, os.O_RDONLY, syscall.LOCK_EX|syscall.LOCK_NB); err == nil { // nobody uses it
			os.RemoveAll(path) //nolint:errcheck // the next one tries again
			l.Close()          //nolint:errcheck // only the lock matters
		}
	}
	if f.path = filepath.Join(parent(), name); name != "" {
		err = os.Mkdir(f.path, 0o700)
	} else {
		f.path, err = os.MkdirTemp(parent(), "")
	}
	if err == nil {
		f.lock, err = fsutil.Lock(f.path, os.O_RDONLY, syscall.LOCK_EX)
	}
	return f, err
}

func owner(info os.FileInfo) int {
	if st, is := info.Sys().(*syscall.Stat_t); is {
		return int(st.Uid)
	}
	return -1
}

// started lets others start.
func (f *folder) started() {
	f.alone.Close() //nolint:errcheck // only the lock matters
}

func (f *folder) remove() {
	os.RemoveAll(f.path) //nolint:errcheck // what is left is removed by the next program
	f.lock.Close()       //nolint:errcheck // only the lock matters
	f.started()
}
