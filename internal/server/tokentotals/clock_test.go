package tokentotals

import (
	"maps"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
)

// The times of requests do not decide whose they are.
func TestRemovalOnASteppedClock(t *testing.T) {
	for _, ahead := range []time.Duration{time.Hour, 3 * oneDay} {
		f, now, created := newFixture(t), time.Now(), april
		f.TenantCreated = func(string) time.Time { return created }
		ask := func(at time.Time, tokens int) {
			f.requests.Add(apitype.ModelRequest{At: at, Tenant: "ann", TenantCreated: created, Status: "ok", Prompt: tokens})
			must(t, f.requests.Flush(t.Context()))
		}
		ask(now.Add(ahead), 1)
		f.Fold()
		ask(now.Add(ahead), 10)
		created = time.Time{}
		f.ForgetTenant("ann")
		created = april.Add(-time.Hour)
		ask(now.Add(-ahead), 100)

		rows, _, err := f.Sum(t.Context(), Period{now.Add(-9 * oneDay), now.Add(9 * oneDay)})
		must(t, err)
		got := map[string]int64{}
		for _, u := range rows {
			got[u.Tenant] += u.Prompt
		}
		if want := map[string]int64{"ann": 100, "ann (removed)": 11}; !maps.Equal(got, want) {
			t.Errorf("%s ahead: got %v, want %v", ahead, got, want)
		}
	}
}
