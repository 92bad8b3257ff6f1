package render

import (
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/config/units"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ShownBody is the number of characters of a body that a table shows.
const ShownBody = 60

// TimeOf converts t to the API's type, so that it prints like the times in responses.
func TimeOf(t time.Time) wire.Time { return wire.Time(queue.MillisOf(t)) }

// IDOf returns the ID of a message, or its delayed ID if it is not visible yet.
func IDOf(m *client.Received) string {
	if m.DelayedID != "" {
		return m.DelayedID
	}
	return m.ID.String()
}

// BodyCell shortens a body to fit a table cell.
func BodyCell(body []byte) string {
	if !utf8.Valid(body) {
		return "(" + units.FormatBytes(float64(len(body))) + ", not text)"
	}
	// Shorten before replacing control characters, because the body may be large.
	return Cell(Shorten(string(body[:min(len(body), 4*ShownBody)]), ShownBody))
}
