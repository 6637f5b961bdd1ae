package format

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestGPUBar(t *testing.T) {
	mig := func(task uint64, start, units int) apitype.Holding {
		return apitype.Holding{Task: task, Tenant: "a", Slice: apitype.Slice{Mode: "mig", Profile: "p", Start: start, Units: units}}
	}
	shared := func(task uint64, milli int) apitype.Holding {
		return apitype.Holding{Task: task, Tenant: "a", Slice: apitype.Slice{Mode: "shared", Milli: milli}}
	}
	for _, x := range []struct {
		gpu          apitype.GPU
		bar, holders string
	}{
		{apitype.GPU{Units: 8, Mode: "free"}, "[········]", ""},
		{apitype.GPU{Units: 12, Mode: "free"}, "[············]", ""},
		{apitype.GPU{Mode: "free"}, "[········]", ""},
		{apitype.GPU{Units: 8, Mode: "mig", Holders: []apitype.Holding{mig(1, 0, 4), mig(2, 6, 1)}}, "[aaaa··b·]", "a=a/1 p b=a/2 p"},
		{apitype.GPU{Units: 8, Mode: "whole", Holders: []apitype.Holding{{Task: 3, Tenant: "b", Slice: apitype.Slice{Mode: "whole"}}}}, "[████████]", "█=b/3"},
		{apitype.GPU{Units: 8, Mode: "mig", Holders: []apitype.Holding{{Slice: apitype.Slice{Mode: "mig", Profile: "p", Units: 2}}}}, "[aa······]", "a=another tenant p"},
		{apitype.GPU{Mode: "shared", Holders: []apitype.Holding{shared(1, 500), shared(2, 300), shared(3, 10)}}, "[aaaabbc·]", "a=a/1 50% b=a/2 30% c=a/3 1%"},
		{apitype.GPU{Mode: "shared", Holders: []apitype.Holding{shared(1, 940), shared(2, 60)}}, "[aaaaaaaa]", "a=a/1 94% b=a/2 6%"},
	} {
		if bar, holders := GPUBar(x.gpu); bar != x.bar || holders != x.holders {
			t.Errorf("got %s %q, want %s %q", bar, holders, x.bar, x.holders)
		}
	}
}

func TestWords(t *testing.T) {
	for d, want := range map[time.Duration]string{-time.Second: "0s", 5 * time.Second: "5s", 65 * time.Second: "1m05s", 3*time.Hour + 4*time.Minute: "3h04m", 50 * time.Hour: "2d02h"} {
		if got := Duration(d); got != want {
			t.Errorf("%s: got %s, want %s", d, got, want)
		}
	}
	for f, want := range map[float64]string{0: "0", 1: "1", 0.143: "0.14", 10: "10", 7.15: "7.15", 2.5: "2.5"} {
		if got := Count(f); got != want {
			t.Errorf("%g GPUs: got %s, want %s", f, got, want)
		}
	}
	if got := Truncate("wörter sind lang", 7); got != "wörter…" {
		t.Errorf("got %q", got)
	}
	var b bytes.Buffer
	Table(&b, []string{"A", "B"}, [][]string{{"x\x1b[31m\n", ""}})
	if strings.ContainsAny(b.String()[4:], "\x1b") || strings.Count(b.String(), "\n") != 2 {
		t.Errorf("control characters in a name were not escaped: %q", b.String())
	}
}
