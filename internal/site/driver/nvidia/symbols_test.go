//go:build cgo && linux

package nvidia

import (
	"debug/elf"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/driver/nvidia/protocol"
	"github.com/gpupool/gpupool/internal/site/hosttest"
)

// TestSymbolsOfRealLibraries checks every function that our sources name against the libraries of
// drivers 535 and 550. Only the checkpoint calls may be missing: they came with 570.
func TestSymbolsOfRealLibraries(t *testing.T) {
	hosttest.Long(t)
	nvmlNames := quotedNames(t, "nvmlhelper/*.go", `"(nvml[A-Z]\w+)"`)
	cudaNames := quotedNames(t, "../../checkpoint/cudahelper/*.go", `"(cu[A-Z]\w+)"`)
	if len(nvmlNames) < 50 || !slices.Contains(cudaNames, "cuInit") || !slices.Contains(cudaNames, "cuCheckpointProcessLock") {
		t.Fatalf("the sources name only %v and %v", nvmlNames, cudaNames)
	}
	for _, branch := range []string{"535", "550"} {
		lib := filepath.Join(realNVIDIA(t, branch), "lib")
		inNVML, inCUDA := exportedSymbols(t, filepath.Join(lib, "libnvidia-ml.so.1")), exportedSymbols(t, filepath.Join(lib, "libcuda.so.1"))
		for _, name := range nvmlNames {
			if !inNVML[name] {
				t.Errorf("NVML %s has no %s", branch, name)
			}
		}
		for _, name := range cudaNames {
			if want := !strings.HasPrefix(name, "cuCheckpoint"); inCUDA[name] != want {
				t.Errorf("libcuda %s has %s: %t, want %t", branch, name, inCUDA[name], want)
			}
		}
		t.Logf("driver %s: checked %d NVML and %d CUDA symbols", branch, len(nvmlNames), len(cudaNames))
	}
}

// TestRealLibraryWithoutGPU loads the real NVML in the helper: without a kernel module there are no GPUs.
func TestRealLibraryWithoutGPU(t *testing.T) {
	hosttest.Long(t)
	if exists("", "/proc/driver/nvidia/version") {
		hosttest.SkipOptional(t, "this machine has an NVIDIA driver")
	}
	for _, branch := range []string{"535", "550"} {
		o := options(t, "one")
		o.Helper = []string{os.Args[0], "__nvml", filepath.Join(realNVIDIA(t, branch), "lib", "libnvidia-ml.so.1")}
		if _, err := New(t.Context(), o); !errors.Is(err, ErrNoGPU) || !isNVMLError(err, protocol.DriverNotLoaded) {
			t.Errorf("NVML %s: got %v, want ErrNone because the driver is not loaded", branch, err)
		}
	}
}

func quotedNames(t *testing.T, glob, pattern string) []string {
	t.Helper()
	files, err := filepath.Glob(glob)
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, file := range slices.DeleteFunc(files, func(f string) bool { return strings.HasSuffix(f, "_test.go") }) {
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(source), -1) {
			names[match[1]] = true
		}
	}
	return slices.Sorted(maps.Keys(names))
}

func exportedSymbols(t *testing.T, library string) map[string]bool {
	t.Helper()
	f, err := elf.Open(library)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	symbols, err := f.DynamicSymbols()
	if err != nil {
		t.Fatal(err)
	}
	exported := map[string]bool{}
	for _, s := range symbols {
		exported[s.Name] = s.Section != elf.SHN_UNDEF
	}
	return exported
}
