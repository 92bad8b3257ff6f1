// Package units parses and formats the durations, sizes and times of the command line: "30s", "5m" or plain seconds;
// "10MB", "64KiB" or plain bytes. Duration and Size implement pflag.Value.
//
// Flags and the keys of the configuration file use the same syntax.
package units

import (
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/lib/siunit"
)

// Duration is a duration flag. Given distinguishes an explicit 0 from an unset flag.
type Duration struct {
	D     time.Duration
	Given bool
	// Retention marks a retention period, which is parsed with amount.Retention.
	Retention bool
}

// NewDuration returns a Duration with the default d.
func NewDuration(d time.Duration) Duration { return Duration{D: d} }

// String formats the value for help texts.
func (d *Duration) String() string {
	if d.D == 0 {
		return ""
	}
	return d.D.String()
}

// Set implements pflag.Value.
func (d *Duration) Set(s string) error {
	read := ParseDuration
	if d.Retention {
		read = amount.Retention
	}
	v, err := read(s)
	if err == nil {
		d.D, d.Given = v, true
	}
	return err
}

// Type implements pflag.Value.
func (d *Duration) Type() string { return "duration" }

// Seconds returns the duration in seconds for the API, or nil if the flag was not set.
func (d *Duration) Seconds() *float64 {
	if !d.Given {
		return nil
	}
	s := d.D.Seconds()
	return &s
}

// ParseDuration parses a duration with amount.Duration.
func ParseDuration(s string) (time.Duration, error) { return amount.Duration(s) }

// Size is a size flag, in bytes.
type Size struct {
	Bytes int64
	Given bool
}

// NewSize returns a Size with the default n.
func NewSize(n int64) Size { return Size{Bytes: n} }

// String formats the value for help texts.
func (v *Size) String() string {
	if v.Bytes == 0 {
		return ""
	}
	return amount.SizeText(v.Bytes)
}

// Set implements pflag.Value.
func (v *Size) Set(s string) error {
	n, err := ParseSize(s)
	if err == nil {
		v.Bytes, v.Given = n, true
	}
	return err
}

// Type implements pflag.Value.
func (v *Size) Type() string { return "size" }

// ParseSize parses a size with amount.Size.
func ParseSize(s string) (int64, error) { return amount.Size(s) }

// FormatBytes formats n with three significant digits, as in "1.23 MB".
func FormatBytes(n float64) string { return siunit.Format(n, "B") }

// FormatCount formats n with thousands separators, or as in "1.23 M" from a million on.
func FormatCount(n float64) string {
	if math.Abs(n) < 1e6 {
		return Group(int64(math.Round(n)))
	}
	return siunit.Format(n, "")
}

// Group formats n with thousands separators, as in "1,234,567".
func Group[N int | int64 | uint64](n N) string {
	digits, negative := strings.CutPrefix(fmt.Sprint(n), "-")
	for at := len(digits) - 3; at > 0; at -= 3 {
		digits = digits[:at] + "," + digits[at:]
	}
	if negative {
		return "-" + digits
	}
	return digits
}

// MaxShownSeconds keeps a time.Duration from overflowing, whatever value the server returns.
const MaxShownSeconds = 1e9

// FormatPeriod formats a retention period that is given in seconds.
func FormatPeriod(s *float64) string {
	if s == nil || *s > MaxShownSeconds {
		return "?"
	}
	return amount.Text(time.Duration(*s * float64(time.Second)))
}
