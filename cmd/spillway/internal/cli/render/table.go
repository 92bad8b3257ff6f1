package render

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
)

// RowsText formats a table of names and values.
func RowsText(rows [][2]any) string {
	out := NewTable()
	for _, row := range rows {
		out.Add(row[:]...)
	}
	return out.String()
}

// Table aligns rows in columns.
type Table struct{ rows strings.Builder }

// NewTable returns an empty table. Without columns it has no header.
func NewTable(columns ...string) *Table {
	t := &Table{}
	if len(columns) > 0 {
		t.rows.WriteString(strings.Join(columns, "\t") + "\n")
	}
	return t
}

// Add appends a row of values, formatted with fmt.Sprint.
func (t *Table) Add(values ...any) {
	for i, v := range values {
		if i > 0 {
			t.rows.WriteByte('\t')
		}
		t.rows.WriteString(Cell(fmt.Sprint(v)))
	}
	t.rows.WriteByte('\n')
}

func (t *Table) String() string {
	var out strings.Builder // writes to it cannot fail
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	_, _ = io.WriteString(w, t.rows.String())
	_ = w.Flush()
	return out.String()
}

// Cell formats s for a table cell. It replaces control characters, which would break the row or control the terminal.
func Cell(s string) string {
	if s == "" {
		return "-"
	}
	return Printable(s)
}

// Printable replaces control characters.
func Printable(s string) string { return terminal.Line(s) }

// Shorten truncates s to at most n characters.
func Shorten(s string, n int) string {
	if runes := []rune(s); len(runes) > n {
		return string(runes[:n-1]) + "…"
	}
	return s
}

// ShownKey is the number of characters of a key that a table shows. A UUID with a short prefix fits.
const ShownKey = 48

// KeyCell shortens a key, so that one long key does not widen every row of a table.
func KeyCell(key string) string { return Shorten(key, ShownKey) }
