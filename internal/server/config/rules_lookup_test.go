package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// directoryService puts a getent on the PATH that knows one user and one group, and returns a count of its runs. As
// getent(1) specifies, it takes several keys, and exits with 2 if one is unknown. Like Active Directory, it ignores case.
func directoryService(t *testing.T, first string) (runs func() int) {
	t.Helper()
	script := `#!/bin/sh
echo >>"$0.runs"
` + first + `
database=$1 status=0
shift 2
for key; do
	case "$database $key" in
	"passwd ldap-user") echo ldap-user:x:3000001:3000002::/home/ldap-user:/bin/sh ;;
	"group ldap-group") echo ldap-group:x:3000002: ;;
	"group capitals") echo Capitals:x:3000003: ;;
	*) status=2 ;;
	esac
done
exit $status`
	getent := filepath.Join(t.TempDir(), "getent")
	if err := os.WriteFile(getent, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", filepath.Dir(getent))
	return func() int {
		lines, _ := os.ReadFile(getent + ".runs")
		return len(lines)
	}
}

func warningsAbout(tenants ...string) []string {
	var c Config
	c.Auth.Users.Tenant = "user"
	for _, name := range tenants {
		c.Tenants = append(c.Tenants, Tenant{Name: name})
	}
	none := func(string) bool { return false }
	return c.Unmatched(Machine{HasTenant: none, HasToken: none})
}

func TestTenantsWithoutAccountsAreLookedUpTogether(t *testing.T) {
	runs := directoryService(t, "")
	var teams []string
	for i := range 50 {
		teams = append(teams, fmt.Sprint("no-such-team", i))
	}
	if got := warningsAbout(teams...); len(got) != len(teams) || runs() > 2 {
		t.Errorf("%d tenants got %d warnings, from %d runs of getent", len(teams), len(got), runs())
	}
}

func TestLookingUpTogetherChangesNoWarning(t *testing.T) {
	const failsWithSeveralKeys = `test $# -gt 3 && exit 1`
	for _, first := range []string{"", failsWithSeveralKeys} {
		directoryService(t, first)
		for name, want := range map[string]string{
			"ldap-user":      "",
			"@ldap-group":    "",
			"ldap-group":     "misses the members",
			"capitals":       "misses the members",
			"@no-such-group": "cannot be found",
			"no-such-user":   "has no token yet",
		} {
			got := warningsAbout(name, "no-such-team")
			others := strings.Join(got[:len(got)-1], "\n") // The last is about the team.
			if len(got) > 2 || (others == "") != (want == "") || !strings.Contains(others, want) {
				t.Errorf("%s, with %q: got %q, want %q", name, first, got, want)
			}
		}
	}
}
