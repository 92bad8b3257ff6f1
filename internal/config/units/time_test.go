package units_test

import (
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/config/units"
)

func TestParseDueTime(t *testing.T) {
	now := time.Date(2026, 1, 31, 12, 0, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"tomorrow 09:00": "2026-02-01T08:00:00Z", "now": "2026-01-31T11:00:00Z", "20260301": "2026-02-28T23:00:00Z", "1769860800": "2026-01-31T12:00:00Z",
	} {
		if got, err := units.ParseDueTime(text, now); err != nil || got.UTC().Format(time.RFC3339) != want {
			t.Errorf("%q: got %v, %v; want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"2h", "90", "0.5", "7d"} {
		if got, err := units.ParseDueTime(text, now); !errors.Is(err, units.ErrDuration) {
			t.Errorf("%q: got %v, %v; want ErrDuration", text, got, err)
		}
	}
}
