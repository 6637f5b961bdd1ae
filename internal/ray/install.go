package ray

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// minVersion is the first Ray release that reports unmet demand and supports drain deadlines.
const minVersion = "2.10"

// versionVariable passes Ray's version to the workers.
const versionVariable = "GPUPOOL_RAY"

var errNoRay = errors.New("cannot find Ray: install it in your script's environment with pip install ray; " +
	"looked beside the script's Python, in PATH and in ./.venv")

// findRay locates the ray executable, checks its version and puts its directory first in PATH. It searches beside
// the script's interpreter, then PATH, then .venv in the working directory and its parents.
func findRay(ctx context.Context, command []string) error {
	var candidates []string
	if len(command) > 0 {
		if program, err := exec.LookPath(command[0]); err == nil {
			candidates = append(candidates, filepath.Join(filepath.Dir(program), "ray"))
		}
	}
	candidates = append(candidates, "ray")
	if dir, err := os.Getwd(); err == nil {
		for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			candidates = append(candidates, filepath.Join(dir, ".venv", "bin", "ray"))
		}
	}
	for _, name := range candidates {
		path, err := exec.LookPath(name)
		if err != nil {
			continue
		}
		if err := os.Setenv("PATH", filepath.Dir(path)+string(os.PathListSeparator)+os.Getenv("PATH")); err != nil {
			return err
		}
		return checkVersion(ctx, path)
	}
	return errNoRay
}

func checkVersion(ctx context.Context, path string) error {
	var version string
	if found := sitePackages(path, "ray-*.dist-info"); len(found) == 1 {
		version = strings.TrimSuffix(strings.TrimPrefix(found[0], "ray-"), ".dist-info")
	} else { // Running Ray takes a second, so it is the fallback.
		out, err := exec.CommandContext(ctx, path, "--version").CombinedOutput()
		output := strings.TrimSpace(string(out))
		_, after, found := strings.Cut(output, "version ")
		if err != nil {
			return fmt.Errorf("%s did not print a Ray version: %s %w", path, output, err)
		}
		if !found {
			return fmt.Errorf("%s did not print a Ray version: %s", path, output)
		}
		version = after
	}
	if older(version, minVersion) {
		return fmt.Errorf("ray %s (%s) is too old: expected %s or later, from pip install -U ray", version, path, minVersion)
	}
	return os.Setenv(versionVariable, version)
}

// sitePackages lists the entries that match pattern in the site-packages of a program's Python environment.
func sitePackages(program, pattern string) (names []string) {
	path, err := filepath.EvalSymlinks(program)
	if err != nil {
		return nil
	}
	// A bad pattern matches nothing.
	found, _ := filepath.Glob(filepath.Join(filepath.Dir(path), "..", "lib", "python*", "*-packages", pattern))
	for _, x := range found {
		names = append(names, filepath.Base(x))
	}
	return names
}

// hasClient reports whether ray[client] is installed. Without it Ray rejects --ray-client-server-port.
func hasClient() bool {
	path, err := exec.LookPath("ray")
	return err == nil && len(sitePackages(path, "grpc")) > 0
}

// older reports whether version a precedes b, by major and minor number.
func older(a, b string) bool {
	numbers := func(version string) []int {
		var major, minor int
		_, _ = fmt.Sscanf(version, "%d.%d", &major, &minor) // A missing number counts as 0.
		return []int{major, minor}
	}
	return slices.Compare(numbers(a), numbers(b)) < 0
}

// authToken returns the cluster's token from the places that Ray reads it from, or "" if there is none.
func authToken() string {
	if t := os.Getenv("RAY_AUTH_TOKEN"); t != "" {
		return t
	}
	path := os.Getenv("RAY_AUTH_TOKEN_PATH")
	if home, err := os.UserHomeDir(); path == "" && err == nil {
		path = filepath.Join(home, ".ray", "auth_token")
	}
	b, err := os.ReadFile(path) //nolint:gosec // the user's own file
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}
