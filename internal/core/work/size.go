package work

import (
	"math"
	"strconv"
	"strings"
)

// sizeUnits are the units of memory, as in Kubernetes: G and GB are 10^9 bytes, Gi and GiB 2^30.
var sizeUnits = []struct {
	suffix string
	bytes  float64
}{
	{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}, {"TiB", 1 << 40},
	{"KB", 1e3}, {"MB", 1e6}, {"GB", 1e9}, {"TB", 1e12},
	{"Ki", 1 << 10}, {"Mi", 1 << 20}, {"Gi", 1 << 30}, {"Ti", 1 << 40},
	{"K", 1e3}, {"M", 1e6}, {"G", 1e9}, {"T", 1e12}, {"B", 1},
}

// splitSize returns the number of a size and the index of its unit, or -1 if it has no unit.
func splitSize(s string) (number string, unit int) {
	s = strings.TrimSpace(s)
	for i, u := range sizeUnits {
		if n := len(s) - len(u.suffix); n >= 0 && strings.EqualFold(s[n:], u.suffix) {
			return withDecimalPoint(strings.TrimSpace(s[:n])), i
		}
	}
	return s, -1
}

// ParseMiB reads a size with a unit in any letter case ("20GiB", "10gb", "512Mi") and returns
// MiB, rounded up. "0" needs no unit.
func ParseMiB(s string) (int64, error) {
	number, unit := splitSize(s)
	if unit < 0 && number == "0" {
		return 0, nil
	}
	if f, err := strconv.ParseFloat(number, 64); err == nil && unit >= 0 && f >= 0 {
		if mib := math.Ceil(f * sizeUnits[unit].bytes / (1 << 20)); mib <= maxAmount {
			return int64(mib), nil
		}
	}
	return 0, Invalidf("size %q is not understood: expected a number and a unit, such as 512MiB, 20GiB or 80GB", s)
}

// NormalizeSize returns a size in the spelling that the API takes: "20gb" becomes "20GB".
// Anything that is not a size is returned unchanged.
func NormalizeSize(s string) string {
	number, unit := splitSize(s)
	if _, err := ParseMiB(s); err != nil || unit < 0 {
		return s
	}
	if strings.HasPrefix(number, ".") {
		number = "0" + number
	}
	return number + sizeUnits[unit].suffix
}
