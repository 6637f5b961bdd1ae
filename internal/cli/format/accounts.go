package format

import (
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
)

// SharedAccount describes the tenants whose tasks run as one Unix user, and the steps that give each its own. The problem
// is "" if there are none.
func SharedAccount(tenants []apitype.Tenant) (problem string, steps []string) {
	var account string
	var names, users, entries []string
	for _, t := range tenants {
		if t.SharedAccount == "" {
			continue
		}
		key, user := t.Name, accountName(t.Name)
		if key != "" && key[0] <= '9' { // YAML would read it as a number.
			key = strconv.Quote(key)
		}
		account = t.SharedAccount
		names = append(names, t.Name)
		users = append(users, user)
		entries = append(entries, key+": "+user)
	}
	if len(names) == 0 {
		return "", nil
	}
	problem = fmt.Sprintf("the tenants %s all run as %s, so they can read each other's files and, outside containers, "+
		"read each other's secrets and kill each other's tasks: give each its own user in process.users", strings.Join(names, ", "), account)
	return Printable(problem), []string{
		Printable("for user in " + strings.Join(users, " ") + "; do sudo useradd --system --create-home -K HOME_MODE=0700 $user; done"),
		Printable("sudoedit /etc/gpupool/config.yaml    # add to process.users: {" + strings.Join(entries, ", ") + "}"),
		"sudo systemctl restart gpupool",
	}
}

// accountName suggests a Unix user for a tenant.
func accountName(tenant string) string {
	const maxLength = 32 // useradd(8)
	name := "gpupool-" + tenant
	if len(name) > maxLength {
		return fmt.Sprintf("%s%08x", name[:maxLength-8], crc32.ChecksumIEEE([]byte(tenant)))
	}
	return name
}
