// Package harness supports the end-to-end suites in test/e2e. It builds the real binary once, starts servers, runs
// commands and waits for conditions.
package harness

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// binaryVariable names a gpupool that is already built. scripts/test.sh sets it for all suites.
const binaryVariable = "GPUPOOL_TEST_BINARY"

// Main is a suite's TestMain. It builds the binary first, so that no test's timeout includes the build.
func Main(m *testing.M) {
	if os.Getenv(binaryVariable) == "" {
		if err := build(context.Background()); err != nil {
			fmt.Fprintln(os.Stderr, "cannot build gpupool for the tests:", err)
			os.Exit(1)
		}
	}
	// Under nohup, programs would inherit an ignored SIGHUP, and outlive their terminals. A handler is not inherited.
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
	m.Run()
}

// Build is for a single test that needs the binary, in a package whose TestMain is not Main.
func Build(t testing.TB) {
	t.Helper()
	if os.Getenv(binaryVariable) == "" {
		Must(t, build(t.Context()))
	}
}

// build updates bin/test/gpupool. Suites that start together take turns, and all but the first find it current.
func build(ctx context.Context) error {
	module, err := exec.CommandContext(ctx, "go", "env", "GOMOD").Output()
	if err != nil {
		return err
	}
	checkout := filepath.Dir(strings.TrimSpace(string(module)))
	lock, err := os.Open(checkout)
	if err != nil {
		return err
	}
	defer lock.Close()
	path := filepath.Join(checkout, "bin", "test", "gpupool")
	cmd := exec.CommandContext(ctx, "go", "build", "-buildvcs=false", "-ldflags", "-s -w", "-o", path, "./cmd/gpupool")
	cmd.Dir, cmd.Stderr = checkout, os.Stderr
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return err
	}
	if err := cmd.Run(); err != nil {
		return err
	}
	return os.Setenv(binaryVariable, path)
}

var sourcesListed sync.Once

// Binary returns the path of gpupool. Its directory has no other program, so it can be put on a PATH.
func Binary(t testing.TB) string {
	t.Helper()
	if os.Getuid() == 65534 {
		hosttest.Skip(t, "the server refuses the user nobody, whom it cannot tell from the users of containers")
	}
	// go test keeps a cached result until a file that the test has looked at changes, and knows nothing of
	// the binary's sources. Listing them makes a change to any of them run the suite again.
	sourcesListed.Do(func() {
		for _, name := range []string{"client", "cmd", "deploy", "internal", "go.mod"} {
			Must(t, filepath.WalkDir(filepath.Join(hosttest.RepoRoot(t), name), func(_ string, _ fs.DirEntry, err error) error { return err }))
		}
	})
	return os.Getenv(binaryVariable)
}

// Must ends the test if there is an error.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// defaultTimeout bounds a wait whose context has no deadline. It is generous, so that a slow machine fails no test.
const defaultTimeout = 5 * time.Minute

// Poll calls done, at growing intervals, and reports whether it returned true before ctx ended.
func Poll(ctx context.Context, done func() bool) bool {
	_, bounded := ctx.Deadline()
	for start := time.Now(); !done(); {
		waited := time.Since(start)
		if ctx.Err() != nil || !bounded && waited > defaultTimeout {
			return false
		}
		time.Sleep(min(5*time.Millisecond+waited/10, 100*time.Millisecond))
	}
	return true
}

// Until is Poll that ends the test on a timeout. what completes the sentence "waiting until".
func Until(ctx context.Context, t testing.TB, what string, done func() bool) {
	t.Helper()
	if !Poll(ctx, done) {
		t.Fatalf("timed out waiting until %s", what)
	}
}

// Recipe returns the fenced blocks under a heading of docs/recipes.md, without their final newline.
func Recipe(t testing.TB, heading string) (blocks []string) {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(hosttest.RepoRoot(t), "docs", "recipes.md"))
	Must(t, err)
	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, m := range regexp.MustCompile("(?s)```[a-z]*\n(.*?)\n```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, m[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("docs/recipes.md has no recipe %q", heading)
	}
	return blocks
}
