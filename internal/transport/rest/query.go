package rest

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/transport/strictjson"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// query holds the query parameters of a request. Each is known to the route and occurs once.
type query struct{ values url.Values }

func parseQuery(raw string, known []string) (query, error) {
	if raw == "" {
		return query{}, nil
	}
	values, err := url.ParseQuery(raw)
	if err != nil {
		return query{}, queue.Invalid("query", nil, "cannot be read")
	}
	for name, all := range values {
		switch {
		case !slices.Contains(known, name):
			return query{}, &queue.Error{
				Kind: queue.KindInvalid, Field: shownName(name), Message: fmt.Sprintf("unknown query parameter %.128q", name),
			}
		case len(all) > 1:
			return query{}, queue.Invalid(name, nil, "is given more than once")
		case !utf8.ValidString(all[0]):
			return query{}, queue.Invalid(name, nil, "is not valid UTF-8")
		}
	}
	return query{values}, nil
}

// shownName returns the field to report for an unknown parameter: its name, unless that is long or not UTF-8.
func shownName(name string) string {
	const limit = 128
	if len(name) > limit || !utf8.ValidString(name) {
		return "query"
	}
	return name
}

func (q query) text(name string) string { return q.values.Get(name) }

func (q query) has(name string) bool { return q.values.Has(name) }

// integer parses an integer from lo to hi. It returns def if the parameter is absent.
func (q query) integer(name string, def, lo, hi uint64) (uint64, error) {
	if !q.has(name) {
		return def, nil
	}
	return parseInteger(name, q.text(name), lo, hi)
}

// parseInteger parses an integer from lo to hi in a parameter or a header.
func parseInteger(name, text string, lo, hi uint64) (uint64, error) {
	digits, ok := strictjson.IntegerDigits(text)
	n, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || n < lo || n > hi || !ok || !json.Valid([]byte(text)) {
		limit := hi
		if err == nil && n < lo {
			limit = lo
		}
		return 0, queue.Invalid(name, limit, "must be an integer from %d to %d", lo, hi)
	}
	return n, nil
}

// time parses a time. It returns 0 if the parameter is absent.
func (q query) time(name string) (queue.Millis, error) {
	if !q.has(name) {
		return 0, nil
	}
	return wire.ParseTime(name, q.timeText(name))
}

// timeText returns a parameter that holds a time.
func (q query) timeText(name string) string {
	text := q.text(name)
	// The + of a zone that was not escaped as %2B has become a space.
	if i := len(text) - len("+01:00"); i > 0 && text[i] == ' ' {
		text = text[:i] + "+" + text[i+1:]
	}
	return text
}

// limit reads the maximum number of entries.
func (q query) limit() (int, error) {
	n, err := q.integer("limit", queue.DefaultPageSize, 1, queue.MaxPageSize)
	return int(n), err
}

// bodyBytes reads how many bytes to return of each body. It returns nil if the parameter is absent.
func (q query) bodyBytes() (*int, error) {
	if !q.has("body_bytes") {
		return nil, nil
	}
	n, err := q.integer("body_bytes", 0, 0, wire.MaxBodyBytes)
	return new(int(n)), err
}

// budget reads the maximum number of messages that a search examines.
func (q query) budget() (int, error) {
	n, err := q.integer("budget", wire.DefaultSearchBudget, 1, wire.MaxSearchBudget)
	return int(n), err
}

// seconds parses a duration. It returns 0 if the parameter is absent.
func (q query) seconds(name string, hi time.Duration) (time.Duration, error) {
	if !q.has(name) {
		return 0, nil
	}
	text := q.text(name)
	f, err := strconv.ParseFloat(text, 64)
	if err != nil && !math.IsInf(f, 0) || !json.Valid([]byte(text)) {
		// ParseFloat also accepts 0x1p-2, 1_0 and Inf.
		return 0, queue.Invalid(name, hi.Seconds(), "must be a number of seconds")
	}
	return queue.Seconds(name, clamp(f), 0, hi)
}

// clamp makes infinities finite, so that the error names the limit.
func clamp(f float64) float64 { return max(-math.MaxFloat64, min(f, math.MaxFloat64)) }

func (q query) flag(name string) (bool, error) {
	switch q.text(name) {
	case "":
		if !q.has(name) {
			return false, nil
		}
	case "true":
		return true, nil
	case "false":
		return false, nil
	}
	return false, queue.Invalid(name, nil, "must be true or false")
}

// cursorVersion lets later versions change the format.
const cursorVersion = "1"

// cursor decodes the cursor parameter. It returns "" if the parameter is absent or empty, as next_cursor is on the last
// page.
func (q query) cursor() (string, error) { return decodeCursor(q.text("cursor")) }

// decodeCursor is the inverse of encodeCursor.
func decodeCursor(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < 2 || string(b[:1]) != cursorVersion || !utf8.Valid(b) {
		return "", queue.Invalid("cursor", nil, "is not a cursor returned by a list request")
	}
	return string(b[1:]), nil
}

// encodeCursor makes a service's cursor opaque. An empty cursor stays empty.
func encodeCursor(cursor string) string {
	if cursor == "" {
		return ""
	}
	return base64.RawURLEncoding.EncodeToString([]byte(cursorVersion + cursor))
}

// seconds converts an optional number of seconds; nil stays nil.
func seconds(field string, v *float64, lo, hi time.Duration) (*time.Duration, error) {
	if v == nil {
		return nil, nil
	}
	d, err := queue.Seconds(field, *v, lo, hi)
	if err != nil {
		return nil, err
	}
	return &d, nil
}
