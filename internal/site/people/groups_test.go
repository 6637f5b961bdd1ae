package people

import (
	"maps"
	"os"
	"path/filepath"
	"testing"
)

// A binary without cgo reads only /etc/group itself, so a directory service's groups must come from id and getent.
func TestMemberOfADirectorysGroups(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	install := func(name, script string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	install("id", "echo 70000 70001")
	install("getent", `case $3 in ldap-own) echo "$3:*:70000:";; ldap-students) echo "$3:*:70001:";; ldap-staff) echo "$3:*:70002:";; *) exit 2;; esac`)
	var sam Account
	sam.Name, sam.GID = "sam", 70000
	got, err := MemberOf(sam, []string{"ldap-own", "ldap-students", "ldap-staff", "ldap-unreachable"})
	if want := map[string]bool{"ldap-own": true, "ldap-students": true, "ldap-staff": false}; !maps.Equal(got, want) || err == nil {
		t.Errorf("got %v and the error %v, want %v and an error", got, err, want)
	}
	install("id", "echo 70000; exit 1")
	if got, err := MemberOf(sam, []string{"ldap-students"}); len(got) > 0 || err == nil {
		t.Errorf("a partial list of groups gives %v and the error %v", got, err)
	}
}
