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
		showNeeds(&out, []apitype.ModelNeed{n})
		unittest.Contains(t, "line", out.String(), want)
	}
}
