// Package people looks up this machine's users and groups, and reads and sets their resource limits.
// A lookup reads a file, or runs getent if users come from a directory service.
package people

import (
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

// Person is a user of this machine, and where they live.
type Person struct {
	work.User
	Home string `json:"home,omitempty"` // as the user database has it; it may be missing, or on a mount that hangs
}

// String is the user as UID:GID.
func (p Person) String() string { return fmt.Sprintf("%d:%d", p.UID, p.GID) }

// Parse reads a user of this system, or UID:GID, which need not be in it.
func Parse(text string) (Person, error) {
	uid, gid, both := strings.Cut(text, ":")
	if both {
		u, err1 := number(uid)
		g, err2 := number(gid)
		if err1 != nil || err2 != nil {
			return Person{}, fmt.Errorf("user %q: expected the name of a user of this system, or UID:GID in numbers, such as 2001:2001", text)
		}
		return Person{User: work.User{UID: u, GID: g}}, nil
	}
	known, err := user.Lookup(text)
	if err != nil {
		known, err = directory(text)
	}
	if err != nil || known.Username != text {
		return Person{}, fmt.Errorf("user %q is not known to this system; add it, or give UID:GID in numbers", text)
	}
	return personOf(known)
}

// ByID finds the user who has a number.
func ByID(uid uint32) (Person, error) {
	id := strconv.FormatUint(uint64(uid), 10)
	known, err := user.LookupId(id)
	if err != nil {
		known, err = directory(id)
	}
	if err != nil || known.Uid != id {
		return Person{}, fmt.Errorf("this system has no user with the number %d", uid)
	}
	return personOf(known)
}

func personOf(known *user.User) (Person, error) {
	p := Person{User: work.User{Name: known.Username}, Home: known.HomeDir}
	groups, err := known.GroupIds()
	if err != nil {
		said, e := ask(nil, "id", "-G", "--", known.Username)
		groups, err = strings.Fields(said), e
	}
	if err == nil {
		p.UID, err = number(known.Uid)
	}
	if err == nil {
		p.GID, err = number(known.Gid)
	}
	for _, id := range groups {
		n, e := number(id)
		err = errors.Join(err, e)
		p.Groups = append(p.Groups, n)
	}
	if err != nil {
		return Person{}, fmt.Errorf("user %q: %w", known.Username, err)
	}
	return p, nil
}

// directory asks for a user who is in no file of this machine but in a directory of the site, as
// a gpupool without the C library does not see those by itself.
func directory(nameOrID string) (*user.User, error) {
	said, err := ask(nil, "getent", "passwd", "--", nameOrID)
	f := strings.Split(said, ":")
	if err != nil || len(f) < 6 {
		return nil, errors.Join(err, errors.New("no such user"))
	}
	return &user.User{Username: f[0], Uid: f[2], Gid: f[3], HomeDir: f[5]}, nil
}

// GroupID is the number of a group.
func GroupID(name string) (uint32, error) {
	if g, err := user.LookupGroup(name); err == nil {
		return number(g.Gid)
	}
	return groupField(name, 2, number)
}

// GroupName is the name of a group.
func GroupName(gid uint32) (string, error) {
	id := strconv.FormatUint(uint64(gid), 10)
	if g, err := user.LookupGroupId(id); err == nil {
		return g.Name, nil
	}
	return groupField(id, 0, func(name string) (string, error) { return name, nil })
}

func groupField[T any](nameOrID string, field int, read func(string) (T, error)) (out T, err error) {
	said, err := ask(nil, "getent", "group", "--", nameOrID)
	f := strings.Split(said, ":")
	if err != nil || len(f) < 3 {
		return out, fmt.Errorf("this system has no group %s", nameOrID)
	}
	return read(f[field])
}

// askWithin bounds a query to a directory service or a file server that may be down.
const askWithin = 10 * time.Second

// ask returns the output of a command that runs as a user, or as this process if u is nil.
func ask(u *work.User, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), askWithin)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	if u != nil && int(u.UID) != os.Geteuid() {
		cmd.Env = []string{} // The user could read the server's variables.
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: u.Groups}}
	}
	out, err := cmd.Output()
	return strings.TrimSuffix(string(out), "\n"), err
}

func number(s string) (uint32, error) {
	n, err := strconv.ParseUint(s, 10, 32)
	if err != nil {
		return 0, fmt.Errorf("%q is not the number of a user or group", s)
	}
	return uint32(n), nil
}

// Resolve looks up the submitter of a task on this machine. It fails if their UID has another name here.
func Resolve(own work.User) (Person, error) {
	now, err := ByID(own.UID)
	if err != nil || now.Name != own.Name {
		return now, fmt.Errorf("user %s, who submitted the task as number %d, is not on this machine", own.Name, own.UID)
	}
	return now, nil
}
