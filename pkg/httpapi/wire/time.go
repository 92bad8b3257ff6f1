package wire

import (
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Time is a point in time, which the API formats as RFC 3339 with milliseconds, in UTC. Fields with the zero Time are
// left out.
type Time queue.Millis

// maxTime is the last millisecond of the year 9999, the latest time that RFC 3339 can represent.
const maxTime = queue.Millis(253402300799999)

// Millis returns t as a queue.Millis.
func (t Time) Millis() queue.Millis { return queue.Millis(t) }

// String formats t in queue.TimeLayout. It returns "" for the zero Time.
func (t Time) String() string { return queue.Millis(t).String() }

// MarshalText implements encoding.TextMarshaler.
func (t Time) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler, see ParseTime.
func (t *Time) UnmarshalText(text []byte) error {
	m, err := ParseTime("time", string(text))
	if err == nil {
		*t = Time(m)
	}
	return err
}

// ParseTime parses an RFC 3339 time with any zone and fraction, and rounds it down to milliseconds. The time must be
// after the Unix epoch and no later than the year 9999. The error is of KindInvalid and names field.
func ParseTime(field, text string) (queue.Millis, error) {
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return 0, queue.Invalid(field, nil, "must be a time in RFC 3339, as in 2026-01-31T12:00:00.000Z")
	}
	m := queue.MillisOf(t)
	if m <= 0 || m > maxTime {
		return 0, queue.Invalid(field, nil, "must be a time between the years 1970 and 9999")
	}
	return m, nil
}

// Seconds converts a duration to the API's number of seconds.
func Seconds(d time.Duration) float64 { return d.Seconds() }

// Of returns a pointer to v, for optional fields.
func Of[T any](v T) *T { return &v }
