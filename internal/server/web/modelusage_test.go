package web_test

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/modelhistory"
)

// The clocks of Berlin went back from 03:00 to 02:00 on the last Sunday of October, at 01:00 UTC. Each request has another power
// of two as its tokens, so a sum tells which were counted.
func TestUsageAcrossMidnightAndDaylightSaving(t *testing.T) {
	p := serveForBrowser(t, "1x1xH100-80GB", "")
	change := time.Date(time.Now().Year()-1, time.October, 31, 1, 0, 0, 0, time.UTC)
	change = change.AddDate(0, 0, -int(change.Weekday()))
	midnight, ms := change.Add(-time.Hour), time.Millisecond
	p.stop()
	p.stop = func() {}
	log, err := modelhistory.OpenLog(p.data, slog.New(slog.DiscardHandler))
	ok(t, err)
	for i, after := range []time.Duration{
		-2*time.Hour - ms, -2 * time.Hour, // around midnight in Berlin
		-ms, 0, // around midnight in UTC
		30 * time.Minute, 90 * time.Minute, // both at 02:30 in Berlin
		23*time.Hour - ms, 23 * time.Hour, // around the next midnight in Berlin
		24*time.Hour - ms, 24 * time.Hour,
	} {
		log.Add(apitype.ModelRequest{At: midnight.Add(after), Model: "chat", Tenant: "default", Key: "k", Status: "ok", Prompt: 1 << i})
	}
	ok(t, log.Close())
	p.restart()

	sunday, monday := midnight.Format(time.DateOnly), midnight.AddDate(0, 0, 1).Format(time.DateOnly)
	inBerlin, err := p.admin.ModelUsageBetween(t.Context(), sunday+"T00:00:00+02:00", monday+"T00:00:00+01:00")
	ok(t, err)
	if got := inBerlin.ByModel; len(got) != 1 || got[0].Prompt != 0b0001111110 {
		t.Errorf("the 25 hours of Berlin's Sunday have %+v", got)
	}

	b := open(t, p, desktop, p.token, "/tasks")
	b.until("window.gpupool")
	shows := func(day string, tokens int) {
		t.Helper()
		b.sees(fmt.Sprintf("Tokens by model %s to %[1]s UTC", day))
		const shown = `[...document.querySelectorAll('[data-label="Tokens in"], [type=date]')].map((e) => e.value ?? e.innerText).join()`
		if got, want := js[string](b, shown), fmt.Sprintf("%s,%[1]s,%d,%[2]d", day, tokens); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	for _, zone := range []string{"Pacific/Auckland", "America/Los_Angeles", "Europe/Berlin"} {
		send(b, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: zone})
		b.visit("/usage?from=" + sunday + "&to=" + sunday)
		shows(sunday, 0b0111111000)
	}

	// A page that is left open moves on to the new day.
	b.exec(fmt.Sprintf("window.frozen = %d; Date.now = () => frozen", midnight.UnixMilli()+24*3600_000-1))
	b.visit("/usage?days=1")
	b.sees(fmt.Sprintf("Tokens by model %s to %[1]s UTC", sunday))
	b.exec("frozen += 1; document.dispatchEvent(new Event('visibilitychange'))")
	shows(monday, 0b1000000000)
	b.checkConsole()
}
