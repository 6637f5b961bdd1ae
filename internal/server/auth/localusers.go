package auth

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/accounts"
	"github.com/gpupool/gpupool/internal/site/people"
)

// Peer holds the credentials of the process at the other end of a Unix socket.
type Peer struct {
	UID, GID uint32
	Groups   []uint32 // supplementary groups
	PID      int      // 0 if the process is in another PID namespace
	Confined bool     // it has no_new_privs, like a task submitted with a token, or cannot be inspected

	Task work.TaskID // the task that it belongs to, or 0
}

type peerKey struct{}

// WithPeer attaches a function that identifies the connection's peer. A nil function removes it.
func WithPeer(ctx context.Context, identify func() (Identity, error)) context.Context {
	return context.WithValue(ctx, peerKey{}, identify)
}

// PeerIdentity returns the identity of a caller on the Unix socket. ok is false for other connections.
func PeerIdentity(ctx context.Context) (id Identity, ok bool, err error) {
	identify, ok := ctx.Value(peerKey{}).(func() (Identity, error))
	if !ok || identify == nil {
		return id, false, nil
	}
	id, err = identify()
	return id, true, err
}

// LocalUsers maps local Unix users to roles and tenants.
type LocalUsers struct {
	Admins    string // the group whose members are admins; optional
	ByGroup   bool   // one tenant per primary group, instead of one per user
	ServerUID uint32 // the server's UID
}

// NobodyUID is the user nobody. The kernel also reports it for users with no mapping in the server's user namespace.
const NobodyUID = 65534

// ownerFormat is the format of Identity.Owner for a user's own tenant.
const ownerFormat = "uid %d"

// OwnerOf returns Identity.Owner for a user's own tenant.
func OwnerOf(uid uint32) string { return fmt.Sprintf(ownerFormat, uid) }

// UIDOfOwner is the inverse of OwnerOf. ok is false if the tenant belongs to a group, or has no owner.
func UIDOfOwner(owner string) (uid uint32, ok bool) {
	_, err := fmt.Sscanf(owner, ownerFormat, &uid)
	return uid, err == nil
}

// Identify returns a local user's identity. IDs come from the kernel, and names from the system's user database.
func (u LocalUsers) Identify(peer Peer) (Identity, error) {
	if peer.UID == NobodyUID {
		return Identity{}, errors.New("the server cannot identify your user: you are nobody, or in a user namespace that it " +
			"cannot see into, and part of none of its running tasks; connect as a user of its machine, or use a token")
	}
	user, err := people.ByID(peer.UID)
	if err != nil && peer.UID != u.ServerUID {
		return Identity{}, fmt.Errorf("%w: connect as a user that exists there, or use a token", err)
	}
	if accounts.IsManaged(user.User) && peer.UID != u.ServerUID {
		return Identity{}, fmt.Errorf("%s is the account of a tenant's tasks, and this process is part of none of them: use a token", user.Name)
	}
	id := Identity{Kind: KindUser, ID: OwnerOf(peer.UID), Name: user.Name, Role: work.RoleTenant, Peer: peer}
	switch {
	case peer.UID == 0 || peer.UID == u.ServerUID || u.isAdmin(peer):
		id.Role = work.RoleAdmin
	case u.ServerUID != 0:
		return Identity{}, fmt.Errorf("this server runs as user %d and cannot run tasks as other users: "+
			"ask its admin for a token, or to install it for all users (sudo gpupool service install)", u.ServerUID)
	}
	if u.ServerUID != 0 { // All tasks run as the server's user.
		return id, nil
	}
	id.User = &work.User{Name: user.Name, UID: peer.UID, GID: peer.GID, Groups: peer.Groups}
	if peer.UID == 0 { // root has no tenant of its own.
		return id, nil
	}
	id.DefaultTenant = tenantName(user.Name, peer.UID)
	id.Owner = id.ID
	if u.ByGroup {
		group, err := people.GroupName(user.GID)
		if err != nil {
			return Identity{}, fmt.Errorf("the tenant of %s is their primary group, and %w", user.Name, err)
		}
		id.DefaultTenant = tenantName(group, user.GID)
		id.Owner = groupOwner(user.GID)
	}
	if id.Role == work.RoleTenant {
		id.Tenant = id.DefaultTenant
		id.AdminGroup = u.Admins
	}
	return id, nil
}

// HasOwnerNamed reports whether this machine has a user of that name or, if tenants are by group, such a group.
func (u LocalUsers) HasOwnerNamed(name string) bool {
	if u.ByGroup {
		_, err := people.GroupID(name)
		return err == nil
	}
	_, err := people.Parse(name)
	return err == nil
}

// isAdmin reports whether the peer is in the admin group. A confined process never qualifies: it may be a task
// submitted with a tenant token, and a stolen token must not gain the admin rights of the task's Unix user.
func (u LocalUsers) isAdmin(peer Peer) bool {
	if u.Admins == "" || peer.Confined {
		return false
	}
	gid, err := people.GroupID(u.Admins)
	return err == nil && (peer.GID == gid || slices.Contains(peer.Groups, gid))
}

// numericPrefix starts the tenant name of a user or group whose own name is not a valid tenant name.
const numericPrefix = "id-"

// tenantName returns a unique tenant name for a user or group. That is its own name if possible, and otherwise a
// numeric one such as id-1001. ValidSecretName serves here to check that the name is safe as a file name.
func tenantName(name string, id uint32) string {
	if !work.ValidSecretName(name) || strings.HasPrefix(name, "_") || strings.HasPrefix(name, numericPrefix) {
		return numericPrefix + strconv.FormatUint(uint64(id), 10)
	}
	return work.TenantNamed(name)
}
