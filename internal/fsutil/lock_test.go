package fsutil

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestLockExcludesOthersUntilClosed(t *testing.T) {
	const exclusive = syscall.LOCK_EX | syscall.LOCK_NB
	path := filepath.Join(t.TempDir(), "lock")
	if _, err := Lock(path, os.O_RDWR, exclusive); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("without O_CREATE: got %v", err)
	}
	for range 2 {
		held, err := Lock(path, os.O_RDWR|os.O_CREATE, exclusive)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Lock(path, os.O_RDWR, exclusive); !errors.Is(err, syscall.EWOULDBLOCK) {
			t.Errorf("while it is held: got %v", err)
		}
		if err := held.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
