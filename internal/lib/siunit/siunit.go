// Package siunit formats quantities for people, with three significant digits and a decimal prefix. The server's
// messages and the command line share it, so that both show a size alike.
//
// Pitfall: the results are rounded, so they must not be parsed, or shown as the exact value of a setting.
package siunit

import (
	"math"
	"strconv"
	"strings"
)

// Bytes formats a size, as in "1.23 MB".
func Bytes[N int64 | uint64](n N) string { return Format(float64(n), "B") }

// Format formats n of the given unit, which may be empty.
func Format(n float64, unit string) string {
	for _, step := range []struct {
		prefix string
		factor float64
	}{{"T", 1e12}, {"G", 1e9}, {"M", 1e6}, {"k", 1e3}} {
		if math.Abs(n) >= step.factor {
			return threeDigits(n/step.factor) + " " + step.prefix + unit
		}
	}
	return strings.TrimSpace(strconv.FormatFloat(math.Round(n), 'f', -1, 64) + " " + unit)
}

func threeDigits(n float64) string {
	switch a := math.Abs(n); {
	case a >= 99.95:
		return strconv.FormatFloat(n, 'f', 0, 64)
	case a >= 9.995:
		return strconv.FormatFloat(n, 'f', 1, 64)
	default:
		return strconv.FormatFloat(n, 'f', 2, 64)
	}
}
