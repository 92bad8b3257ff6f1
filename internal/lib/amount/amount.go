// Package amount parses human-readable durations ("30s", "7d" or plain seconds) and sizes ("10MB", "64KiB" or plain
// bytes).
//
// Parsed values are never negative and never overflow, and the sum of two parsed durations does not overflow either.
// Flag handling and output belong to the command-line packages.
package amount

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"
)

// maxDuration is 100 years. It exceeds every API limit, and the sum of two such durations does not overflow.
const maxDuration = 100 * 366 * 24 * time.Hour

// Duration parses a duration of up to 100 years, in Go syntax ("1m30s"), in days ("7d"), or in seconds without a unit
// ("90", "0.5").
func Duration(s string) (time.Duration, error) {
	errSyntax := fmt.Errorf("%q is not a duration: use seconds or a unit, as in 90, 30s, 5m, 2h or 7d", s)
	var d time.Duration
	if n, err := strconv.ParseFloat(strings.TrimSuffix(s, "d"), 64); err == nil {
		unit := time.Second
		if strings.HasSuffix(s, "d") {
			unit = 24 * time.Hour
		}
		if math.IsNaN(n) || math.Abs(n) > maxDuration.Seconds() {
			return 0, errSyntax
		}
		ns := n * float64(unit)
		if math.Abs(ns) > float64(maxDuration) {
			return 0, fmt.Errorf("%q is longer than 100 years", s)
		}
		d = time.Duration(math.Round(ns))
	} else if d, err = time.ParseDuration(s); err != nil {
		return 0, errSyntax
	}
	switch {
	case d < 0:
		return 0, fmt.Errorf("%q is negative", s)
	case d > maxDuration:
		return 0, fmt.Errorf("%q is longer than 100 years", s)
	}
	return d, nil
}

// FromSeconds converts seconds, the API's unit of time, to a duration rounded to milliseconds. Values beyond the range
// of a duration saturate. Negative values stay negative, so that the caller's validation can reject them.
func FromSeconds(seconds float64) time.Duration {
	const limit = float64(math.MaxInt64 / time.Millisecond)
	return time.Duration(max(-limit, min(math.Round(seconds*1000), limit))) * time.Millisecond
}

// Forever is the keyword for unlimited retention.
const Forever = "forever"

// Retention parses a retention period and returns 0 for Forever. A nonzero number requires a unit, because a user who meant
// days would lose data if the number were read as seconds.
func Retention(s string) (time.Duration, error) {
	if s == Forever {
		return 0, nil
	}
	if n, err := strconv.ParseFloat(s, 64); err == nil && n != 0 {
		return 0, fmt.Errorf("%q is a number without a unit: add one, as in 7d or 12h, or %s", s, Forever)
	}
	return Duration(s)
}

// Text formats d in a form that Duration can parse: "7d", "36h", "1h30m".
func Text(d time.Duration) string {
	const day = 24 * time.Hour
	if d >= day && d%day == 0 {
		return strconv.FormatInt(int64(d/day), 10) + "d"
	}
	text := d.String()
	for _, zero := range []string{"m0s", "h0m"} {
		if strings.HasSuffix(text, zero) {
			text = text[:len(text)-len(zero)+1]
		}
	}
	return text
}

type unit struct {
	name  string
	bytes int64
}

// sizeUnits returns the suffixes in matching order. "b" comes last so that it does not match "KiB".
func sizeUnits() []unit {
	return []unit{
		{"kib", 1 << 10},
		{"mib", 1 << 20},
		{"gib", 1 << 30},
		{"tib", 1 << 40},
		{"kb", 1e3},
		{"mb", 1e6},
		{"gb", 1e9},
		{"tb", 1e12},
		{"ki", 1 << 10}, // as Kubernetes writes them
		{"mi", 1 << 20},
		{"gi", 1 << 30},
		{"ti", 1 << 40},
		{"k", 1 << 10},
		{"m", 1 << 20},
		{"g", 1 << 30},
		{"t", 1 << 40},
		{"b", 1},
	}
}

// Size parses a byte count with an optional, case-insensitive unit. kB, MB, GB and TB are powers of 1000; KiB, MiB,
// GiB, TiB and their short forms, such as Mi and M, are powers of 1024.
func Size(s string) (int64, error) {
	number, factor := strings.ToLower(strings.TrimSpace(s)), int64(1)
	for _, u := range sizeUnits() {
		if rest, ok := strings.CutSuffix(number, u.name); ok {
			number, factor = strings.TrimSpace(rest), u.bytes
			break
		}
	}
	n, err := strconv.ParseFloat(number, 64)
	switch {
	case err != nil || math.IsNaN(n) || number == "" || strings.ContainsAny(number, "xpn_"):
		return 0, fmt.Errorf("%q is not a size: use bytes or a unit, as in 4096, 64KiB or 10MB", s)
	case n < 0:
		return 0, fmt.Errorf("%q is negative", s)
	case n*float64(factor) > 1<<60:
		return 0, fmt.Errorf("%q is too large", s)
	}
	return int64(math.Round(n * float64(factor))), nil
}

// SizeText formats n without rounding, so that Size returns n again: "10GB", "64KiB", "1500".
func SizeText(n int64) string {
	for _, u := range []unit{{"TiB", 1 << 40}, {"TB", 1e12}, {"GiB", 1 << 30}, {"GB", 1e9}, {"MiB", 1 << 20}, {"MB", 1e6}, {"KiB", 1 << 10}} {
		if n != 0 && n%u.bytes == 0 {
			return strconv.FormatInt(n/u.bytes, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10)
}
