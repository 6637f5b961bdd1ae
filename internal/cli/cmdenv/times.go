package cmdenv

import (
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/input"
)

// ParseFutureTime parses a future time in the local zone: 9:00, "Thu 9:00", "tomorrow 14:30", a date with a time,
// a duration from now, or RFC 3339.
func ParseFutureTime(text string, now time.Time) (time.Time, error) {
	if t, ok := nextClockTime(text, now); ok {
		return t, nil
	}
	if d, err := work.ParseDuration(strings.TrimSuffix(text, " from now")); err == nil {
		return now.Add(d), nil
	}
	if strings.Contains(text, ":") { // Require a time of day, because a date alone may mean the start or the end of its day
		if t, err := input.ParseTime(text, now.Location()); err == nil {
			return t, nil
		}
	}
	return time.Time{}, fmt.Errorf(`%q is not a valid time: expected a future time such as 9:00, "Thu 9:00", "tomorrow 9:00", "2026-12-03 08:00", 8h from now, or RFC 3339`, text)
}

// ParsePastTime parses a past time: a duration ago, the most recent 9:00, today, yesterday, a date with or without
// a time, or RFC 3339.
func ParsePastTime(text string, now time.Time) (time.Time, error) {
	switch strings.ToLower(text) {
	case "today":
		return input.OnDay(now, 0, time.Time{}), nil
	case "yesterday":
		return input.OnDay(now, -1, time.Time{}), nil
	}
	// The most recent 9:00 is the first one after this time yesterday. The test for a digit rules out "Thu 9:00".
	if t, ok := nextClockTime(text, now.AddDate(0, 0, -1)); ok && !t.After(now) && unicode.IsDigit(rune(text[0])) {
		return t, nil
	}
	if d, err := work.ParseDuration(strings.TrimSuffix(text, " ago")); err == nil && d >= 0 {
		return now.Add(-d), nil
	}
	if t, err := input.ParseTime(text, now.Location()); err == nil {
		return t, nil
	}
	return time.Time{}, fmt.Errorf(`%q is not a valid time: expected a past time such as 2h (ago), 9:00, yesterday, 2026-12-03, "2026-12-03 08:00" or RFC 3339`, text)
}

// nextClockTime parses a time of day with an optional day, such as "9:00" or "Thu 9:00", and returns its next
// occurrence after now.
func nextClockTime(text string, now time.Time) (time.Time, bool) {
	words := strings.Fields(strings.ToLower(text))
	day := ""
	if len(words) > 1 && unicode.IsLetter(rune(words[0][0])) {
		day, words = words[0], words[1:]
	}
	for _, layout := range []string{"15:04", "15:04:05", "3:04pm", "3pm"} {
		at, err := time.Parse(layout, strings.Join(words, ""))
		if err != nil {
			continue
		}
		for ahead := range 8 { // today, and up to the same weekday of next week
			t := input.OnDay(now, ahead, at)
			if isDay(day, t, ahead) && t.After(now) {
				return t, true
			}
		}
	}
	return time.Time{}, false
}

// isDay reports whether word names the day of t, which is ahead days from today.
func isDay(word string, t time.Time, ahead int) bool {
	switch word {
	case "":
		return true
	case "today":
		return ahead == 0
	case "tomorrow":
		return ahead == 1
	}
	return len(word) > 1 && strings.HasPrefix(strings.ToLower(t.Weekday().String()), word)
}
