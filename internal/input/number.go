package input

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"golang.org/x/text/width"

	"github.com/gpupool/gpupool/internal/lazyregexp"
)

// Patterns of an unsigned number with a decimal point (1,234.5) and with a decimal comma (1.234,5). Thousands may also
// be separated by a space or an apostrophe.
var (
	pointNumber = lazyregexp.New(`^(\d*|[1-9]\d{0,2}([, '’\x{a0}\x{202f}\x{2009}]\d{3})+)(\.\d*)?([eE][+-]?\d+)?$`)
	commaNumber = lazyregexp.New(`^(\d*|[1-9]\d{0,2}([. '’\x{a0}\x{202f}\x{2009}]\d{3})+)(,\d+)?([eE][+-]?\d+)?$`)
)

// decimalMarks is the set of decimal marks that a file is known to use.
type decimalMarks struct{ point, comma bool }

// possibleDecimalMarks returns the decimal marks that s can be read with.
func possibleDecimalMarks(s string) decimalMarks {
	s = strings.TrimLeft(s, "+-")
	return decimalMarks{point: pointNumber().MatchString(s), comma: commaNumber().MatchString(s)}
}

// ParseNumber reads a finite number with a decimal point or comma, and thousands separators. It
// reads 1.234 with a decimal point and refuses 1,234, which is ambiguous.
func ParseNumber(s string) (float64, error) { return parseNumber(s, decimalMarks{}, true) }

// parseNumber parses a number in a file that uses the given marks. If they leave 1.234 ambiguous, assumePoint
// reads it as a decimal.
//
// For example, "1.234,5" and "0,5" can only have a decimal comma, whatever the file uses. "1,234" fits both
// conventions: it is 1234 in a file with decimal points, 1.234 in one with decimal commas, and otherwise an error.
func parseNumber(text string, fileMarks decimalMarks, assumePoint bool) (float64, error) {
	s := strings.TrimSpace(text)
	pointIsDecimal := fileMarks.point || assumePoint && !fileMarks.comma
	// Most numbers are in Go's own syntax. Accept those, unless their point could be a thousands separator.
	if f, err := strconv.ParseFloat(s, 64); err == nil && !math.IsNaN(f) && !math.IsInf(f, 0) &&
		(pointIsDecimal || !strings.Contains(s, ".")) {
		return f, nil
	}

	s = width.Fold.String(s) // Full-width digits and punctuation become ASCII.
	possible := possibleDecimalMarks(s)
	if possible.point && possible.comma && strings.ContainsAny(s, ".,") {
		switch {
		case strings.Contains(s, ".") && pointIsDecimal:
			possible.comma = false
		case fileMarks.point == fileMarks.comma: // The file uses both marks, or neither.
			return 0, &ambiguousError{fmt.Sprintf("%s is ambiguous: its mark may separate decimals or thousands; "+
				"write it without thousands separators, or with more or fewer than three decimals", quote(text))}
		default:
			possible = fileMarks
		}
	}

	mark := ','
	if possible.point {
		mark = '.'
	}
	normalized := strings.Map(func(c rune) rune {
		switch {
		case c == mark:
			return '.'
		case strings.ContainsRune("0123456789eE+-", c):
			return c
		}
		return -1 // Drop thousands separators.
	}, s)
	f, err := strconv.ParseFloat(normalized, 64)
	if err != nil || !possible.point && !possible.comma {
		return 0, fmt.Errorf("expected a number, got %s", quote(text))
	}
	return f, nil
}

// ambiguousError is a value that has two readings.
type ambiguousError struct{ msg string }

func (e *ambiguousError) Error() string { return e.msg }

// splitUnit splits "92 %" into its number and its unit in lower case. The unit may be empty.
func splitUnit(s string) (number, unit string) {
	end := len(s)
	// The unit is the trailing run of ASCII letters and percent signs. Setting bit 0x20 makes a letter lower case.
	for end > 0 && (s[end-1] == '%' || 'a' <= s[end-1]|0x20 && s[end-1]|0x20 <= 'z') {
		end--
	}
	return strings.TrimSpace(s[:end]), strings.ToLower(s[end:])
}

// Units returns the factor that converts a lower-case unit to a column's base unit, and whether the unit is known.
type Units func(unit string) (size float64, known bool)

// Percent is the Units of a column in per cent.
func Percent(unit string) (float64, bool) { return 1, unit == "%" || unit == "percent" }

// Fraction is the Units of a column from 0 to 1.
func Fraction(unit string) (float64, bool) { return 0.01, unit == "%" || unit == "percent" }

// MiB is the Units of a column of GPU memory. It treats MB as MiB, as NVIDIA's tools do.
func MiB(unit string) (float64, bool) {
	switch unit {
	case "b", "bytes":
		return 1.0 / (1 << 20), true
	case "kib", "kb":
		return 1.0 / (1 << 10), true
	case "mib", "mb":
		return 1, true
	case "gib", "gb":
		return 1 << 10, true
	}
	return 0, false
}

// Seconds is the Units of a column of seconds.
func Seconds(unit string) (float64, bool) {
	switch unit {
	case "ms":
		return 0.001, true
	case "s", "sec", "seconds":
		return 1, true
	case "m", "min", "minutes":
		return 60, true
	case "h", "hours":
		return 3600, true
	case "d", "days":
		return 86400, true
	}
	return 0, false
}

// isUnit reports whether unit is a known unit of percentage, memory or time.
func isUnit(unit string) bool {
	for _, units := range []Units{Percent, MiB, Seconds} {
		if _, known := units(unit); known {
			return true
		}
	}
	return false
}
