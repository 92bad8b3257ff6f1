package parquet

import (
	"errors"
	"fmt"
	"io"

	pq "github.com/parquet-go/parquet-go"
)

// Kind classifies the logical type of a column, and says which notation Value.Text has.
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
	// Date is as in 2026-01-02.
	Date
	// TimeOfDay is as in 03:04:05.678.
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
	// Rounded marks a float so large that its type cannot hold the integers next to it.
	Rounded bool
	// Err says why the value has no faithful text, such as NaN or a type that is not supported.
	Err error
}

// Column is a field at the top of a Table's schema.
type Column struct {
	Name string
	// Type names the logical type, for error messages.
	Type string
	// Index marks a column in which pandas has stored the index of its data frame.
	Index bool
}

// Table reads the rows of a file of any program, whatever its columns are. It renders each value by its logical type, including
// the types that Arrow, pandas and Spark record only in their own metadata. Not safe for concurrent use.
type Table struct {
	Columns []Column

	fields []*node
	groups []pq.RowGroup // not begun yet
	rows   pq.Rows       // of the current row group
	left   int64         // rows in the current row group
	buffer [1]pq.Row
	row    assembler
	values []Value

	// rangeIndex, unless nil, is the last of Columns. Its value depends on how many of all rows were read.
	rangeIndex  *rangeIndex
	read, total int64
}

// OpenTable opens a file of size bytes. The error is Corrupt for one that is not Parquet.
func OpenTable(r io.ReaderAt, size int64) (_ *Table, err error) {
	defer recovered(&err)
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
	if t.rangeIndex, t.total = root.rangeIndex, f.NumRows(); t.rangeIndex != nil {
		t.Columns = append(t.Columns, t.rangeIndex.column())
	}
	return t, nil
}

// Next reads the next row, with one value for each of Columns; io.EOF after the last. The slice is valid until the next call.
func (t *Table) Next() (_ []Value, err error) {
	defer recovered(&err)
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
		if err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) { // not wrapped, or it would end the file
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
