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

// Versions of Ray from this one on say what they lack, and can be drained by a deadline.
const oldest = "2.10"

// versionVariable tells workers the version of Ray.
const versionVariable = "GPUPOOL_RAY"

var errNoRay = errors.New("cannot find Ray: install it in your script's environment with pip install ray; " +
	"looked beside the script's Python, in PATH and in ./.venv")

// find puts Ray's program first in PATH: that beside the script's own Python, that in PATH, or that in
// the .venv of the project. One that is too old is refused.
func find(ctx context.Context, command []string) error {
	var at []string
	if len(command) > 0 {
		if program, err := exec.LookPath(command[0]); err == nil {
			at = append(at, filepath.Join(filepath.Dir(program), "ray"))
		}
	}
	at = append(at, "ray")
	if dir, err := os.Getwd(); err == nil {
		for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
			at = append(at, filepath.Join(dir, ".venv", "bin", "ray"))
		}
	}
	for _, name := range at {
		path, err := exec.LookPath(name)
		if err != nil {
			continue
		}
		if err := os.Setenv("PATH", filepath.Dir(path)+string(os.PathListSeparator)+os.Getenv("PATH")); err != nil {
			return err
		}
		return check(ctx, path)
	}
	return errNoRay
}

func check(ctx context.Context, path string) error {
	var version string
	if found := packages(path, "ray-*.dist-info"); len(found) == 1 {
		version = strings.TrimSuffix(strings.TrimPrefix(found[0], "ray-"), ".dist-info")
	} else { // which takes a second
		out, err := exec.CommandContext(ctx, path, "--version").CombinedOutput()
		said := strings.TrimSpace(string(out))
		_, after, found := strings.Cut(said, "version ")
		if err != nil || !found {
			return fmt.Errorf("%s did not print a Ray version: %s %w", path, said, err)
		}
		version = after
	}
	if older(version, oldest) {
		return fmt.Errorf("ray %s (%s) is too old: expected %s or later, from pip install -U ray", version, path, oldest)
	}
	return os.Setenv(versionVariable, version)
}

// packages are the names of those that lie beside a program of Python's.
func packages(program, pattern string) (names []string) {
	path, err := filepath.EvalSymlinks(program)
	if err != nil {
		return nil
	}
	found, _ := filepath.Glob(filepath.Join(filepath.Dir(path), "..", "lib", "python*", "*-packages", pattern)) // A path that is no pattern has none.
	for _, x := range found {
		names = append(names, filepath.Base(x))
	}
	return names
}

// hasClient reports whether ray[client] is installed: without it Ray refuses to hear of its port.
func hasClient() bool {
	path, err := exec.LookPath("ray")
	return err == nil && len(packages(path, "grpc")) > 0
}

// older compares the first two numbers of versions.
func older(a, b string) bool {
	numbers := func(version string) []int {
		var major, minor int
		_, _ = fmt.Sscanf(version, "%d.%d", &major, &minor) // What is missing counts as 0.
		return []int{major, minor}
	}
	return slices.Compare(numbers(a), numbers(b)) < 0
}

// token is that of the user's cluster, wherever Ray itself would find it; "" = none.
func token() string {
	if t := os.Getenv("RAY_AUTH_TOKEN"); t != "" {
		return t
	}
	path := os.Getenv("RAY_AUTH_TOKEN_PATH")
	if home, err := os.UserHomeDir(); path == "" && err == nil {
		path = filepath.Join(home, ".ray", "auth_token")
	}
	b, err := os.ReadFile(path) //nolint:gosec // the user's own
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(b))
}
