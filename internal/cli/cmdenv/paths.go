package cmdenv

import (
	"os"
	"path/filepath"
	"strings"
)

// ExpandHome replaces a leading ~ with the home directory. A shell does not do that in a job file,
// nor after the = of --dir=~/work.
func ExpandHome(path string) (string, error) {
	if path != "~" && !strings.HasPrefix(path, "~/") {
		return path, nil
	}
	home, err := os.UserHomeDir()
	if err != nil {
		return "", Usagef("cannot resolve %s (%w): give an absolute path", path, err)
	}
	return filepath.Join(home, path[1:]), nil
}

// AbsolutePath resolves a path against the client's working directory. The server has a different working directory, so
// it must never get a relative path.
func AbsolutePath(path string) (string, error) {
	path, err := ExpandHome(path)
	if err != nil || path == "" || filepath.IsAbs(path) {
		return path, err
	}
	abs, err := filepath.Abs(path)
	if err != nil {
		return "", Usagef("cannot resolve %s (%w): give an absolute path", path, err)
	}
	return abs, nil
}

// InheritEnv completes each entry that is only a KEY with its value in this process.
func InheritEnv(entries []string) ([]string, error) {
	var env []string
	for _, entry := range entries {
		if !strings.Contains(entry, "=") {
			value, ok := os.LookupEnv(entry)
			if !ok {
				return nil, Usagef("environment variable %s is not set here: give %s=VALUE", entry, entry)
			}
			entry += "=" + value
		}
		env = append(env, entry)
	}
	return env, nil
}
