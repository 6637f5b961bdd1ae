package input

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

var (
	// numericDate matches a date in any order with an optional time of day.
	// Groups 1, 3 and 4 are the date's numbers, 2 is the first separator, and 5 is the time of day.
	numericDate = lazyregexp.New(`^(\d{1,4})([-/.])(\d{1,2})[-/.](\d{1,4})(?:(?:T|_|,? +)(\d.*))?$`)
	// compactDate matches 20261130, 20261130T120000Z or "20261130 12:00". Groups 1-3 are the year, month and day. They
	// may be followed by 4-7, the hour, minute, second and zone, or by 8, a time of day after a space.
	compactDate = lazyregexp.New(`^(20\d\d)([01]\d)([0-3]\d)(?:[T_]?(\d\d)(\d\d)(\d\d)?(Z|[+-]\d{4})?| +(\d.*))?$`)
	// timeOfDay matches a time such as 12:00, "3:04:05.5 PM" or 12:00:00+01:00. dateTime names its groups.
	timeOfDay = lazyregexp.New(`^(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d+))?)? ?([AP]M)? ?(Z|UTC|GMT)?(?:([+-])(\d\d):?([0-5]\d)?(?: [A-Z]+)?)?$`)
)

// dateOrders is the set of day and month orders that a file is known to use in dates that end with the year.
type dateOrders struct{ dayFirst, monthFirst bool }

// possibleDateOrders returns the day and month orders in which s is a valid date. Dot-separated dates are always day
// first.
func possibleDateOrders(s string) dateOrders {
	m := numericDate().FindStringSubmatch(s)
	if len(m) == 0 || len(m[1]) > 2 { // It is not a date, or the year comes first.
		return dateOrders{}
	}
	first, second := atoi(m[1]), atoi(m[3])
	separator := m[2]
	return dateOrders{dayFirst: second <= 12, monthFirst: first <= 12 && separator != "."}
}

// ParseTime reads a date with an optional time of day and zone, or a Unix time in seconds,
// milliseconds, microseconds or nanoseconds. A time without a zone is in loc. It refuses a date
// such as 03/11/2026, which is ambiguous.
func ParseTime(s string, loc *time.Location) (time.Time, error) {
	return parseTime(s, loc, dateOrders{})
}

// parseTime tries RFC 3339, a compact date, a numeric date, a Unix time and a date with a month name, in that order.
// fileOrders decides a date that is valid with either the day or the month first.
func parseTime(text string, loc *time.Location, fileOrders dateOrders) (time.Time, error) {
	s := strings.ToUpper(strings.Join(strings.Fields(text), " "))
	if at, err := time.Parse(time.RFC3339, s); err == nil {
		return at, nil
	}
	var at time.Time
	var ok bool
	if m := compactDate().FindStringSubmatch(s); m != nil {
		clock := m[8]
		if m[4] != "" { // Rewrite 120000Z as 12:00:00Z.
			clock = strings.TrimSuffix(m[4]+":"+m[5]+":"+m[6], ":") + m[7]
		}
		at, ok = dateTime(m[1], m[2], m[3], clock, loc)
	} else if m := numericDate().FindStringSubmatch(s); m != nil {
		year, month, day := m[1], m[3], m[4]
		if possible := possibleDateOrders(s); len(year) <= 2 { // The year comes last, as in 30/11/2026.
			if possible.dayFirst && possible.monthFirst && atoi(m[1]) != atoi(m[3]) {
				possible = fileOrders
				if fileOrders.dayFirst == fileOrders.monthFirst { // The file uses both orders, or neither.
					return at, &ambiguousError{fmt.Sprintf("%s is ambiguous: the day or the month may come first; write dates as 2026-11-30", quote(text))}
				}
			}
			year = m[4]
			month = m[1]
			day = m[3]
			if possible.dayFirst {
				month, day = day, month
			}
		}
		at, ok = dateTime(year, month, day, m[5], loc)
	} else if at, ok = unixTime(s); !ok {
		at, ok = namedMonthTime(s, loc)
	}
	if !ok {
		return at, fmt.Errorf("expected one such as 2026-11-30T12:00:00Z or 1796040000, got %s", quote(text))
	}
	return at, nil
}

// atoi converts digits that a pattern has matched; "" is 0.
func atoi(digits string) int {
	n, _ := strconv.Atoi(digits)
	return n
}

// dateTime builds a time from a date and an optional time of day. It reports false if either is invalid.
func dateTime(year, month, day, clock string, loc *time.Location) (time.Time, bool) {
	if clock == "" {
		clock = "0:00"
	}
	m := timeOfDay().FindStringSubmatch(clock)
	if m == nil || len(year) != 4 {
		return time.Time{}, false
	}
	hour, minute, second := atoi(m[1]), atoi(m[2]), atoi(m[3])
	fraction := m[4]
	amOrPM := m[5]
	utcMarker := m[6]
	offsetSign := m[7]
	offsetHours := m[8]
	offsetMinutes := m[9]

	if hour > 23 || minute > 59 || second > 59 || amOrPM != "" && hour > 12 {
		return time.Time{}, false
	}
	switch amOrPM {
	case "AM":
		hour %= 12
	case "PM":
		hour = hour%12 + 12
	}
	if offsetSign != "" {
		sign := atoi(offsetSign + "1") // +1 or -1
		loc = time.FixedZone("", sign*(atoi(offsetHours)*3600+atoi(offsetMinutes)*60))
	} else if utcMarker != "" {
		loc = time.UTC
	}
	nanoseconds := atoi((fraction + "000000000")[:9])
	at := time.Date(atoi(year), time.Month(atoi(month)), atoi(day), hour, minute, second, nanoseconds, time.UTC)
	// time.Date turns an invalid date such as 31 November into 1 December, so check that the date is unchanged.
	return InZone(at, loc), at.Day() == atoi(day) && int(at.Month()) == atoi(month)
}

// unixTime infers the unit from the magnitude: 10^11 seconds would be over 3000 years.
func unixTime(s string) (time.Time, bool) {
	f, err := ParseNumber(s)
	if err != nil || f <= 0 || f >= 1e19 {
		return time.Time{}, false
	}
	for f >= 1e11 {
		f /= 1000
	}
	return time.UnixMilli(int64(math.Round(f * 1000))), true
}

// namedMonthTime reads the output of date(1), HTTP dates and the like.
func namedMonthTime(s string, loc *time.Location) (time.Time, bool) {
	if strings.Contains(s, " UTC") || strings.Contains(s, " GMT") {
		s, loc = strings.NewReplacer(" UTC", "", " GMT", "").Replace(s), time.UTC
	}
	s = strings.ReplaceAll(s, ",", "")
	if at, err := time.Parse("Mon Jan 2 15:04:05 2006", s); err == nil {
		return InZone(at, loc), true
	}
	for _, date := range []string{"2 Jan 2006", "2 January 2006", "Jan 2 2006", "January 2 2006", "2-Jan-2006", "Mon 2 Jan 2006"} {
		for _, clock := range []string{" 15:04:05", " 15:04", " 3:04:05 PM", " 3:04 PM", " 15:04:05 -0700", ""} {
			if at, err := time.Parse(date+clock, s); err == nil && strings.HasSuffix(clock, "-0700") {
				return at, true
			} else if err == nil {
				return InZone(at, loc), true
			}
		}
	}
	return time.Time{}, false
}
