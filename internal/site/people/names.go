package people

import (
	"os"
	"strings"
)

// Exists reports whether this system has a user or a group of that name.
func Exists(name string) bool {
	if _, err := Parse(name); err == nil {
		return true
	}
	_, err := GroupID(name)
	return err == nil
}

// Logins lists the regular users in /etc/passwd. It does not enumerate a directory service, which can be huge.
func Logins() (names []string) {
	const firstUID, nobody = 1000, 65534 // as in login.defs(5)
	passwd, _ := os.ReadFile("/etc/passwd")
	for line := range strings.Lines(string(passwd)) {
		if f := strings.Split(line, ":"); len(f) > 2 {
			if uid, err := parseID(f[2]); err == nil && uid >= firstUID && uid < nobody {
				names = append(names, f[0])
			}
		}
	}
	return names
}
