//go:build linux && cgo

package cudahelper

import (
	"bytes"
	"fmt"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
)

func TestKernelAssembles(t *testing.T) {
	hosttest.Long(t)
	ptxas := filepath.Join(hosttest.CUDA(t), "cuda_nvcc", "bin", "ptxas")
	for _, arch := range []string{"75", "80", "86", "89", "90", "100", "103", "120", "121"} { // Turing to Blackwell
		out, err := exec.CommandContext(t.Context(), ptxas, "--warning-as-error", "-arch", "sm_"+arch, "-o", filepath.Join(t.TempDir(), "cubin"), "kernel.ptx").CombinedOutput()
		if err != nil {
			t.Errorf("sm_%s: %v: %s", arch, err, out)
		}
	}
}

// TestCallsMatchHeader has the C compiler compare each symbol, and the size of each parameter and of what it points to,
// with NVIDIA's cuda.h.
func TestCallsMatchHeader(t *testing.T) {
	hosttest.Long(t)
	hosttest.RequirePrograms(t, "cc")
	header, err := exec.CommandContext(t.Context(), "cc", "-E", "-P", filepath.Join(hosttest.CUDA(t), "cuda_runtime", "include", "cuda.h")).Output()
	if err != nil {
		t.Fatal(err)
	}
	source := fmt.Appendf(nil, "%s _Static_assert(CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT == %d && CUDA_ERROR_OUT_OF_MEMORY == %d);\n", header, attributeSMs, outOfMemory)
	for field := range reflect.TypeFor[computeCalls]().Fields() {
		declared := regexp.MustCompile(`CUresult\s+` + field.Tag.Get("c") + `\(([^)]*)\)`).FindSubmatch(header)
		if len(declared) < 2 || bytes.Count(declared[1], []byte(","))+1 != field.Type.NumIn() {
			t.Fatalf("cuda.h declares %s as %q", field.Tag, declared)
		}
		for i, parameter := range strings.Split(string(declared[1]), ",") {
			theirs, ours := strings.TrimSpace(regexp.MustCompile(`\w+$`).ReplaceAllString(parameter, "")), field.Type.In(i)
			switch {
			case ours.Kind() == reflect.String || theirs == "void *":
				ours = reflect.TypeFor[uintptr]()
			case ours.Kind() == reflect.Pointer:
				theirs, ours = "*("+theirs+")0", ours.Elem()
			}
			source = fmt.Appendf(source, "_Static_assert(sizeof(%s) == %d, \"%s, parameter %d\");\n", theirs, ours.Size(), field.Name, i)
		}
	}
	cc := exec.CommandContext(t.Context(), "cc", "-fsyntax-only", "-xc", "-")
	cc.Stdin = bytes.NewReader(source)
	if out, err := cc.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
