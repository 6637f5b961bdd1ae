package datadir

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"

	"github.com/gpupool/gpupool/client"
)

// The file name of the server's Unix socket, and its system-wide path, which only root can create.
const (
	Socket       = "gpupool.sock"
	SystemSocket = "/run/gpupool/" + Socket
)

// SocketPath returns the default socket path, which is the first of these that applies:
//
//   - a file in systemd's runtime directory, if there is one;
//   - SystemSocket, for root on Linux without an explicit data directory;
//   - a file in the private data directory.
func SocketPath(dataDir string, explicitData bool) string {
	if runtimeDir := os.Getenv("RUNTIME_DIRECTORY"); runtimeDir != "" && filepath.IsAbs(runtimeDir) {
		return filepath.Join(runtimeDir, Socket)
	}
	if os.Geteuid() == 0 && !explicitData && runtime.GOOS == "linux" {
		return SystemSocket
	}
	return filepath.Join(cmp.Or(dataDir, "."), Socket)
}

// Listen listens on a Unix socket, after removing any socket file that an earlier server left. Closing the listener
// does not remove the file, which by then may belong to the next server.
func Listen(ctx context.Context, path string, mode fs.FileMode) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	addr, release, err := client.SocketAt(path) // addr is a shorter alias if path is too long to bind.
	if err != nil {
		return nil, err
	}
	defer release()
	l, err := new(net.ListenConfig).Listen(ctx, "unix", addr)
	if err != nil {
		return nil, err
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false)
	if err := os.Chmod(path, mode); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}
