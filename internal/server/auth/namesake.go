package auth

import (
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/accounts"
	"github.com/gpupool/gpupool/internal/site/people"
)

// IsSystemUID covers the default range of login.defs(5), and systemd's DynamicUser.
func IsSystemUID(uid uint32) bool { return uid < 1000 || uid >= 61184 && uid <= 65519 }

// isLoginScreen covers the UIDs that systemd keeps for display managers (systemd.io/UIDS-GIDS).
func isLoginScreen(uid uint32) bool { return uid >= 60578 && uid <= 60705 }

// usersGID is the group users, which some distributions make the primary group of ordinary logins.
const usersGID = 100

// groupOwner returns Identity.Owner for the tenant of a group.
func groupOwner(gid uint32) string { return groupOwnerPrefix + strconv.FormatUint(uint64(gid), 10) }

const groupOwnerPrefix = "gid "

// IsGroupOwner reports whether a tenant with this owner is shared by the members of a Unix group.
func IsGroupOwner(owner string) bool { return strings.HasPrefix(owner, groupOwnerPrefix) }

// OwnerFor returns Identity.Owner for a user: the user, or their primary group if tenants are by group.
func (u LocalUsers) OwnerFor(user work.User) string {
	if u.ByGroup {
		return groupOwner(user.GID)
	}
	return OwnerOf(user.UID)
}

// Namesake returns the ordinary login, or group of such, whose tenant has this name, as an Identity.Owner. It returns ""
// if there is none. Root and system accounts never count, and the built-in tenants have no namesakes.
func (u LocalUsers) Namesake(tenant string) (owner string) {
	if u.ServerUID != 0 || tenant == DefaultTenant || tenant == work.ModelsTenant {
		return ""
	}
	name, id, found := u.lookUp(tenant)
	isOrdinary := !IsSystemUID(id) && !isLoginScreen(id) && id != NobodyUID && !accounts.IsManaged(work.User{Name: name, UID: id})
	switch {
	case !found || tenantName(name, id) != tenant:
	case u.ByGroup && (isOrdinary || id == usersGID):
		return groupOwner(id)
	case isOrdinary:
		return OwnerOf(id)
	}
	return ""
}

// lookUp returns the user or group that tenantName may have named a tenant after.
func (u LocalUsers) lookUp(tenant string) (name string, id uint32, found bool) {
	name = tenant
	if tenant == work.NamesakeTenant {
		name = work.ModelsTenant
	}
	digits, hasPrefix := strings.CutPrefix(tenant, numericPrefix)
	number, err := strconv.ParseUint(digits, 10, 32)
	isNumeric := hasPrefix && err == nil
	var user people.Account
	switch {
	case u.ByGroup && isNumeric:
		name, err = people.GroupName(uint32(number))
		return name, uint32(number), err == nil
	case u.ByGroup:
		id, err = people.GroupID(name)
		return name, id, err == nil
	case isNumeric:
		user, err = people.ByID(uint32(number))
	default:
		user, err = people.Parse(name)
	}
	return user.Name, user.UID, err == nil
}
