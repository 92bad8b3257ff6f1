package resourceflag

import (
	"strings"
	"testing"
)

func TestParseRate(t *testing.T) {
	for want, texts := range map[string][]string{
		"off":         {"off", "OFF", "0"},
		"100/s":       {"100/s", "100/sec", "100/second", "100/1s", "100 / S"},
		"100/min":     {"100/m", "100/min", "100/minute", "100/60s", "100/60"},
		"5/10s":       {"5/10s", "5/10 seconds"},
		"5/10ms":      {"5/10ms", "5/0.01s"},
		"1000/hour":   {"1000/h", "1000/hr", "1000/hour", "1000/59m60s"},
		"1/day":       {"1/d", "1/day", "1/24hours"},
		"1000000/31d": {"1000000/31days"},
	} {
		for _, text := range texts {
			limit, err := parseRate(text)
			if got, _, _ := strings.Cut(FormatRateLimit(limit), " "); err != nil || got != want {
				t.Errorf("%q: got %s and error %v, want %s", text, got, err, want)
			}
		}
	}
	for want, texts := range map[string][]string{
		"is not a rate":       {"", "100", "100/", "/s", "0.5/s", "-1/s", "1/-1s", "1/month", "1/s/s"},
		"spillway pause":      {"0/s"},
		"at most 1,000,000":   {"1000001/day"},
		"must be 10ms to 31d": {"1/0s", "1/ms", "1/32d"},
	} {
		for _, text := range texts {
			if _, err := parseRate(text); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: got error %v, want one with %q", text, err, want)
			}
		}
	}
}
