// Package hosttest says what the host that runs the tests lets them do, and skips what it does not let them do.
//
// Each question is answered by trying, once for a test binary. `make test` lists the reasons at its end, one a line.
// With GPUPOOL_TESTS=all, as in .ci/run, a test that cannot run fails instead.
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

// mark is what scripts/test.sh finds the reasons by.
const mark = "not on this host: "

// Long skips a test that is left to `make test-long`.
func Long(t testing.TB) {
	t.Helper()
	if testing.Short() {
		t.Skip(mark + "what takes long, which is for make test-long")
	}
}

// Scaled returns the share of a long test's n repetitions that GPUPOOL_TEST_PERCENT asks for; all without it.
func Scaled(t testing.TB, n int) int {
	t.Helper()
	text := cmp.Or(os.Getenv("GPUPOOL_TEST_PERCENT"), "100")
	percent, err := strconv.Atoi(text)
	if err != nil || percent < 1 {
		t.Fatalf("GPUPOOL_TEST_PERCENT is %q: expected a positive whole number", text)
	}
	return max(1, n*percent/100)
}

// Target leaves a test that takes very long to a target of make that runs nothing else, and says so in GPUPOOL_TARGET.
func Target(t testing.TB, name string) {
	t.Helper()
	if os.Getenv("GPUPOOL_TARGET") != name {
		t.Skip(mark + "what takes very long, which is for make " + name)
	}
}

// Skip skips a test for what the host lacks. The same lack has the same words wherever it is met.
func Skip(t testing.TB, lack string) {
	t.Helper()
	if os.Getenv("GPUPOOL_TESTS") == "all" {
		t.Fatal("GPUPOOL_TESTS=all, and this cannot run: " + lack)
	}
	t.Skip(mark + lack)
}

// Programs skips a test where one of the programs is not installed. scripts/setup.sh installs them where it may.
func Programs(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			Skip(t, name+" is not installed")
		}
	}
}

// Root skips a test that needs root's rights to do something.
func Root(t testing.TB, what string) {
	t.Helper()
	if os.Geteuid() != 0 {
		Skip(t, "only root may "+what)
	}
}

// Optional skips a test for what a host need not have, not even with GPUPOOL_TESTS=all.
func Optional(t testing.TB, lack string) {
	t.Helper()
	t.Skip(mark + lack)
}

// Data skips a test of files that do not come with gpupool: nobody needs to have them.
func Data(t testing.TB, path string) {
	t.Helper()
	if _, err := os.Stat(path); err != nil {
		Optional(t, "recorded data that does not come with gpupool ("+strings.TrimLeft(path, "./")+")")
	}
}

// mocks are the folders in bin of what testdata has the source of.
var mocks = map[string]string{"nvml": "mock", "cuda": "mock-cuda"}

// Mock builds a library of NVIDIA's for hosts without a GPU, "nvml" or "cuda", and returns its folder. It is quick where
// nothing changed.
func Mock(t testing.TB, name string) string {
	t.Helper()
	if runtime.GOOS != "linux" {
		Skip(t, "the mocks of NVIDIA's libraries are for Linux")
	}
	Programs(t, "cc")
	root := Checkout(t)
	out := filepath.Join(root, "bin", mocks[name])
	if said, err := exec.CommandContext(t.Context(), filepath.Join(root, "testdata", name, "build.sh"), out).CombinedOutput(); err != nil {
		t.Fatalf("the mock of %s cannot be built: %v\n%s", name, err, said)
	}
	return out
}

// Checkout returns the root directory of the repository.
func Checkout(t testing.TB) string {
	t.Helper()
	dir, err := filepath.Abs(".")
	for err == nil {
		if _, missing := os.Stat(filepath.Join(dir, "go.mod")); missing == nil {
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

// networks is why no network namespace can be made: what unshare said last, or how it ended.
var networks = sync.OnceValue(func() string {
	out, err := exec.Command("unshare", "--net", "--mount", "true").CombinedOutput()
	if err == nil {
		return ""
	}
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	return cmp.Or(lines[len(lines)-1], err.Error())
})

// Networks skips a test where no network namespace can be made.
func Networks(t testing.TB) {
	t.Helper()
	if why := networks(); why != "" {
		Skip(t, "network namespaces cannot be made: "+why)
	}
}
