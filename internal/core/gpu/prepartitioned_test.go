package gpu

import (
	"maps"
	"testing"
)

// TestCutAs checks that a node's instances are distributed as NVIDIA's tools do, and that each layout is legal.
func TestCutAs(t *testing.T) {
	for _, x := range []struct {
		has  map[string]int
		gpus int
		want []string // the layout of each GPU
	}{
		{map[string]int{"1g.10gb": 14}, 2, []string{"7x1g.10gb", "7x1g.10gb"}},
		{map[string]int{"3g.40gb": 2, "2g.20gb": 2, "1g.10gb": 4}, 2, []string{"1x3g.40gb-1x2g.20gb-2x1g.10gb", "1x3g.40gb-1x2g.20gb-2x1g.10gb"}},
		{map[string]int{"4g.40gb": 1, "2g.20gb": 1, "1g.10gb": 1}, 1, []string{"1x4g.40gb-1x2g.20gb-1x1g.10gb"}},
		{map[string]int{"1g.20gb": 4}, 1, []string{"4x1g.20gb"}},
		{map[string]int{"1g.10gb": 9}, 0, []string{"7x1g.10gb", "2x1g.10gb"}}, // the number of GPUs is unknown
		{map[string]int{"7g.80gb": 1}, 8, []string{"1x7g.80gb"}},
		{map[string]int{}, 3, nil},
	} {
		m := builtin(t, "H100-80GB")
		out, ok := m.StaticLayouts(x.has, x.gpus)
		if !ok || len(out) != len(x.want) {
			t.Errorf("%v on %d GPUs: got %+v", x.has, x.gpus, out)
			continue
		}
		left := maps.Clone(x.has)
		for i, c := range out {
			if c.Key != "H100-80GB-MIG-"+x.want[i] || c.MIGOnlyBaseKey != m.Key || c.Validate() != nil {
				t.Errorf("%v: GPU %d is %+v, wanted %s", x.has, i, c, x.want[i])
			}
			var all []MIGInstance
			for _, p := range c.Profiles {
				left[p.Name] -= p.MaxPerGPU
				for _, start := range p.Starts {
					all = append(all, MIGInstance{p.Name, start})
				}
			}
			if why := NewGeometry(m).LayoutViolation(all); why != "" {
				t.Errorf("%v: %s is not a legal layout: %s", x.has, c.Key, why)
			}
		}
		for name, n := range left {
			if n != 0 {
				t.Errorf("%v: %d of %s are missing", x.has, n, name)
			}
		}
	}
	if out, ok := builtin(t, "H100-80GB").StaticLayouts(map[string]int{"1g.5gb": 7}, 1); ok {
		t.Errorf("a profile of another model: got %+v", out)
	}
}
