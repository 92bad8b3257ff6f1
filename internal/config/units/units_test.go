package units_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/config/units"
)

func TestParseDuration(t *testing.T) {
	good := map[string]time.Duration{
		"0": 0, "90": 90 * time.Second, "0.5": 500 * time.Millisecond, "30s": 30 * time.Second,
		"5m": 5 * time.Minute, "1m30s": 90 * time.Second, "7d": 7 * 24 * time.Hour, "250ms": 250 * time.Millisecond,
	}
	for in, want := range good {
		if got, err := units.ParseDuration(in); err != nil || got != want {
			t.Errorf("ParseDuration(%q) = %v, %v, want %v", in, got, err, want)
		}
	}
	for _, in := range []string{"", "d", "x", "-1", "-5s", "NaN", "Inf", "1e300", "99999999999", "5 m", "9999999d"} {
		if got, err := units.ParseDuration(in); err == nil {
			t.Errorf("ParseDuration(%q) = %v, want an error", in, got)
		}
	}
}

func TestParseSize(t *testing.T) {
	good := map[string]int64{
		"0": 0, "4096": 4096, "10MB": 10_000_000, "64KiB": 65536, "64k": 65536, "1.5kb": 1500, "2g": 2 << 30, "512Mi": 512 << 20, "1Gi": 1 << 30, "10 B": 10,
	}
	for in, want := range good {
		if got, err := units.ParseSize(in); err != nil || got != want {
			t.Errorf("ParseSize(%q) = %v, %v, want %v", in, got, err, want)
		}
	}
	for _, in := range []string{"", "MB", "-1", "-1kb", "1PB", "0x10", "NaN", "Inf", "1e30", "9999999999TB", "1_0"} {
		if got, err := units.ParseSize(in); err == nil {
			t.Errorf("ParseSize(%q) = %v, want an error", in, got)
		}
	}
}

func TestSizeFlagReadsItsOwnText(t *testing.T) {
	for _, n := range []int64{1, 1000, 1024, 1 << 20, 3 << 30, 12345} {
		v := units.NewSize(n)
		if got, err := units.ParseSize(v.String()); err != nil || got != n {
			t.Errorf("ParseSize(%q) = %d, %v, want %d", v.String(), got, err, n)
		}
	}
}

func TestFormat(t *testing.T) {
	for _, c := range []struct{ got, want string }{
		{units.FormatBytes(0), "0 B"},
		{units.FormatBytes(999), "999 B"},
		{units.FormatBytes(1234), "1.23 kB"},
		{units.FormatBytes(123_456_789), "123 MB"},
		{units.FormatCount(1234), "1,234"},
		{units.FormatCount(12_345_678), "12.3 M"},
		{units.Group(-1234567), "-1,234,567"},
		{units.Group(12), "12"},
	} {
		if c.got != c.want {
			t.Errorf("got %q, want %q", c.got, c.want)
		}
	}
}

func TestParseTime(t *testing.T) {
	berlin := time.FixedZone("CET", 3600)
	now := time.Date(2026, 12, 22, 7, 30, 0, 0, berlin)
	at := func(s string) time.Time {
		v, err := time.Parse(time.RFC3339Nano, s)
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
	for in, want := range map[string]time.Time{
		"90": now.Add(-90 * time.Second), "0.5": now.Add(-500 * time.Millisecond), "9999999": now.Add(-9999999 * time.Second),
		"2h": now.Add(-2 * time.Hour), "7d": now.AddDate(0, 0, -7), "now": now,
		"1797893686": at("2026-12-21T22:54:46Z"), "1797893686.25": at("2026-12-21T22:54:46.25Z"),
		"1797893686000": at("2026-12-21T22:54:46Z"), "1797893686000000": at("2026-12-21T22:54:46Z"), "1797893686000000001": at("2026-12-21T22:54:46.000000001Z"),
		"today": at("2026-12-22T00:00:00+01:00"), "yesterday": at("2026-12-21T00:00:00+01:00"), "yesterday 14:05": at("2026-12-21T14:05:00+01:00"),
		"2026-12-21": at("2026-12-21T00:00:00+01:00"), "20261221": at("2026-12-21T00:00:00+01:00"), "2026/12/21": at("2026-12-21T00:00:00+01:00"),
		"2026-12-21 12:00": at("2026-12-21T12:00:00+01:00"), "2026-12-21T12:00:01.5": at("2026-12-21T12:00:01.5+01:00"),
		"2026-12-21T12:00:00Z": at("2026-12-21T12:00:00Z"), "2026-12-21T12:00:00-05:30": at("2026-12-21T12:00:00-05:30"),
		"2026-12-21 12:00:00 UTC": at("2026-12-21T12:00:00Z"), "2026-12-21 12:00:00 -0530": at("2026-12-21T12:00:00-05:30"),
		"2026-12-21 12:00:00+02": at("2026-12-21T12:00:00+02:00"), "20261221T120000Z": at("2026-12-21T12:00:00Z"), "20261221120000": at("2026-12-21T12:00:00+01:00"),
	} {
		if got, err := units.ParseTime(in, now); err != nil || !got.Equal(want) {
			t.Errorf("ParseTime(%q) = %v, %v, want %v", in, got, err, want)
		}
	}
	// None of these may be parsed as a duration ago.
	for _, in := range []string{
		"", "soon", "-1h", "-90", "12345678", "123456789", "12345678901", "0797893686", "1e9", "1797893686.x", "1.2.3",
		"2026-13-01", "2026-02-30", "21.12.2026", "12/21/2026", "2026-12-21 12:00 CET", "2026-12-21 25:00", "yesterdays", "yesterday noon", "Inf", "200d000",
	} {
		if got, err := units.ParseTime(in, now); err == nil {
			t.Errorf("ParseTime(%q) = %v, want an error", in, got)
		}
	}
}
