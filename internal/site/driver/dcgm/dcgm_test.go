package dcgm

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func read(t testing.TB, name string) string {
	t.Helper()
	b, err := os.ReadFile("testdata/" + name)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// TestParse parses the output of several exporter versions.
func TestParse(t *testing.T) {
	for name, want := range map[string][]Usage{
		"pods.txt": { // An unallocated GPU, an idle one, and one that only one of two metrics shows busy.
			{"GPU-5b4e07f6-3a86-4340-039d-25f2a83cdc43", Whole, "", 0, 4},
			{"GPU-a8394b51-c086-568a-9f1a-c1e1c934c44c", Whole, "research/notebook-0", 0.004656, 15233},
			{"GPU-b1c0c47e-5f3e-1d3a-8d34-9a3d3cc3a1f0", Whole, "research/train-x7b2p", 0.98, 70112},
		},
		"mig.txt": { // GPU-wide metrics do not apply to instances, and NaN is unknown.
			{"GPU-34319582-d595-d1c7-d1d2-179bcfa61660", Whole, "", 0.99563, -1},
			{"GPU-34319582-d595-d1c7-d1d2-179bcfa61660", 7, "research/b", -1, 1240},
			{"GPU-34319582-d595-d1c7-d1d2-179bcfa61660", 13, "research/a", 0.995687, 9000},
		},
		"new.txt": {{"GPU-604ac76c-d9cf-fef3-62e9-d92044ab6e52", Whole, "ml/vllm-0", 0.62, 2048}},
		"old.txt": {{"GPU-604ac76c-d9cf-fef3-62e9-d92044ab6e52", Whole, "ml/vllm-0", -1, 512}},
	} {
		got, err := Parse(strings.NewReader(read(t, name)))
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %+v, %v, want %+v", name, got, err, want)
		}
	}
	for _, text := range []string{"<html>", read(t, "pods.txt") + "DCGM_FI_DEV_GPU_UTIL{gpu=\"0\",UUID=\"GPU-5b"} {
		if got, err := Parse(strings.NewReader(text)); err == nil {
			t.Errorf("invalid input %q was parsed as %v", text[max(0, len(text)-50):], got)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(read(f, "pods.txt"))
	f.Add(read(f, "mig.txt"))
	f.Fuzz(func(t *testing.T, text string) {
		got, err := Parse(strings.NewReader(text))
		for _, u := range got {
			if err == nil && (u.GPU == "" || u.Compute != -1 && !(u.Compute >= 0 && u.Compute <= 1) || u.MemMiB < -1) {
				t.Errorf("%+v", u)
			}
		}
	})
}
