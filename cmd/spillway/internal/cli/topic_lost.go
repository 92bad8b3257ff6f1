package cli

import (
	"fmt"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// lostRows returns the status rows for messages that a raised retention age has not saved yet, or cannot save.
func lostRows(t *client.Topic) (rows [][2]any) {
	if t.MovingPayloads {
		rows = append(rows, [2]any{"moving", "the compactor is moving small messages that would expire by the former retention age"})
	}
	if t.Lost == nil {
		return rows
	}
	count := units.Group(t.Lost.Messages)
	if t.Lost.More {
		count = "at least " + count
	}
	rows = append(rows, [2]any{"lost", fmt.Sprintf("%s messages, %s, expired by a former retention age", count, units.FormatBytes(float64(t.Lost.Bytes)))})
	for _, r := range t.Lost.Ranges {
		rows = append(rows, [2]any{"lost range", fmt.Sprintf("%s messages from %s to %s", units.Group(r.Messages), r.First, r.Last)})
	}
	return rows
}

// lostError returns the partial failure of setting a retention age that cannot save the messages in t.Lost.
func lostError(t *client.Topic) error {
	return &exit.PartialError{
		Failed: t.Lost.Messages, Total: t.Lost.Messages + t.Messages.Stored,
		What: "saved, because they had expired by the former retention age; the new age applies to the others",
	}
}
