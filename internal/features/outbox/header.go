package outbox

import (
	"strconv"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// headersWithID returns the headers of a row's message. The ID is left out if the headers are full, so that the row is not
// rejected for it. A renumbered row has a negative ID, which the application has never seen.
func headersWithID(row *outboxdb.Row) map[string]string {
	if row.ID < 0 {
		return row.Headers
	}
	return produce.WithHeaderIfRoom(row.Headers, queue.HeaderOutboxID, strconv.FormatInt(row.ID, 10))
}
