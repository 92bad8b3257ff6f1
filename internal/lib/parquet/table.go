package parquet

import (
	"errors"
	"fmt"
	"io"

	pq "github.com/parquet-go/parquet-go"
)

// Kind classifies the logical type of a column and determines the format of Value.Text.
type Kind int

// The kinds.
const (
	// Null is an absent value.
	Null Kind = iota
	// Text is a string, an enum, a UUID in its usual notation, or plain bytes, which need not be UTF-8.
	Text
	// Bool is true or false.
	Bool
	// Number is an integer, a decimal with all digits of its scale, or the shortest notation of a finite float.
	Number
	// JSON is a JSON column, or a struct, list or map rendered as JSON.
	JSON
	// Date is a calendar date, such as 2026-01-02.
	Date
	// TimeOfDay is a time without a date, such as 03:04:05.678.
	TimeOfDay
	// Timestamp is RFC 3339. The final Z is absent if the column has no time zone.
	Timestamp
	// Duration is ISO 8601, as in PT1.5S.
	Duration
)

// Value is one cell of a Table.
type Value struct {
	Kind Kind
	Text string
	// Rounded is set for a float so large that its type cannot represent the adjacent integers.
	Rounded bool
	// Substituted is set for JSON that contains a substitute; see Table.AllowSubstitutes.
	Substituted bool
	// Err explains why the value cannot be rendered accurately, for example NaN or an unsupported type.
	Err error

	// binary is set for bytes that the schema does not declare as text.
	binary bool
	// substitute is the JSON that stands for a value that is not finite; see Table.AllowSubstitutes.
	substitute string
}

// Column is a top-level field of a Table's schema.
type Column struct {
	Name string
	// Type names the logical type, for error messages.
	Type string
	// Index marks a column in which pandas has stored the index of its data frame.
	Index bool
}

// Table reads a file with any schema. It renders each value according to its logical type, including the types that
// Arrow, pandas and Spark record only in their own metadata. A Table is not safe for concurrent use.
type Table struct {
	Columns []Column

	fields []*node
	groups []pq.RowGroup // unread row groups
	rows   pq.Rows       // of the current row group
	left   int64         // unread rows in the current row group
	buffer [1]pq.Row
	row    assembler
	values []Value

	// rangeIndex, if not nil, is the last of Columns. Its value is computed from read and total.
	rangeIndex  *rangeIndex
	read, total int64
}

// OpenTable opens a file of size bytes. It returns a Corrupt error if the file is not Parquet.
func OpenTable(r io.ReaderAt, size int64) (_ *Table, err error) {
	defer recoverAsCorrupt(&err)
	f, err := pq.OpenFile(r, size, pq.SkipPageIndex(true), pq.SkipBloomFilters(true))
	if err != nil {
		return nil, corrupt(err)
	}
	root := parseSchema(f.Metadata().Schema)
	if err := applyMetadata(root, f.Metadata().KeyValueMetadata); err != nil {
		return nil, corrupt(err)
	}
	t := &Table{fields: root.children, groups: f.RowGroups(), row: assembler{leaves: make([][]pq.Value, root.endLeaf)}}
	for _, field := range t.fields {
		t.Columns = append(t.Columns, Column{Name: field.name, Type: field.typ.name, Index: field.index})
	}
	t.rangeIndex, t.total = root.rangeIndex, f.NumRows()
	if t.rangeIndex != nil {
		t.Columns = append(t.Columns, t.rangeIndex.column())
	}
	return t, nil
}

// AllowSubstitutes makes the table write a substitute wherever JSON cannot hold a value: base64 for all binary fields,
// null for NaN and infinite floats, and "infinity" or "-infinity" for such times.
func (t *Table) AllowSubstitutes() { t.row.allowSubstitutes = true }

// JSON returns the value that a column has in the current row, encoded as JSON.
func (t *Table) JSON(column int) Value {
	v := t.values[column]
	if column >= len(t.fields) || v.Kind != Null && t.fields[column].shape != leafShape {
		return v // the range index and nested values are JSON already
	}
	t.row.out.Reset()
	t.row.substituted = v.Substituted
	err := t.row.encode(v)
	return Value{Kind: JSON, Text: t.row.out.String(), Substituted: t.row.substituted, Err: err}
}

// Next returns the next row, with one value per column, or io.EOF after the last. The slice is valid until the next
// call.
func (t *Table) Next() (_ []Value, err error) {
	defer recoverAsCorrupt(&err)
	for t.left <= 0 {
		if t.rows != nil {
			_ = t.rows.Close() // only releases buffers
			t.rows = nil
		}
		if len(t.groups) == 0 {
			return nil, io.EOF
		}
		t.rows, t.left, t.groups = t.groups[0].Rows(), t.groups[0].NumRows(), t.groups[1:]
	}
	if n, err := t.rows.ReadRows(t.buffer[:]); n == 0 {
		if err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) { // a wrapped EOF would look like a normal end
			err = fmt.Errorf("%d rows of a row group are missing", t.left)
		}
		return nil, corrupt(err)
	}
	t.left--
	t.row.reset(t.buffer[0])
	t.values = t.values[:0]
	for _, field := range t.fields {
		t.values = append(t.values, t.row.column(field))
	}
	if t.rangeIndex != nil {
		t.values = append(t.values, t.rangeIndex.value(t.read, t.total))
	}
	t.read++
	return t.values, nil
}
