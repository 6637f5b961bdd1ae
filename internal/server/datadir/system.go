package datadir

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"

	"github.com/gpupool/gpupool/client"
)

// TestSystemSocket is the variable with which tests make commands look for the system-wide server elsewhere, so that
// they do not find the real one of the machine that they run on.
const TestSystemSocket = "GPUPOOL_TEST_SYSTEM_SOCKET"

// FindSystemSocket returns the path of the system-wide server's socket, or "" if there is none. A server that has
// stopped leaves its socket behind; see Listens.
func FindSystemSocket() string {
	path := cmp.Or(os.Getenv(TestSystemSocket), SystemSocket)
	if _, err := os.Stat(path); err != nil && !errors.Is(err, fs.ErrPermission) { //nolint:gosec // The caller names its own socket.
		return ""
	}
	return path
}

// Listens reports whether a server listens on a socket. One that is too busy, or closed to the caller, counts.
func Listens(socket string) bool {
	if socket == "" {
		return false
	}
	conn, err := client.BySocket(socket)(context.Background(), "", "")
	if err == nil {
		_ = conn.Close()
	}
	return !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, fs.ErrNotExist)
}
