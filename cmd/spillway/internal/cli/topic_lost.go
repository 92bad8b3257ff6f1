package cli

import (
	"fmt"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/exit"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
	"github.com/spillway-mq/spillway/pkg/client"
)

// lostRows describe what a raised retention age has not saved yet, and what it cannot save.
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

// lostError is the result of setting a topic's retention age: partial, because the new age cannot save t.Lost.
func lostError(t *client.Topic) error {
	return &exit.PartialError{
		Failed: t.Lost.Messages, Total: t.Lost.Messages + t.Messages.Stored,
		What: "saved, because they had expired by the former retention age; the new age holds for the others",
	}
}
