package people

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
)

// MemberOf says for each of some groups whether the user database has an account in it now. A group that cannot be
// looked up is missing from the answer, and named in the error. A directory service that is down makes its groups look
// absent, so absence is an error too.
func MemberOf(a Account, groups []string) (isMember map[string]bool, err error) {
	gids, err := currentGroups(a)
	if err != nil {
		return nil, err
	}
	isMember = map[string]bool{}
	for _, name := range groups {
		if gid, lookupErr := GroupID(name); lookupErr != nil {
			err = errors.Join(err, lookupErr)
		} else {
			isMember[name] = gid == a.GID || slices.Contains(gids, gid)
		}
	}
	return isMember, err
}

// currentGroups asks id, because Account.Groups has only those of /etc/group in a binary that is built without cgo.
func currentGroups(a Account) (gids []uint32, err error) {
	output, err := runAs(nil, "id", "-G", "--", a.Name)
	if errors.Is(err, exec.ErrNotFound) {
		return a.Groups, nil
	}
	for word := range strings.FieldsSeq(output) {
		gid, parseErr := parseID(word)
		gids, err = append(gids, gid), errors.Join(err, parseErr)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot list the groups of %s: %w", a.Name, err)
	}
	return gids, nil
}
