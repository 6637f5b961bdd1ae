package people

import (
	"errors"
	"maps"
	"os/exec"
	"slices"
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

// Absent returns those of the names that are certainly neither a user's nor a group's. It runs getent twice in all,
// where Exists runs it twice for each such name. A name that it leaves out may be absent too.
func Absent(names []string) map[string]bool {
	return absentFrom("group", slices.Sorted(maps.Keys(absentFrom("passwd", names))))
}

// absentFrom returns the names that a database of getent lacks, or none if its answer is unclear.
func absentFrom(database string, names []string) map[string]bool {
	const someKeyIsUnknown = 2 // getent's exit code
	if len(names) == 0 {
		return nil // Without a key, getent lists the whole database.
	}
	output, err := runAs(nil, "getent", append([]string{database, "--"}, names...)...)
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != someKeyIsUnknown {
		return nil
	}
	absent := map[string]bool{}
	for _, name := range names {
		absent[name] = true
	}
	for entry := range strings.Lines(output) {
		name, _, _ := strings.Cut(entry, ":")
		if !absent[name] {
			return nil // It was found by an ID or another spelling, so any of the names may have matched.
		}
		delete(absent, name)
	}
	return absent
}
