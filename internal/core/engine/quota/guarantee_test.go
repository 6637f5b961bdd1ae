package quota

import (
	"maps"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
)

func reduced(set map[string]int, gpus int) (inForce map[string]int, total int) {
	tenants := map[string]*work.Tenant{}
	for name, milli := range set {
		tenants[name] = &work.Tenant{GuaranteeGPUs: float64(milli) / 1000}
		total += milli
	}
	inForce, _ = reduceGuarantees(tenants, total, 1000*gpus)
	return inForce, total
}

func TestWhoIsRoundedUp(t *testing.T) {
	type milli = map[string]int
	for _, c := range []struct {
		gpus      int
		set, want milli
	}{
		{4, milli{"models": 1000, "a": 2000, "b": 3000}, milli{"models": 1000, "a": 1000, "b": 2000}},
		{2, milli{"a": 7000, "b": 1000}, milli{"a": 1000, "b": 1000}},
		{1, milli{"a": 1000, "models": 1000}, milli{"a": 0, "models": 1000}},
		{2, milli{"a": 1000, "b": 1000, "z": 1000}, milli{"a": 666, "b": 666, "z": 666}},
		{2, milli{"a": 1000, "models": 1000, "z": 1000}, milli{"a": 500, "models": 1000, "z": 500}},
		{7, milli{"a": 4000, "z": 4000}, milli{"a": 3500, "z": 3500}},
		{6, milli{"a": 6000, "z": 2000}, milli{"a": 4000, "z": 2000}},
		{1, milli{"a": 1500, "b": 500}, milli{"a": 750, "b": 250}},
	} {
		if got, _ := reduced(c.set, c.gpus); !maps.Equal(got, c.want) {
			t.Errorf("%v on %d GPUs: got %v, want %v", c.set, c.gpus, got, c.want)
		}
	}
}

func TestWholeGuaranteesStayWhole(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	for range 5000 {
		set := map[string]int{"a": 1000 + 1000*r.IntN(8), "b": 1000 * r.IntN(3), "c": 500 * r.IntN(5), "models": 1000 * r.IntN(3)}
		gpus := r.IntN(12)
		got, total := reduced(set, gpus)
		available := min(1000*gpus, total)
		left := available
		for name, milli := range got {
			share := float64(set[name]*available) / float64(total)
			divides := share < 1000
			for other := range set {
				if other != name && set[other] == set[name] && other != "models" && name != "models" {
					divides = true
					if got[other] != milli {
						t.Fatalf("%v on %d GPUs: equal tenants get %v", set, gpus, got)
					}
				}
			}
			if math.Abs(float64(milli)-share) >= 1000 || set[name]%1000 == 0 && milli%1000 != 0 && !divides {
				t.Fatalf("%v on %d GPUs: %s gets %d for a share of %g", set, gpus, name, milli, share)
			}
			left -= milli
		}
		if left < 0 || left >= 1000 {
			t.Fatalf("%v on %d GPUs: %v leaves %d", set, gpus, got, left)
		}
	}
}
