package auth_test

import (
	"context"
	"os/user"
	"strconv"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/auth"
)

// Peer credentials map to a role and a tenant.
func TestIdentify(t *testing.T) {
	daemon, err := user.Lookup("daemon") // This user exists on most systems.
	if err != nil {
		t.Skip(err)
	}
	n, err := strconv.ParseUint(daemon.Uid, 10, 32)
	if err != nil {
		t.Fatal(err)
	}
	uid, staff := uint32(n), auth.LocalUsers{Admins: "sys"}
	group, err := user.LookupGroup("sys")
	if err != nil {
		t.Skip(err)
	}
	g, err := strconv.ParseUint(group.Gid, 10, 32)
	if err != nil {
		t.Fatal(err)
	}
	sys := uint32(g)
	for _, x := range []struct {
		what         string
		people       auth.LocalUsers
		peer         auth.Peer
		role         work.Role
		tenant, pays string
		refused      string
	}{
		{what: "a user", peer: auth.Peer{UID: uid, GID: 7, Groups: []uint32{8}}, role: work.RoleTenant, tenant: "daemon", pays: "daemon"},
		{what: "tenants by group", people: auth.LocalUsers{ByGroup: true}, peer: auth.Peer{UID: uid, GID: 7}, role: work.RoleTenant, tenant: "daemon", pays: "daemon"},
		{what: "root", peer: auth.Peer{}, role: work.RoleAdmin},
		{what: "root on an unprivileged server", people: auth.LocalUsers{ServerUID: uid}, role: work.RoleAdmin},
		{what: "the server's user", people: auth.LocalUsers{ServerUID: uid}, peer: auth.Peer{UID: uid}, role: work.RoleAdmin},
		{what: "an admin by their groups", people: staff, peer: auth.Peer{UID: uid, Groups: []uint32{sys}}, role: work.RoleAdmin, pays: "daemon"},
		{what: "an admin by their primary group", people: staff, peer: auth.Peer{UID: uid, GID: sys}, role: work.RoleAdmin, pays: "daemon"},
		{what: "an admin's task that came by a token", people: staff, peer: auth.Peer{UID: uid, GID: sys, Confined: true}, role: work.RoleTenant, tenant: "daemon", pays: "daemon"},
		{what: "someone else, where the server is not root", people: auth.LocalUsers{ServerUID: 4242}, peer: auth.Peer{UID: uid}, refused: "cannot run tasks as other users"},
		{what: "a number without a user", peer: auth.Peer{UID: 3123456}, refused: "no user with UID 3123456"},
		{what: "a user of another container", peer: auth.Peer{UID: 65534}, refused: "cannot identify your user"},
	} {
		id, err := x.people.Identify(x.peer)
		if x.refused != "" {
			if err == nil || !strings.Contains(err.Error(), x.refused) {
				t.Errorf("%s: got %+v, %v, want %q", x.what, id, err, x.refused)
			}
			continue
		}
		if err != nil || id.Role != x.role || id.Tenant != x.tenant || id.DefaultTenant != x.pays || id.Kind != auth.KindUser {
			t.Errorf("%s: got %+v, %v", x.what, id, err)
		}
		if x.people.ByGroup != strings.HasPrefix(id.Owner, "gid ") {
			t.Errorf("%s: the tenant's owner is %q", x.what, id.Owner)
		}
		if (x.people.ServerUID != 0) != (id.User == nil) || id.User != nil && id.User.UID != x.peer.UID {
			t.Errorf("%s: their tasks run as %+v", x.what, id.User)
		}
	}
}

func TestNoPeer(t *testing.T) {
	for _, ctx := range []context.Context{t.Context(), auth.WithPeer(t.Context(), nil)} {
		if id, ok, err := auth.PeerIdentity(ctx); ok || err != nil {
			t.Errorf("got %+v, %t, %v", id, ok, err)
		}
	}
}
