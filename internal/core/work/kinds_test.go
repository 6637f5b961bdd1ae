package work

import (
	"slices"
	"testing"
)

func TestShortNamesOfKinds(t *testing.T) {
	const a100, rtx4090, a6000, pro = "A100-80GB", "GeForce-RTX-4090-24GB", "RTX-A6000-48GB", "RTX-PRO-6000-Blackwell"
	mixed := []string{a100, rtx4090, a6000}
	for _, c := range []struct {
		request    string
		pool, want []string
	}{
		{"2", mixed, nil},
		{"1:4090", mixed, []string{rtx4090}},
		{"rtx4090:1", mixed, []string{rtx4090}},
		{"1:RTX_4090|a100", mixed, []string{rtx4090, "A100-40GB", a100}},
		{"1:RTX", mixed, []string{rtx4090, a6000}},
		{"1:RTX", []string{pro, rtx4090}, []string{pro}}, // The family's name matches, so it is not a short one.
		{"1:A10", mixed, []string{"A10"}},
		{"1:409", mixed, []string{"409"}},
		{"1:-", mixed, []string{"-"}},
	} {
		if got := KindsOf(c.request, c.pool); !slices.Equal(got, c.want) {
			t.Errorf("%s in %q: got %q, want %q", c.request, c.pool, got, c.want)
		}
	}
}

func TestModelNumberInEverySpelling(t *testing.T) {
	for given, want := range map[string]string{
		"2x4090": "2:4090", "4090:2": "2:4090", "gpu:4090:2": "2:4090", "1024:4090": "1024:4090", "1024:A100": "1024:A100", "4090": "4090",
	} {
		if got := NormalizeGPUs(given); got != want {
			t.Errorf("%s becomes %s, want %s", given, got, want)
		}
	}
}

func TestIsKind(t *testing.T) {
	for key, kinds := range map[string]struct{ is, isnt []string }{
		"A100-80GB":             {[]string{"A100", "a100-80gb", "80GB", "4090|A100", "*"}, []string{"", "|", "A10", "A100-40GB", "100", "-"}},
		"GeForce-RTX-4090-24GB": {[]string{"4090", "rtx4090", "RTX 4090", "rtx_4090", "GeForce"}, []string{"409", "4090-48GB", "GeForce-4090"}},
	} {
		for _, kind := range slices.Concat(kinds.is, kinds.isnt) {
			if got := IsKind(kind, key); got != slices.Contains(kinds.is, kind) {
				t.Errorf("IsKind(%q, %s) = %t", kind, key, got)
			}
		}
	}
	if n := testing.AllocsPerRun(10, func() { IsKind("A100|rtx4090", "GeForce-RTX-4090-24GB") }); n > 0 {
		t.Errorf("it allocates %g times, and is called in every scheduling cycle", n)
	}
}
