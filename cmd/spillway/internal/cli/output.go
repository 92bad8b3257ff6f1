package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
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
