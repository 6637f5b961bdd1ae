package ray

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Ray is searched beside the script's Python, then in PATH, then in the project's .venv.
func TestFindRay(t *testing.T) {
	program := func(path, version string) {
		t.Helper()
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		text := fmt.Sprintf("#!/bin/sh\necho 'ray, version %s'\n", version)
		if err := os.WriteFile(path, []byte(text), 0o700); err != nil { // must be executable
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	project := filepath.Join(dir, "project", "deep")
	for _, x := range []struct{ path, version string }{
		{"conda/python3", "-"}, {"conda/ray", "2.50.1"}, {"path/ray", "2.61.0"}, {"project/.venv/bin/ray", "2.10.0"}, {"old/ray", "2.9.3"},
		{"venv/bin/ray", "must not be executed"},
	} {
		program(filepath.Join(dir, x.path), x.version)
	}
	for _, path := range []string{project, filepath.Join(dir, "venv", "lib", "python3.12", "site-packages", "ray-2.55.0.dist-info")} {
		if err := os.MkdirAll(path, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for _, x := range []struct{ name, path, dir, command, version, fault string }{
		{"beside the script's Python", "path", dir, "conda/python3", "2.50.1", ""},
		{"in PATH", "path", project, "", "2.61.0", ""},
		{"in .venv", "", project, "", "2.10.0", ""},
		{"version from dist-info", "venv/bin", dir, "", "2.55.0", ""},
		{"none", "", dir, "", "", "pip install ray"},
		{"too old", "old", dir, "", "", "ray 2.9.3"},
	} {
		t.Run(x.name, func(t *testing.T) {
			t.Setenv("PATH", filepath.Join(dir, x.path))
			t.Setenv(versionVariable, "")
			t.Chdir(x.dir)
			var command []string
			if x.command != "" {
				command = []string{filepath.Join(dir, x.command)}
			}
			err := findRay(t.Context(), command)
			if got := os.Getenv(versionVariable); got != x.version || (err == nil) != (x.fault == "") || err != nil && !strings.Contains(err.Error(), x.fault) {
				t.Errorf("found version %q, %v; want %q, %s", got, err, x.version, x.fault)
			}
		})
	}
}

func TestCheckVersionWithoutVersion(t *testing.T) {
	for code, want := range []string{": hello", ": hello exit status 1"} {
		path := filepath.Join(t.TempDir(), "ray")
		if err := os.WriteFile(path, fmt.Appendf(nil, "#!/bin/sh\necho hello\nexit %d\n", code), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := checkVersion(t.Context(), path); err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("got %v, want the suffix %q", err, want)
		}
	}
}
