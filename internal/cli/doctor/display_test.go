package doctor

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestDisplayCard(t *testing.T) {
	for name, c := range map[string]struct {
		gib      []int64
		excluded []string
		fix      string
	}{
		"a T400 beside A100s":       {gib: []int64{80, 2, 80}, fix: "exclude: [1]"},
		"another is excluded":       {gib: []int64{80, 2, 80}, excluded: []string{"2"}, fix: "exclude: [2, 1]"},
		"it is excluded":            {gib: []int64{80, 2}, excluded: []string{"1"}},
		"a T4 beside an H200":       {gib: []int64{141, 15}},
		"two small cards":           {gib: []int64{8, 12}},
		"one of unknown size":       {gib: []int64{80, 0}},
		"the large one is not ours": {gib: []int64{80, 2}, excluded: []string{"0"}},
	} {
		hc := &hostChecker{opts: Options{ExcludedGPUs: c.excluded}}
		for i, gib := range c.gib {
			hc.gpus = append(hc.gpus, GPU{Index: i, MemoryMiB: gib << 10})
		}
		fix, _, _ := strings.Cut(strings.Join(hc.checkDisplayCard().Fix, ""), "    #")
		unittest.Equal(t, name, fix, c.fix)
	}
}
