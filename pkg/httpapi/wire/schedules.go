package wire

import (
	"encoding/base64"
	"unicode/utf8"
)

// ScheduleConfig is the body of PUT schedule. It has either Cron or Interval.
type ScheduleConfig struct {
	// Cron has the fields minute, hour, day of month, month and day of week. It is evaluated in Zone, an IANA time zone
	// that defaults to UTC.
	Cron string `json:"cron,omitempty"`
	Zone string `json:"zone,omitempty"`
	// Interval is the time between occurrences in seconds, counted from the request.
	Interval *float64         `json:"interval,omitempty"`
	Message  ScheduledMessage `json:"message"`
}

// ScheduledMessage is the message that a schedule appends. Its fields are as in MessageIn.
type ScheduledMessage struct {
	Key        string            `json:"key,omitempty"`
	KeyBase64  string            `json:"key_base64,omitempty"`
	Body       Text              `json:"body,omitzero"`
	BodyBase64 Text              `json:"body_base64,omitzero"`
	Headers    map[string]string `json:"headers,omitempty"`
	TTL        *float64          `json:"ttl,omitempty"`
}

// Schedule is the status of a schedule.
type Schedule struct {
	Name  string `json:"name"`
	Topic string `json:"topic"`
	ScheduleConfig
	CreatedAt Time `json:"created_at"`
	// NextAt is the next occurrence, if there is one; LastAt the latest that was appended.
	NextAt Time `json:"next_at,omitzero"`
	LastAt Time `json:"last_at,omitzero"`
	// LastError is why the topic rejected the latest occurrence.
	LastError string `json:"last_error,omitempty"`
	// Suspended is set if the topic was renamed to a name outside the prefixes of the token that set the schedule.
	// Occurrences are then skipped.
	Suspended bool `json:"suspended,omitempty"`
}

// ScheduleList is a page of schedules.
type ScheduleList struct {
	Schedules  []Schedule `json:"schedules"`
	NextCursor string     `json:"next_cursor,omitempty"`
}

// Set sets the key and the body, each as text if it is valid UTF-8 and otherwise in base64.
func (m *ScheduledMessage) Set(key, body []byte) {
	m.Key, m.KeyBase64, m.Body, m.BodyBase64 = string(key), "", body, nil
	if !utf8.Valid(key) {
		m.Key, m.KeyBase64 = "", base64.StdEncoding.EncodeToString(key)
	}
	if !utf8.Valid(body) {
		m.Body, m.BodyBase64 = nil, base64.StdEncoding.AppendEncode(nil, body)
	}
}
