package access

import (
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/site/activity"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/proc"
	"github.com/gpupool/gpupool/internal/site/shim/protocol"
)

// isLocalScraper reports whether a request from this machine may read all tenants' metrics without a token. Admins and
// system services may, and tenants and engines may not. ownsTenant reports whether a tenant has an owner, such as "uid 1001".
func (a *Access) isLocalScraper(r *http.Request, ownsTenant func(owner string) bool) bool {
	if a.config.Kubernetes.Serve && os.Getenv("KUBERNETES_SERVICE_HOST") != "" {
		return true // Only sidecars and kubectl port-forward reach the loopback of the server's pod.
	}
	uid, inTask, known := a.senderOf(r)
	switch {
	case !known:
		return false
	case uid == 0 || uid == a.localUsers.ServerUID:
		return true
	case a.Accounts.RunsTasks(uid):
		return false
	case uid == auth.NobodyUID: // Prometheus's image runs as nobody, and so may engines and older tasks.
		return !inTask()
	}
	user, noEntry := people.ByID(uid)
	id, err := a.localUsers.Identify(auth.Peer{UID: uid, GID: user.GID, Groups: user.Groups})
	if noEntry == nil && err == nil && id.Role == work.RoleAdmin {
		return !inTask() // A token of that user's tenant starts tasks under this UID.
	}
	return auth.IsSystemUID(uid) && !ownsTenant(auth.OwnerOf(uid)) && (id.Owner == "" || !ownsTenant(id.Owner))
}

// senderOf returns the user behind a connection from this machine. inTask searches all processes, and reports true
// unless the sender is known to be outside every task.
func (a *Access) senderOf(r *http.Request) (uid uint32, inTask func() bool, known bool) {
	if id, onSocket, err := auth.PeerIdentity(r.Context()); onSocket {
		hasCredentials := err == nil || id.Peer.UID != 0 // The error may only say that the sender is no local user.
		return id.Peer.UID, func() bool { return id.Peer.Task != 0 }, hasCredentials
	}
	server, isTCP := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	client, err := netip.ParseAddrPort(r.RemoteAddr)
	if !isTCP || err != nil {
		return 0, nil, false
	}
	uid, inode, known := activity.SocketOwner(client, server.AddrPort())
	return uid, func() bool {
		root, err := filepath.Abs(a.config.DataPath("run"))
		holders := proc.SocketHolders(proc.All())[inode]
		return err != nil || len(holders) == 0 || slices.ContainsFunc(holders, func(pid int) bool {
			_, found := protocol.MemberOf(root, pid)
			return found || !proc.Alive(pid) // The ancestors of a process that has just exited are unknown.
		})
	}, known
}
