// Package people resolves this machine's Unix users and groups, and reads and sets resource limits. A lookup costs
// a file read, or a run of getent if users come from a directory service such as LDAP.
package people

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

// Account is a Unix user with a home directory.
type Account struct {
	work.User
	Home string `json:"home,omitempty"` // as the user database has it; it may be missing, or on a mount that hangs
}

// String formats the user as UID:GID.
func (a Account) String() string { return fmt.Sprintf("%d:%d", a.UID, a.GID) }

// Parse resolves a user name. It also accepts a numeric UID:GID, which need not be in the user database.
func Parse(text string) (Account, error) {
	uid, gid, numeric := strings.Cut(text, ":")
	if numeric {
		u, err1 := parseID(uid)
		g, err2 := parseID(gid)
		if err1 != nil || err2 != nil {
			return Account{}, fmt.Errorf("user %q: expected the name of a user of this system, or UID:GID in numbers, such as 2001:2001", text)
		}
		return Account{User: work.User{UID: u, GID: g}}, nil
	}
	osUser, err := user.Lookup(text)
	if err != nil {
		osUser, err = getentUser(text)
	}
	if err != nil || osUser.Username != text {
		return Account{}, fmt.Errorf("user %q is not known to this system; add it, or give UID:GID in numbers", text)
	}
	return fromOSUser(osUser)
}

// ByID returns the user with a UID.
func ByID(uid uint32) (Account, error) {
	id := fmt.Sprint(uint64(uid))
	osUser, err := user.LookupId(id)
	if err != nil {
		osUser, err = getentUser(id)
	}
	if err != nil || osUser.Uid != id {
		return Account{}, fmt.Errorf("this system has no user with UID %d", uid)
	}
	return fromOSUser(osUser)
}

func fromOSUser(osUser *user.User) (Account, error) {
	p := Account{User: work.User{Name: osUser.Username}, Home: osUser.HomeDir}
	groups, err := osUser.GroupIds()
	if err != nil {
		output, e := runAs(nil, "id", "-G", "--", osUser.Username)
		groups = strings.Fields(output)
		err = e
	}
	if err == nil {
		p.UID, err = parseID(osUser.Uid)
	}
	if err == nil {
		p.GID, err = parseID(osUser.Gid)
	}
	for _, id := range groups {
		n, e := parseID(id)
		err = errors.Join(err, e)
		p.Groups = append(p.Groups, n)
	}
	if err != nil {
		return Account{}, fmt.Errorf("user %q: %w", osUser.Username, err)
	}
	return p, nil
}

// getentUser queries NSS through getent. A binary that is built without cgo sees only /etc/passwd by itself.
func getentUser(nameOrID string) (*user.User, error) {
	output, err := runAs(nil, "getent", "passwd", "--", nameOrID)
	f := strings.Split(output, ":")
	if err != nil || len(f) < 6 {
		return nil, errors.Join(err, errors.New("no such user"))
	}
	return &user.User{Username: f[0], Uid: f[2], Gid: f[3], HomeDir: f[5]}, nil
}

// GroupID returns the GID of a group.
func GroupID(name string) (uint32, error) {
	if g, err := user.LookupGroup(name); err == nil {
		return parseID(g.Gid)
	}
	_, gid, err := getentGroup(name)
	return gid, err
}

// GroupName returns the name of the group with a GID.
func GroupName(gid uint32) (string, error) {
	id := fmt.Sprint(uint64(gid))
	if g, err := user.LookupGroupId(id); err == nil {
		return g.Name, nil
	}
	name, _, err := getentGroup(id)
	return name, err
}

// getentGroup is like getentUser, for a group.
func getentGroup(nameOrID string) (name string, gid uint32, err error) {
	output, err := runAs(nil, "getent", "group", "--", nameOrID)
	f := strings.Split(output, ":")
	if err != nil || len(f) < 3 {
		return "", 0, fmt.Errorf("this system has no group %s", nameOrID)
	}
	gid, err = parseID(f[2])
	return f[0], gid, err
}

// commandTimeout bounds a query to a directory service or a file server that may be down.
const commandTimeout = 10 * time.Second

// runAs runs a command as u, or as this process if u is nil, and returns its output.
func runAs(u *work.User, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	if u != nil && int(u.UID) != os.Geteuid() {
		cmd.Env = []string{} // Do not expose the server's environment to the user.
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: u.Groups}}
	}
	out, err := cmd.Output()
	return strings.TrimSuffix(string(out), "\n"), err
}

func parseID(s string) (uint32, error) {
	n, err := strconv.ParseUint(s, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("%q is not a valid UID or GID", s)
	}
	return uint32(n), nil
}

// Resolve finds a task's submitter on this machine. It fails if the UID has a different name here.
func Resolve(submitter work.User) (Account, error) {
	local, err := ByID(submitter.UID)
	if err != nil || local.Name != submitter.Name {
		return local, fmt.Errorf("user %s, who submitted the task with UID %d, is not on this machine", submitter.Name, submitter.UID)
	}
	return local, nil
}

// Become makes the whole process run as a user, for good. The UID changes last, because the other steps need root.
// All steps run even if one fails, so after an error the caller must only report it and exit.
func Become(u work.User) error {
	groups := make([]int, len(u.Groups))
	for i, g := range u.Groups {
		groups[i] = int(g)
	}
	return cmp.Or(syscall.Setgroups(groups), syscall.Setgid(int(u.GID)), syscall.Setuid(int(u.UID)))
}
