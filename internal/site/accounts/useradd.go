package accounts

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
)

// The accounts have UID ranges of their own. Packages take system UIDs below 1000 in the order of their installation,
// so those would often be taken on the machine that an account is restored to.
//
// Neither systemd (systemd.io/UIDS-GIDS) nor the default login.defs(5) assigns these. The first range also exists in a
// container that maps only 65,536 UIDs.
const (
	firstUID, lastUID                 = 60706, 61183
	firstOverflowUID, lastOverflowUID = 65536, 99999
)

// firstOlderUID begins the range of data format 14, whose accounts stay. systemd gives its start to login screens.
const firstOlderUID = 60578

const namePrefix = "gpupool-"

// IsManaged reports whether a user is a tenant's account, of this or any other server.
func IsManaged(u work.User) bool {
	inRange := u.UID >= firstOlderUID && u.UID <= lastUID || u.UID >= firstOverflowUID && u.UID <= lastOverflowUID
	return inRange && strings.HasPrefix(u.Name, namePrefix)
}

// candidateUIDs yields both ranges. The first is shuffled, so that the data of two servers rarely claims the same UID.
func candidateUIDs(yield func(uint32) bool) {
	for _, i := range rand.Perm(lastUID - firstUID + 1) {
		if !yield(firstUID + uint32(i)) {
			return
		}
	}
	for uid := uint32(firstOverflowUID); uid <= lastOverflowUID && yield(uid); uid++ {
	}
}

// isTaken reports whether a user or a group has this number.
func isTaken(id uint32) bool {
	_, noUser := people.ByID(id)
	_, noGroup := people.GroupName(id)
	return noUser == nil || noGroup == nil
}

// nameFor names an account, in the 32 portable characters that useradd accepts.
func nameFor(tenant string, uid uint32) string {
	portable := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '-'
	}, strings.ToLower(tenant))
	return fmt.Sprintf("%s%.18s-%d", namePrefix, portable, uid)
}

// addUser creates an account that cannot log in, and a group of the same name and number.
func addUser(r Record, home string) (people.Account, error) {
	id := fmt.Sprint(r.UID)
	switch group, err := people.GroupName(r.UID); {
	case err != nil:
		if err := administer("groupadd", "--system", "--gid", id, r.Name); err != nil {
			return people.Account{}, err
		}
	case group != r.Name:
		return people.Account{}, fmt.Errorf("its files have GID %s, which another group of this machine has taken: "+
			"give that group another GID (groupmod --gid), and gpupool creates %s again", id, r.Name)
	}
	var deviceGroups []string
	for _, name := range []string{"video", "render"} { // On some distributions these own the GPUs' device nodes.
		if _, err := people.GroupID(name); err == nil {
			deviceGroups = append(deviceGroups, name)
		}
	}
	err := administer("useradd", "--system", "--uid", id, "--gid", id, "--groups", strings.Join(deviceGroups, ","), "--no-log-init",
		"--no-create-home", "--home-dir", home, "--shell", "/usr/sbin/nologin", "--comment", "gpupool tenant", r.Name)
	if err != nil {
		_ = administer("groupdel", r.Name) // It would make the number look taken.
		return people.Account{}, err
	}
	return people.ByID(r.UID)
}

// administer runs a program of the shadow suite, which waits up to 15 seconds for the lock on the user database.
func administer(program string, args ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// The PATH of a container's shell often lacks the sbin directories.
	cmd := exec.CommandContext(ctx, "/usr/bin/env", append([]string{"PATH=" + os.Getenv("PATH") + ":/usr/sbin:/sbin", program}, args...)...) //nolint:gosec // The PATH is the server's own.
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s failed (%w: %s): it needs the package passwd or shadow-utils, and a writable /etc",
			program, err, strings.TrimSpace(string(out)))
	}
	return nil
}
