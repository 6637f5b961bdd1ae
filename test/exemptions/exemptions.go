// Package exemptions reads testdata/exemptions.txt, the one list of what generated tests excuse. It holds the seeds that
// are known to fail, and allowances such as "one in twenty may lose".
package exemptions

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// File is the list's path from the root of the repository.
const File = "testdata/exemptions.txt"

type entry struct {
	kind, test string
	name       string // a seed's number, or an allowance's name
	value      string // a seed's failure, or an allowance's limit
}

func parse(text string) (all []entry, err error) {
	for i, line := range strings.Split(text, "\n") {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		columns := strings.Split(line, " | ")
		head := strings.Fields(columns[0])
		if len(columns) != 3 || len(head) != 3 || !strings.HasSuffix(line, ".") {
			return nil, fmt.Errorf("%s:%d: expected KIND TEST NAME | VALUE | a sentence with the cause, got %q", File, i+1, line)
		}
		all = append(all, entry{head[0], head[1], head[2], columns[1]})
	}
	return all, nil
}

func read(t testing.TB) []entry {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(hosttest.RepoRoot(t), File))
	if err != nil {
		t.Fatal(err)
	}
	all, err := parse(string(text))
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// Seed returns how a seed of the running test is known to fail, if it is listed.
func Seed(t testing.TB, seed uint64) (failure string, listed bool) {
	t.Helper()
	test, _, _ := strings.Cut(t.Name(), "/")
	for _, e := range read(t) {
		if e.kind == "seed" && e.test == test && e.name == strconv.FormatUint(seed, 10) {
			return e.value, true
		}
	}
	return "", false
}

// Seeds returns n seeds from first on. Without -short, it adds those that are listed for the running test, so that no
// line of the list goes unchecked.
func Seeds(t testing.TB, first uint64, n int) (seeds []uint64) {
	t.Helper()
	for i := range uint64(n) {
		seeds = append(seeds, first+i)
	}
	test, _, _ := strings.Cut(t.Name(), "/")
	for _, e := range read(t) {
		seed, err := strconv.ParseUint(e.name, 10, 64)
		if e.kind == "seed" && e.test == test && err == nil && !testing.Short() && !slices.Contains(seeds, seed) {
			seeds = append(seeds, seed)
		}
	}
	return seeds
}

// Judge fails the test unless a seed's result is what the list says. err is nil if the seed passed.
func Judge(t testing.TB, seed uint64, err error) {
	t.Helper()
	switch known, listed := Seed(t, seed); {
	case listed && err == nil:
		t.Errorf("seed %d passes now: delete it from %s", seed, File)
	case listed && strings.Contains(err.Error(), known):
		t.Logf("seed %d, a known failure: %s", seed, known)
	case err != nil:
		t.Errorf("seed %d: %v", seed, err)
	}
}

// Limit returns how much of an allowance may be used. It is infinite for one that is only counted.
func Limit(t testing.TB, name string) float64 {
	t.Helper()
	for _, e := range read(t) {
		if e.kind != "allowance" || e.name != name {
			continue
		}
		if e.value == "counted" {
			return math.Inf(1)
		}
		if limit, err := strconv.ParseFloat(e.value, 64); err == nil {
			return limit
		}
	}
	t.Fatalf("%s has no allowance %s whose limit is a number or \"counted\": add it with its cause", File, name)
	return 0
}

// Use prints how much of an allowance was used, and fails the test if that exceeds its limit.
func Use[N int | float64](t testing.TB, name string, used N) {
	t.Helper()
	switch limit := Limit(t, name); {
	case math.IsInf(limit, 1):
		t.Logf("allowance %s: used %.5g", name, float64(used))
	case float64(used) <= limit:
		t.Logf("allowance %s: used %.5g of %g", name, float64(used), limit)
	default:
		t.Errorf("allowance %s: used %.5g, and %s allows %g", name, float64(used), File, limit)
	}
}

// UsePercent is Use for an allowance that is a percentage of the draws.
func UsePercent(t testing.TB, name string, excused, draws int) {
	t.Helper()
	Use(t, name, float64(100*excused)/float64(max(draws, 1)))
}
