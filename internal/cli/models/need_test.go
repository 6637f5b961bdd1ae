package models

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestNeedSaysWhatMoreGPUsWouldBuy(t *testing.T) {
	for want, n := range map[string]apitype.ModelNeed{
		"GPUs: 0.14 needed (an estimate), 3 held.\n":                         {Needed: 0.142, Held: 3, Fits: true},
		"3 held. More are held because they are.\n":                          {Needed: 2, Held: 3, Fits: true, HeldBecause: "they are"},
		"About 400 GiB of RAM for models on each host would do instead.":     {Needed: 3, Held: 2, HostMiBInstead: 400 << 10},
		"With 2 more, all models in use would fit.":                          {Needed: 4, Held: 2},
		"With 1 more, about 99 % of requests would be good instead of 60 %.": {Needed: 3, Held: 2, Fits: true, GoodIfNeeded: 0.99, GoodAsHeld: 0.6},
	} {
		var out strings.Builder
		showNeeds(&out, []apitype.ModelNeed{n}, nil)
		unittest.Contains(t, "line", out.String(), want)
	}
}

func TestGuaranteeIsAdvisedOnlyWhereItWorks(t *testing.T) {
	for _, c := range []struct {
		pool apitype.Pool
		want string
	}{
		{apitype.Pool{GPUs: 1, HeldGPUs: 1}, ""},
		{apitype.Pool{GPUs: 8, HeldGPUs: 1}, ""},
		{apitype.Pool{GPUs: 2, HeldGPUs: 2}, "2\n"},
		{apitype.Pool{GPUs: 8, HeldGPUs: 8}, "3\n"},
	} {
		var out strings.Builder
		showNeeds(&out, []apitype.ModelNeed{{Needed: 2.5, Held: 1}}, []apitype.Pool{c.pool})
		if _, got, _ := strings.Cut(out.String(), "--guarantee "); got != c.want {
			t.Errorf("with %g of %d GPUs held, it says %q", c.pool.HeldGPUs, c.pool.GPUs, &out)
		}
	}
}
