package format

import (
	"testing"
	"time"
)

func TestLocalTimes(t *testing.T) {
	was := time.Local
	t.Cleanup(func() { time.Local = was })
	time.Local = time.FixedZone("east", 2*60*60)
	for output, want := range map[string]string{
		"booked from 2021-12-01 12:00Z to 2021-12-01 23:30Z":   "booked from Wed 1 Dec 14:00 to Thu 2 Dec 01:30",
		"tried again at 2021-12-01 08:00:15Z; before that: no": "tried again at Wed 1 Dec 10:00:15; before that: no",
		"on 2021-13-01 08:00Z and 2021-12-01":                  "on 2021-13-01 08:00Z and 2021-12-01",
	} {
		if got := LocalTimes(output); got != want {
			t.Errorf("%q is shown as %q, want %q", output, got, want)
		}
	}
}
