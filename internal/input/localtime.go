package input

import "time"

// InZone returns the moment at which the clocks of a zone show the date and time of reading, whose own zone is ignored.
// If they skip that time, as when daylight saving time begins, it returns the first moment after the gap.
func InZone(reading time.Time, loc *time.Location) time.Time {
	fieldsIn := func(t time.Time, loc *time.Location) time.Time {
		return time.Date(t.Year(), t.Month(), t.Day(), t.Hour(), t.Minute(), t.Second(), t.Nanosecond(), loc)
	}
	at := fieldsIn(reading, loc)
	start, end := at.ZoneBounds()
	switch fieldsIn(at, time.UTC).Compare(fieldsIn(reading, time.UTC)) {
	case -1:
		return end
	case 1:
		return start
	}
	return at
}

// OnDay returns the moment at which the clocks of now's zone show the time of day of clock, some days after now.
func OnDay(now time.Time, days int, clock time.Time) time.Time {
	return InZone(time.Date(now.Year(), now.Month(), now.Day()+days, clock.Hour(), clock.Minute(), clock.Second(), 0, time.UTC), now.Location())
}
