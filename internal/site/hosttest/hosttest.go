// Package hosttest skips tests whose prerequisites the host lacks, at the cost of a quick probe.
//
// `make test` lists the reasons at the end. With GPUPOOL_TESTS=all, as in .ci/run, such tests fail instead.
package hosttest

import (
	"cmp"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// skipPrefix marks the messages that scripts/test.sh collects.
const skipPrefix = "not on this host: "

// Long skips a test that is left to `make test-long`.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip(skipPrefix + "a long test, which make test-long runs")
	}
}

// Scaled scales a long test's n repetitions by GPUPOOL_TEST_PERCENT (default 100).
func Scaled(t testing.TB, n int) int {
	t.Helper()
	text := cmp.Or(os.Getenv("GPUPOOL_TEST_PERCENT"), "100")
	percent, err := strconv.Atoi(text)
	if err != nil || percent < 1 {
		t.Fatalf("GPUPOOL_TEST_PERCENT is %q: expected a positive whole number", text)
	}
	return max(1, n*percent/100)
}

// RequireMakeTarget skips a very long test unless it runs under its own make target, which sets GPUPOOL_TARGET.
func RequireMakeTarget(t testing.TB, name string) {
	t.Helper()
	if os.Getenv("GPUPOOL_TARGET") != name {
		t.Skip(skipPrefix + "a very long test, which is run by make " + name)
	}
}

// Skip skips a test because a prerequisite is missing. Use identical text for the same prerequisite, so that the
// summary lists it once.
func Skip(t testing.TB, reason string) {
	t.Helper()
	if os.Getenv("GPUPOOL_TESTS") == "all" {
		t.Fatal("GPUPOOL_TESTS=all, and this cannot run: " + reason)
	}
	t.Skip(skipPrefix + reason)
}

// RequirePrograms skips a test unless all programs are in PATH. scripts/setup.sh installs them.
func RequirePrograms(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			Skip(t, name+" is not installed")
		}
	}
}

// RequireRoot skips a test unless it runs as root. action completes the phrase "only root may".
func RequireRoot(t testing.TB, action string) {
	t.Helper()
	if os.Geteuid() != 0 {
		Skip(t, "only root may "+action)
	}
}

// SkipOptional skips a test even with GPUPOOL_TESTS=all.
func SkipOptional(t testing.TB, reason string) {
	t.Helper()
	t.Skip(skipPrefix + reason)
}

// Traces returns a path in the directory $TRACES, which holds the public traces that are too large to ship. It skips the
// test unless that variable is set.
func Traces(t testing.TB, name string) string {
	t.Helper()
	if os.Getenv("TRACES") == "" {
		SkipOptional(t, "the full public traces: set TRACES as in internal/lab/bench/README.md#traces")
	}
	return filepath.Join(os.Getenv("TRACES"), name)
}

// mockDirs maps each mock's source directory in testdata to its output directory in bin.
var mockDirs = map[string]string{"nvml": "mock", "cuda": "mock-cuda"}

// BuildMock builds the mock of an NVIDIA library, "nvml" or "cuda", if it is out of date, and returns its directory.
func BuildMock(t testing.TB, name string) string {
	t.Helper()
	if runtime.GOOS != "linux" {
		Skip(t, "the mocks of NVIDIA's libraries are for Linux")
	}
	RequirePrograms(t, "cc")
	root := RepoRoot(t)
	out := filepath.Join(root, "bin", mockDirs[name])
	if output, err := exec.CommandContext(t.Context(), filepath.Join(root, "testdata", name, "build.sh"), out).CombinedOutput(); err != nil {
		t.Fatalf("the mock of %s cannot be built: %v\n%s", name, err, output)
	}
	return out
}

// RepoRoot returns the root directory of the repository.
func RepoRoot(t testing.TB) string {
	t.Helper()
	dir, err := filepath.Abs(".")
	for err == nil {
		if _, statErr := os.Stat(filepath.Join(dir, "go.mod")); statErr == nil {
			return dir
		}
		if filepath.Dir(dir) == dir {
			err = errors.New("no go.mod is above the test")
		}
		dir = filepath.Dir(dir)
	}
	t.Fatal(err)
	return ""
}

// probeNetns returns why network namespaces cannot be created, or "" if they can.
var probeNetns = sync.OnceValue(func() string {
	out, err := exec.Command("unshare", "--net", "--mount", "true").CombinedOutput()
	if err == nil {
		return ""
	}
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	return cmp.Or(lines[len(lines)-1], err.Error())
})

// RequireNetNamespaces skips a test where no network namespace can be made.
func RequireNetNamespaces(t testing.TB) {
	t.Helper()
	if reason := probeNetns(); reason != "" {
		Skip(t, "network namespaces cannot be made: "+reason)
	}
}
