package outbox

import (
	"maps"
	"strconv"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// headersWithID returns the headers of a row's message. The ID is left out if the headers are full, so that the row is not
// rejected for it. A renumbered row has a negative ID, which the application has never seen.
func headersWithID(row *outboxdb.Row) map[string]string {
	if row.ID < 0 {
		return row.Headers
	}
	headers := make(map[string]string, len(row.Headers)+1)
	maps.Copy(headers, row.Headers)
	headers[queue.HeaderOutboxID] = strconv.FormatInt(row.ID, 10)
	if queue.ValidateHeaders("headers", headers) != nil {
		return row.Headers
	}
	return headers
}
