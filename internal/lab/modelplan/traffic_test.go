package modelplan

import (
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/lab/workload"
)

func TestOnlyLongPausesAreShortened(t *testing.T) {
	const day = 24 * time.Hour
	log := []workload.LLMRequest{{}, {At: 3 * day}, {At: 400 * day}, {At: 401 * day}}
	if n := shortenPauses(log); n != 1 || log[1].At != 3*day || log[2].At != 10*day || log[3].At != 11*day {
		t.Errorf("%d pauses were shortened, to %+v", n, log)
	}
}
