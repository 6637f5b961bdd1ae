package cmdenv

import (
	"testing"
	"time"
)

func TestParseFutureTime(t *testing.T) {
	here := time.FixedZone("here", 3600)
	now := time.Date(2026, 12, 3, 10, 30, 0, 0, here) // a Thursday
	for text, want := range map[string]string{
		"11:00": "Thu 3 11:00", "9:00": "Fri 4 09:00", "Thu 11:00": "Thu 3 11:00", "thursday 9:00": "Thu 10 09:00", "Mon 08:15": "Mon 7 08:15",
		"tomorrow 14:30": "Fri 4 14:30", "today 23:59": "Thu 3 23:59", "90m": "Thu 3 12:00", "2026-12-05 07:00": "Sat 5 07:00", "2026-12-05T07:00:00Z": "Sat 5 08:00",
		"14:30:00": "Thu 3 14:30", "Fri 9am": "Fri 4 09:00", "5:30 PM": "Thu 3 17:30", "90min": "Thu 3 12:00", "5.12.2026 7:00": "Sat 5 07:00", "5/12/2026 7:00": "",
		"8h from now": "Thu 3 18:30", " from now": "", "9:00 from now": "",
		"today 9:00": "", "9": "", "someday 9:00": "", "25:00": "", "t 9:00": "", "": "",
	} {
		at, err := ParseFutureTime(text, now)
		got := at.In(here).Format("Mon 2 15:04")
		if err != nil {
			got = ""
		}
		if got != want {
			t.Errorf("%q is %q (%v), want %q", text, got, err, want)
		}
	}
}
