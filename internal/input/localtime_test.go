package input

import (
	"testing"
	"time"
	_ "time/tzdata"
)

func TestSkippedTimeIsTheFirstMomentAfterIt(t *testing.T) {
	for _, x := range []struct{ zone, text, want string }{
		{"America/New_York", "2027-03-14 02:30", "2027-03-14 03:00 -0400"},
		{"America/New_York", "Mar 14 2027 2:00", "2027-03-14 03:00 -0400"},
		{"America/New_York", "2027-03-14 01:59", "2027-03-14 01:59 -0500"},
		{"America/New_York", "14 Mar 2027 02:30:00 -0500", "2027-03-14 03:30 -0400"},
		{"Europe/Berlin", "2027-03-28 02:30", "2027-03-28 03:00 +0200"},
		{"America/Santiago", "2027-09-05", "2027-09-05 01:00 -0300"},
	} {
		loc, err := time.LoadLocation(x.zone)
		if err != nil {
			t.Fatal(err)
		}
		at, err := ParseTime(x.text, loc)
		if got := at.In(loc).Format("2006-01-02 15:04 -0700"); err != nil || got != x.want {
			t.Errorf("%s in %s: got %s (%v), want %s", x.text, x.zone, got, err, x.want)
		}
		if eve := at.In(loc).Add(-12 * time.Hour); x.zone == "America/Santiago" && !OnDay(eve, 1, time.Time{}).Equal(at) {
			t.Errorf("the midnight after %s is %s", eve, OnDay(eve, 1, time.Time{}))
		}
	}
}
