package pool

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestSelectGPUs(t *testing.T) {
	gpus := []apitype.GPU{{GPU: 0, Host: "a"}, {GPU: 1, Host: "a"}, {GPU: 2, Host: "b-1"}}
	for names, want := range map[string]string{"all": "0 1 2", "1-2": "1 2", "a 2": "0 1 2", "b-1": "2", "GPU-1f 5-7": "GPU-1f 5-7"} {
		if got := strings.Join(selectGPUs(gpus, strings.Fields(names)), " "); got != want {
			t.Errorf("%s: got %s, want %s", names, got, want)
		}
	}
}
