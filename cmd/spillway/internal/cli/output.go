package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/units"
)

// Values of --output.
const (
	outputJSON  = "json"
	outputTable = "table"
	outputRaw   = "raw"
)

// wantsJSON reports whether args contain --output json. It parses them separately, because the command's own parsing
// stops at the first invalid flag.
func wantsJSON(args []string) bool {
	fs := pflag.NewFlagSet("", pflag.ContinueOnError)
	fs.SetOutput(io.Discard)
	fs.ParseErrorsAllowlist.UnknownFlags = true
	output := fs.StringP("output", "o", "", "")
	_ = fs.Parse(args)
	return *output == outputJSON
}

// printResult prints the result of a command: v as JSON, or the result of text.
func (c *config) printResult(w io.Writer, v any, text func() string) error {
	if !c.json {
		_, err := io.WriteString(w, terminal.Text(text()))
		return err
	}
	enc := json.NewEncoder(terminal.JSON(w))
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}

// notify prints a notice on standard error.
func (a *app) notify(format string, args ...any) {
	_, _ = fmt.Fprintf(a.Stderr, "spillway: "+format+"\n", args...)
}

func (a *app) notifyAll(lines []string) {
	for _, line := range lines {
		a.notify("%s", line)
	}
}

// notifyOnSuccess prints a notice if err is nil, and returns err. It is for changes that have no result to print.
func (a *app) notifyOnSuccess(err error, format string, args ...any) error {
	if err == nil {
		a.notify(format, args...)
	}
	return err
}

// printLine prints the result of a change: v as JSON, or one formatted line.
func (s *connection) printLine(v any, format string, args ...any) error {
	return s.printResult(s.out, v, func() string { return fmt.Sprintf(format+"\n", args...) })
}

// printAll reads a whole listing and prints it with printList.
func printAll[T any](s *connection, all iter.Seq2[T, error], columns []string, row func(T) []any) error {
	list, err := collect(all, 0)
	if err != nil {
		return err
	}
	return printList(s, list, columns, row)
}

// print prints v as JSON, or rows as a table of names and values.
func (s *connection) print(v any, rows [][2]any) error {
	return s.printResult(s.out, v, func() string { return rowsText(rows) })
}

// rowsText formats a table of names and values.
func rowsText(rows [][2]any) string {
	out := newTable()
	for _, row := range rows {
		out.add(row[:]...)
	}
	return out.String()
}

// printList prints list as a JSON array or as a table.
func printList[T any](s *connection, list []T, columns []string, row func(T) []any) error {
	return s.printResult(s.out, list, func() string {
		out := newTable(columns...)
		for _, entry := range list {
			out.add(row(entry)...)
		}
		return out.String()
	})
}

// writeLine writes v as one line of JSON.
func writeLine(w io.Writer, v any) error {
	enc := json.NewEncoder(terminal.JSON(w))
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

// writeFile atomically creates or replaces a file. flag names the file's flag in errors.
func writeFile(flag, path string, write func(io.Writer) error) error {
	tmp, err := os.CreateTemp(filepath.Dir(path), ".spillway-*")
	if err == nil {
		defer func() { _ = os.Remove(tmp.Name()) }()
		err = errors.Join(write(tmp), tmp.Close(), os.Chmod(tmp.Name(), 0o644)) // #nosec G302 -- the usual mode of a user's file
	}
	if err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	return nil
}

// table aligns rows in columns.
type table struct{ rows strings.Builder }

func newTable(columns ...string) *table {
	t := &table{}
	if len(columns) > 0 {
		t.rows.WriteString(strings.Join(columns, "\t") + "\n")
	}
	return t
}

// add appends a row of values, formatted with fmt.Sprint.
func (t *table) add(values ...any) {
	for i, v := range values {
		if i > 0 {
			t.rows.WriteByte('\t')
		}
		t.rows.WriteString(cell(fmt.Sprint(v)))
	}
	t.rows.WriteByte('\n')
}

func (t *table) String() string {
	var out strings.Builder // writes to it cannot fail
	w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	_, _ = io.WriteString(w, t.rows.String())
	_ = w.Flush()
	return out.String()
}

// cell formats s for a table cell. It replaces control characters, which would break the row or control the terminal.
func cell(s string) string {
	if s == "" {
		return "-"
	}
	return printable(s)
}

// printable replaces control characters.
func printable(s string) string { return terminal.Line(s) }

// shorten truncates s to at most n characters.
func shorten(s string, n int) string {
	if runes := []rune(s); len(runes) > n {
		return string(runes[:n-1]) + "…"
	}
	return s
}

// shownKey is the number of characters of a key that a table shows. A UUID with a short prefix fits.
const shownKey = 48

// keyCell shortens a key, so that one long key does not widen every row of a table.
func keyCell(key string) string { return shorten(key, shownKey) }

// seconds formats an optional number of seconds. It returns "" for nil and 0, which a table shows as "-".
func seconds(s *float64) string {
	if s == nil || *s == 0 {
		return ""
	}
	if *s > units.MaxShownSeconds {
		return strconv.FormatFloat(*s, 'f', -1, 64) + "s"
	}
	return time.Duration(*s * float64(time.Second)).String()
}

func optional[T any](v *T) string {
	if v == nil {
		return ""
	}
	return fmt.Sprint(*v)
}

// messageCount formats a number of messages, as in "1,200 messages".
func messageCount(n uint64) string { return plural(n, "message") }

func plural(n uint64, what string) string {
	if n != 1 {
		what += "s"
	}
	return units.Group(n) + " " + what
}
