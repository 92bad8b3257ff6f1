package app

import (
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/terminal"
	"github.com/spillway-mq/spillway/internal/lib/osfile"
)

// Values of --output.
const (
	OutputJSON  = "json"
	OutputTable = "table"
	OutputRaw   = "raw"
)

// PrintResult prints the result of a command: v as JSON, or the result of text.
func (c *Config) PrintResult(w io.Writer, v any, text func() string) error {
	if !c.JSON {
		_, err := io.WriteString(w, terminal.Text(text()))
		return err
	}
	enc := json.NewEncoder(terminal.JSON(w))
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	return enc.Encode(v)
}

// Notify prints a notice on standard error.
func (env *Env) Notify(format string, args ...any) {
	_, _ = fmt.Fprintf(env.Stderr, "spillway: "+format+"\n", args...)
}

// NotifyAll prints each line as a notice.
func (env *Env) NotifyAll(lines []string) {
	for _, line := range lines {
		env.Notify("%s", line)
	}
}

// NotifyOnSuccess prints a notice if err is nil, and returns err. It is for changes that have no result to print.
func (env *Env) NotifyOnSuccess(err error, format string, args ...any) error {
	if err == nil {
		env.Notify(format, args...)
	}
	return err
}

// PrintLine prints the result of a change: v as JSON, or one formatted line.
func (s *Connection) PrintLine(v any, format string, args ...any) error {
	return s.PrintResult(s.Out, v, func() string { return fmt.Sprintf(format+"\n", args...) })
}

// PrintAll reads a whole listing and prints it with PrintList.
func PrintAll[T any](s *Connection, all iter.Seq2[T, error], columns []string, row func(T) []any) error {
	list, err := Collect(all, 0)
	if err != nil {
		return err
	}
	return PrintList(s, list, columns, row)
}

// Print prints v as JSON, or rows as a table of names and values.
func (s *Connection) Print(v any, rows [][2]any) error {
	return s.PrintResult(s.Out, v, func() string { return render.RowsText(rows) })
}

// PrintList prints list as a JSON array or as a table.
func PrintList[T any](s *Connection, list []T, columns []string, row func(T) []any) error {
	return s.PrintResult(s.Out, list, func() string {
		out := render.NewTable(columns...)
		for _, entry := range list {
			out.Add(row(entry)...)
		}
		return out.String()
	})
}

// WriteLine writes v as one line of JSON.
func WriteLine(w io.Writer, v any) error {
	enc := json.NewEncoder(terminal.JSON(w))
	enc.SetEscapeHTML(false)
	return enc.Encode(v)
}

// WriteFile atomically creates or replaces a file. flag names the file's flag in errors.
func WriteFile(flag, path string, write func(io.Writer) error) error {
	tmp, err := os.CreateTemp(filepath.Dir(path), ".spillway-*")
	if err == nil {
		_ = tmp.Chmod(0o644) // the usual mode of a user's file; some volumes have no modes
		err = osfile.Replace(path, tmp, write)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", flag, err)
	}
	return nil
}
