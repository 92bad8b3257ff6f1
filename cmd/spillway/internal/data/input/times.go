package input

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// timeOf parses RFC 3339, the variants that data tools write, or a Unix time. A time without a zone is interpreted in
// zone. A date that starts with the day or month is rejected, because their order is ambiguous.
func timeOf(c cell, zone *time.Location) (at time.Time, zoned bool, err error) {
	text, ok := strings.TrimSpace(c.Text), false
	if at, err = time.Parse(time.RFC3339Nano, text); err == nil {
		zoned, ok = true, true
	} else if at, ok = unixTime(text); ok {
		zoned = true
	} else {
		at, zoned, ok = calendarTime(text, zone)
	}
	switch {
	case !ok:
		return at, false, fmt.Errorf("%.64q is not a time such as 2026-01-31T12:00:00.123Z or 2026-01-31 12:00:00", c.Text)
	case at.UnixMilli() <= 0 || at.UTC().Year() > 9999:
		return at, false, fmt.Errorf("%q is not within the years 1970 to 9999", c.Text)
	}
	return at, zoned, nil
}

// unixTime infers the unit from the number of digits, which is unambiguous for the years 2001 to 2286.
func unixTime(text string) (_ time.Time, ok bool) {
	whole, fraction, _ := strings.Cut(text, ".")
	if n := len(whole); n != 10 && n != 13 && n != 16 && n != 19 || strings.Trim(whole+fraction, "0123456789") != "" {
		return time.Time{}, false
	}
	millis, _ := strconv.ParseInt((whole + fraction + "000")[:13], 10, 64) // cannot fail: only digits
	return time.UnixMilli(millis), true
}

func calendarTime(text string, zone *time.Location) (_ time.Time, zoned, ok bool) {
	text = strings.Replace(strings.ToUpper(text), "UTC", "Z", 1)
	date, clock, _ := strings.Cut(strings.Replace(text, "T", " ", 1), " ")
	text = strings.ReplaceAll(date, "/", "-") + " " + strings.ReplaceAll(clock, " ", "")
	for _, clockLayout := range []string{"15:04:05", "15:04", ""} { // a fraction may always follow the seconds
		for _, zoneLayout := range []string{"", "Z07:00", "Z0700", "Z07"} {
			if at, err := time.ParseInLocation("2006-1-2 "+clockLayout+zoneLayout, text, zone); err == nil {
				return at, zoneLayout != "", true
			}
		}
	}
	return time.Time{}, false, false
}

// Both duration patterns capture days, hours, minutes and seconds.
var (
	// isoDuration is ISO 8601 without years and months, as Polars, pandas and internal/lib/parquet write it.
	isoDuration = regexp.MustCompile(`^P(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d+)?)S)?)?$`)
	// clockDuration matches "1 day 02:03:04.5" or part of it, as written by pandas, DuckDB and spreadsheets, and by
	// Spark inside an INTERVAL literal.
	clockDuration = regexp.MustCompile(`^(?:INTERVAL ')?(?:(\d+)(?: days?,? ?| ))?(?:(\d+):(\d\d):(\d\d(?:\.\d+)?))?(?:' (?:DAY|HOUR) TO SECOND)?$`)
)

// durationInto returns a function that parses a number of seconds, or a duration with units, into out.
func durationInto(out **time.Duration, minimum, maximum time.Duration) func(cell) error {
	return func(c cell) error {
		if c.Kind == parquet.TimeOfDay {
			return errors.New("a time of day is not a duration: use an interval, or a number of seconds")
		}
		seconds, ok := secondsOf(strings.TrimSpace(c.Text))
		switch {
		case !ok && c.Kind == parquet.Duration:
			return fmt.Errorf("%s is negative or has months, whose length varies: use days or seconds", c.Text)
		case !ok:
			return fmt.Errorf("%.64q is not a number of seconds such as 1.5, or a duration such as 5m", c.Text)
		case seconds < minimum.Seconds() || seconds > maximum.Seconds():
			return fmt.Errorf("must be %s to %s seconds", queue.Plain(minimum.Seconds()), queue.Plain(maximum.Seconds()))
		}
		*out = new(time.Duration(seconds * float64(time.Second)).Round(time.Millisecond))
		return nil
	}
}

func secondsOf(text string) (_ float64, ok bool) {
	if seconds, err := strconv.ParseFloat(strings.TrimSuffix(text, "s"), 64); err == nil {
		return seconds, !math.IsNaN(seconds)
	}
	if days, err := strconv.ParseUint(strings.TrimSuffix(text, "d"), 10, 32); err == nil {
		return float64(days) * 24 * 60 * 60, true
	}
	if d, err := time.ParseDuration(text); err == nil {
		return d.Seconds(), true
	}
	parts := isoDuration.FindStringSubmatch(text)
	if parts == nil {
		parts = clockDuration.FindStringSubmatch(text)
	}
	if parts == nil {
		return 0, false
	}
	total := 0.0
	for i, unit := range []float64{24 * 60 * 60, 60 * 60, 60, 1} {
		if n, err := strconv.ParseFloat(parts[i+1], 64); err == nil {
			total, ok = total+n*unit, true
		}
	}
	return total, ok
}
