package serving

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/models/modelfile/modelfiletest"
)

func TestColdStartsAreAnnounced(t *testing.T) {
	for name, c := range map[string]struct {
		models        int
		hostGiB       int64
		context, want string
	}{
		"all are awake":         {2, 32, "8K", ""},
		"room to sleep":         {4, 512, "8K", ""},
		"little host memory":    {4, 64, "8K", "of host memory to sleep, and it has 64.0 GiB"},
		"no room for copies":    {4, 64, "8K", "some wakes will read from disk: the models"},
		"no room for processes": {4, 8, "8K", "some switches will be cold starts: the models"},
		"a long context":        {4, 512, "280K", "Shorten its context (gpupool models set 0 -- --max-model-len "},
	} {
		o := host(t)
		o.DefaultPool, o.HostMiB = "main", c.hostGiB<<10
		s := New(o)
		for i := range c.models {
			must(t, s.Put(t.Context(), vllmModel(t, fmt.Sprint(i), modelfiletest.Qwen14B(), "--max-model-len", c.context), nil))
		}
		for _, warnings := range [][]string{s.Warnings(), s.Fit("0").Warnings} {
			if got := strings.Join(warnings, "\n"); !strings.Contains(got, c.want) || c.want == "" && got != "" {
				t.Errorf("%s: got %q, want %q", name, got, c.want)
			}
		}
	}
}
