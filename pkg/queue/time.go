package queue

import (
	"cmp"
	"math"
	"strconv"
	"time"
)

// Millis is a point in time, in milliseconds since the Unix epoch, UTC; 0 means "none".
type Millis int64

// MillisOf rounds t down to milliseconds. It returns 0 for the zero time.
func MillisOf(t time.Time) Millis {
	if t.IsZero() {
		return 0
	}
	return Millis(t.UnixMilli())
}

// Time returns m as a time in UTC. It returns the zero time for 0.
func (m Millis) Time() time.Time {
	if m == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(m)).UTC()
}

// Add returns m+d, with d truncated to milliseconds.
func (m Millis) Add(d time.Duration) Millis { return m + Millis(d.Milliseconds()) }

// Sub returns the duration m-o.
func (m Millis) Sub(o Millis) time.Duration { return time.Duration(m-o) * time.Millisecond }

// Earlier returns the earlier of two times, where 0 means never.
func Earlier(a, b Millis) Millis { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// TimeLayout is RFC 3339 with milliseconds, the API's form of a time.
const TimeLayout = "2006-01-02T15:04:05.000Z07:00"

// String formats m in TimeLayout. It returns "" for 0.
func (m Millis) String() string {
	if m == 0 {
		return ""
	}
	return m.Time().Format(TimeLayout)
}

// AppendTo appends the result of String to dst.
func (m Millis) AppendTo(dst []byte) []byte {
	if m == 0 {
		return dst
	}
	// Package time has a fast path for time.RFC3339, so format that and insert the milliseconds before its "Z".
	t := m.Time()
	dst, ms := t.AppendFormat(dst, time.RFC3339), t.Nanosecond()/int(time.Millisecond)
	return append(dst[:len(dst)-1], '.', '0'+byte(ms/100), '0'+byte(ms/10%10), '0'+byte(ms%10), 'Z')
}

// Clock returns the current time. Programs use time.Now; tests and the simulator have their own.
type Clock func() time.Time

// Millis returns the current time in milliseconds.
func (c Clock) Millis() Millis { return MillisOf(c()) }

// Seconds converts a number of seconds from the API to a duration, rounded to milliseconds. For NaN, an infinity or a
// value outside lo to hi, the error is of KindInvalid and names field.
func Seconds(field string, s float64, lo, hi time.Duration) (time.Duration, error) {
	switch {
	case math.IsNaN(s) || math.IsInf(s, 0):
		return 0, Invalid(field, nil, "must be a finite number of seconds")
	case s < lo.Seconds():
		return 0, Invalid(field, lo.Seconds(), "must be at least %s seconds, not %s", Plain(lo.Seconds()), Plain(s))
	case s > hi.Seconds():
		return 0, Invalid(field, hi.Seconds(), "must be at most %s seconds, not %s", Plain(hi.Seconds()), Plain(s))
	}
	return time.Duration(math.Round(s*1000)) * time.Millisecond, nil
}

// Plain formats a number without an exponent: 31622400, not 3.16224e+07.
func Plain(f float64) string {
	const maxPlain = 1e15 // above this, an exponent is easier to read
	if math.Abs(f) < maxPlain {
		return strconv.FormatFloat(f, 'f', -1, 64)
	}
	return strconv.FormatFloat(f, 'g', -1, 64)
}
