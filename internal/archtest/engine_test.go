package archtest

import (
	"bytes"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestOnlyQuotaReadsQuotas keeps quota arithmetic in package quota. The history checker is exempt, because it checks that package.
func TestOnlyQuotaReadsQuotas(t *testing.T) {
	field := regexp.MustCompile(`\.(LimitGPUs|GuaranteeGPUs|LimitModels|LimitCPUMilli|LimitMemMiB|MaxRunning|MaxWaiting)\b`)
	for name, source := range engineSources(t) {
		if found := field.Find(source); found != nil && name != "check_history.go" {
			t.Errorf("%s reads the tenant's field %s: ask package quota instead", name, found)
		}
	}
}

// TestSchedulingCodeKnowsNoBaseline keeps the benchmarks' rules in baselines.go, which New installs.
func TestSchedulingCodeKnowsNoBaseline(t *testing.T) {
	for name, source := range engineSources(t) {
		if !slices.Contains([]string{"baselines.go", "engine.go", "aliases.go"}, name) && bytes.Contains(source, []byte(".Rules")) {
			t.Errorf("%s reads Config.Rules: replace a part of the engine in baselines.go instead", name)
		}
	}
}

// engineSources returns the files of the engine and of its enginePackages, without tests, by their paths in the engine.
func engineSources(t *testing.T) map[string][]byte {
	t.Helper()
	root := os.DirFS("../core/engine")
	sources := map[string][]byte{}
	for _, dir := range append([]string{"."}, enginePackages...) {
		files, err := fs.Glob(root, path.Join(dir, "*.go"))
		if err != nil || len(files) == 0 {
			t.Fatalf("the engine's files in %s were not found: %v", dir, err)
		}
		for _, file := range files {
			if !strings.HasSuffix(file, "_test.go") {
				if sources[file], err = fs.ReadFile(root, file); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	return sources
}
