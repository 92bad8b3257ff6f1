package units

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// TimeForms describes the formats that ParseTime accepts, for error messages.
const TimeForms = "a time such as 2026-01-31T12:00:00Z, 2026-01-31, yesterday or 1769860800 (Unix), or how long ago, such as 2h"

// ParseTime parses a point in time as users type it: a date with an optional time of day and zone; "now"; "today" or
// "yesterday" with an optional time of day; a Unix time; or a duration, meaning that long ago. A time without a zone is
// in the zone of now.
//
// The meaning of a bare number depends on its digits: up to 7 are seconds ago, 8 are a date, 14 are a date and time,
// and 10, 13, 16 and 19 are a Unix time in seconds, milliseconds, microseconds and nanoseconds. Other lengths are
// rejected, because a guess could be off by years.
func ParseTime(s string, now time.Time) (time.Time, error) {
	unknown := fmt.Errorf("%q is not %s", s, TimeForms)
	if whole, _, _ := strings.Cut(s, "."); whole != "" && strings.Trim(s, "0123456789.") == "" && len(whole) != len("20060102") {
		return parseNumber(s, whole, now, unknown)
	}
	if d, err := ParseDuration(s); err == nil && strings.ContainsAny(s[len(s)-1:], "smhd") {
		return now.Add(-d), nil
	}
	if t, ok := parseDate(s, now); ok {
		return t, nil
	}
	return time.Time{}, unknown
}

// ParseDueTime is ParseTime for times that are usually in the future. It also accepts "tomorrow", but rejects a duration,
// because "that long ago" would be the opposite of what the user means.
func ParseDueTime(s string, now time.Time) (time.Time, error) {
	whole, _, _ := strings.Cut(s, ".")
	isLongNumber := len(whole) >= len("20060102") && strings.Trim(s, "0123456789.") == ""
	if _, err := ParseDuration(s); err == nil && !isLongNumber {
		return time.Time{}, fmt.Errorf("%q %w", s, ErrDuration)
	}
	text := s
	if rest, ok := strings.CutPrefix(strings.Replace(s, "Tomorrow", "tomorrow", 1), "tomorrow"); ok {
		text = now.AddDate(0, 0, 1).Format(time.DateOnly) + rest
	}
	t, err := ParseTime(text, now)
	if err != nil {
		return t, fmt.Errorf("%q is not a time such as 2026-01-31T12:00:00Z, 'tomorrow 09:00' or 1769860800 (Unix)", s)
	}
	return t, nil
}

// ErrDuration is the error of ParseDueTime for a duration.
var ErrDuration = errors.New("is a duration, not a time")

// parseNumber parses a bare number. whole is the part of s before the decimal point.
func parseNumber(s, whole string, now time.Time, unknown error) (time.Time, error) {
	if len(whole) < len("20060102") {
		d, err := ParseDuration(s)
		if err != nil {
			return time.Time{}, unknown
		}
		return now.Add(-d), nil
	}
	n, err := strconv.ParseInt(whole, 10, 64)
	if err != nil || whole[0] == '0' {
		return time.Time{}, unknown
	}
	switch len(whole) {
	case 10:
		fraction, err := strconv.ParseFloat("0"+s[len(whole):], 64)
		if err != nil {
			return time.Time{}, unknown
		}
		return time.Unix(n, int64(fraction*1e9)).In(now.Location()), nil
	case 13:
		return time.UnixMilli(n).In(now.Location()), nil
	case 14:
		t, err := time.ParseInLocation("20060102150405", s, now.Location())
		if err != nil {
			return time.Time{}, unknown
		}
		return t, nil
	case 16:
		return time.UnixMicro(n).In(now.Location()), nil
	case 19:
		return time.Unix(0, n).In(now.Location()), nil
	}
	return time.Time{}, unknown
}

// dateParts captures a date, a time of day, the hours and minutes of a zone offset, and a name for UTC.
var dateParts = regexp.MustCompile(`^([0-9/-]+)(?:[T ]([0-9:.]+) ?(?:([+-]\d\d)(?::?(\d\d))?|(Z|UTC|GMT))?)?$`)

// parseDate parses a date or a word such as "today", followed by an optional time of day and zone.
func parseDate(s string, now time.Time) (time.Time, bool) {
	const day = "2006-01-02"
	if s == "now" {
		return now, true
	}
	for word, date := range map[string]time.Time{"today": now, "yesterday": now.AddDate(0, 0, -1)} {
		if rest, ok := strings.CutPrefix(s, word); ok {
			s = date.Format(day) + rest
		}
	}
	parts := dateParts.FindStringSubmatch(s)
	if parts == nil {
		return time.Time{}, false
	}
	// Normalize to a T before the time of day and a four-digit zone offset.
	date, clock, zone := parts[1], parts[2], parts[3]
	if zone != "" {
		zone += cmp.Or(parts[4], "00")
	} else if parts[5] != "" {
		zone = "+0000"
	}
	for _, dates := range []string{day, "20060102", "2006/01/02"} {
		for _, clocks := range []string{"", "15:04", "15:04:05", "150405"} {
			layout, text := dates+"T"+clocks, date+"T"+clock
			if zone != "" {
				layout, text = layout+"-0700", text+zone
			}
			if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
				return t, true
			}
		}
	}
	return time.Time{}, false
}
