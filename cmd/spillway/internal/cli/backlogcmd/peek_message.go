package backlogcmd

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/app"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// peekMessage prints one message with its headers.
func peekMessage(ctx context.Context, s *app.Connection, topic, idText string) error {
	if !app.IsJobID(idText) {
		return exit.Usagef("--id: %q is not a message ID, as printed by spillway peek, or the ID of a job", idText)
	}
	m, err := s.Client.GetJobMessage(ctx, topic, idText)
	if err != nil {
		return err
	}
	if s.JSON {
		return printMessage(ctx, s, m)
	}
	return s.PrintResult(s.Out, nil, func() string { return messageDetail(m) })
}

// messageDetail formats a message as a table. A stack trace follows the table, where it can keep its lines.
func messageDetail(m *client.Received) string {
	rows := [][2]any{
		{"id", render.IDOf(m)},
		{"key", string(m.Key)},
		{"created", render.TimeOf(m.Created)},
		{"visible", render.TimeOf(m.Visible)},
		{"size", m.Size},
		{"body", listedBody(m)},
	}
	headers := m.Headers()
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		if name != queue.HeaderDeadStackTrace {
			rows = append(rows, [2]any{"header", name + "=" + headers[name]})
		}
	}
	var out strings.Builder
	out.WriteString(render.RowsText(rows))
	if trace := headers[queue.HeaderDeadStackTrace]; trace != "" {
		out.WriteString("\nStack trace:\n")
		for line := range strings.Lines(strings.ReplaceAll(trace, "\t", "    ")) {
			out.WriteString("  " + render.Printable(strings.TrimRight(line, "\r\n")) + "\n")
		}
	}
	return out.String()
}
