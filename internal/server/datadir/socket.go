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

// Socket is the name of the server's Unix socket, and Everyone's where all users of a machine
// find it: only root can listen there.
const (
	Socket   = "gpupool.sock"
	Everyone = "/run/gpupool/" + Socket
)

// SocketOf is where a server listens for the people of its machine: in the folder that systemd
// made for it, for everyone where it is root and has no folder of its own choice, else in its data
// folder, which only its own user can enter.
func SocketOf(data string, chosen bool) string {
	if run := os.Getenv("RUNTIME_DIRECTORY"); run != "" && filepath.IsAbs(run) {
		return filepath.Join(run, Socket)
	}
	if os.Geteuid() == 0 && !chosen && runtime.GOOS == "linux" {
		return Everyone
	}
	return filepath.Join(cmp.Or(data, "."), Socket)
}

// Listen listens on a Unix socket, in place of one that an earlier server left. Closing it does not
// remove the file, which by then may be the next server's.
func Listen(ctx context.Context, path string, mode fs.FileMode) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	at, done, err := client.SocketAt(path)
	if err != nil {
		return nil, err
	}
	defer done()
	l, err := new(net.ListenConfig).Listen(ctx, "unix", at)
	if err != nil {
		return nil, err
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false)
	if err := os.Chmod(path, mode); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}
