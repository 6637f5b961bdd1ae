package bolt

import (
	"os"

	"golang.org/x/sys/unix"
)

// allocate allocates disk blocks for the first end bytes of f.
func allocate(f *os.File, end int64) error { return unix.Fallocate(int(f.Fd()), 0, 0, end) }
