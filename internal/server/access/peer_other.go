//go:build !linux

package access

import (
	"net"
	"os"

	"github.com/gpupool/gpupool/internal/server/auth"
)

// peerOf assumes that the peer is the server's own user. Outside Linux the socket is in the data directory, which
// no other user can access.
func peerOf(*net.UnixConn) (auth.Peer, error) {
	return auth.Peer{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}, nil
}
