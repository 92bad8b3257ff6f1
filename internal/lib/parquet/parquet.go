// Package parquet writes and reads messages as Parquet files, which DuckDB, Athena, Spark and most other tools for data open.
//
// Vocabulary: a row is one message; a row group is what a file holds of all columns before it begins anew, and the unit that
// readers fetch and skip by.
//
// Invariants:
//   - A column has one type in all files, so that any number of them are one table. Keys and bodies are bytes: what text looks
//     like is for the reader to say (docs/internals/decisions/0032).
//   - Equal rows give equal files.
//   - Memory is bounded by a row group and one row, however long a file is.
//
// Table reads files of any schema, for import.
//
// Non-goals: choosing files and their names; writing other schemas than that of a message.
package parquet

import (
	"fmt"
	"io"
	"maps"
	"slices"

	pq "github.com/parquet-go/parquet-go"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// groupBytes is the size, before compression, at which a row group ends. Its compressed pages are in memory until then.
	groupBytes = 16 << 20
	// rowBytes is about what a row takes besides its key, body and headers.
	rowBytes = 64
)

// message is the schema. The order of the fields is that of the columns.
type message struct {
	Offset  int64             `parquet:"offset"`
	Key     []byte            `parquet:"key,optional"`
	Body    []byte            `parquet:"body,optional"`
	Size    int64             `parquet:"size"`
	Headers map[string]string `parquet:"headers" parquet-key:",dict" parquet-value:",dict"`
	Created int64             `parquet:"created,timestamp(millisecond)"`
	Visible int64             `parquet:"visible,timestamp(millisecond)"`
	Expires *int64            `parquet:"expires,timestamp(millisecond),optional"`
	Segment string            `parquet:"segment,dict"`
}

// The leaf columns by their index in the schema: headers have two.
const (
	colOffset = iota
	colKey
	colBody
	colSize
	colHeaderName
	colHeaderValue
	colCreated
	colVisible
	colExpires
	colSegment
)

// Writer writes rows to one file. Not safe for concurrent use.
type Writer struct {
	w       *pq.GenericWriter[message]
	row     pq.Row
	names   []string
	pending int
}

// NewWriter begins a file. Nothing needs to be closed if it is given up.
func NewWriter(w io.Writer) *Writer {
	return &Writer{w: pq.NewGenericWriter[message](w,
		pq.Compression(&pq.Zstd),
		// Athena and older versions of Spark do not read all of version 2.
		pq.DataPageVersion(1),
		// The least and greatest body help no query, and would repeat bodies in the footer.
		pq.SkipPageBounds("body"), pq.SkipPageStatistics("body"),
		pq.CreatedBy("spillway", "", ""),
	)}
}

// Write adds a row. Nothing of it is kept.
func (w *Writer) Write(r *queue.Row) error {
	row := w.row[:0]
	row = append(row,
		pq.Int64Value(int64(r.Offset)).Level(0, 0, colOffset),
		optional(pq.ByteArrayValue(r.Key), len(r.Key) > 0, colKey),
		optional(pq.ByteArrayValue(r.Body), r.Body != nil || r.Size == 0, colBody),
		pq.Int64Value(r.Size).Level(0, 0, colSize))
	bytes := rowBytes + len(r.Key) + len(r.Body)
	w.names = slices.AppendSeq(w.names[:0], maps.Keys(r.Headers))
	slices.Sort(w.names)
	for i, name := range w.names {
		row = append(row, pq.ByteArrayValue([]byte(name)).Level(min(i, 1), 1, colHeaderName))
		bytes += len(name) + len(r.Headers[name])
	}
	for i, name := range w.names {
		row = append(row, pq.ByteArrayValue([]byte(r.Headers[name])).Level(min(i, 1), 1, colHeaderValue))
	}
	if len(w.names) == 0 {
		row = append(row, pq.NullValue().Level(0, 0, colHeaderName), pq.NullValue().Level(0, 0, colHeaderValue))
	}
	row = append(row,
		pq.Int64Value(int64(r.Created)).Level(0, 0, colCreated),
		pq.Int64Value(int64(r.Visible)).Level(0, 0, colVisible),
		optional(pq.Int64Value(int64(r.Expires)), r.Expires != 0, colExpires),
		pq.ByteArrayValue([]byte(r.Segment)).Level(0, 0, colSegment))
	w.row = row
	if _, err := w.w.WriteRows([]pq.Row{row}); err != nil {
		return fmt.Errorf("write parquet row: %w", err)
	}
	if w.pending += bytes; w.pending < groupBytes {
		return nil
	}
	w.pending = 0
	if err := w.w.Flush(); err != nil {
		return fmt.Errorf("write parquet row group: %w", err)
	}
	return nil
}

// optional is a value of a column that may be null.
func optional(v pq.Value, there bool, column int) pq.Value {
	if !there {
		return pq.NullValue().Level(0, 0, column)
	}
	return v.Level(0, 1, column)
}

// Close writes the rest of the file, which is not a Parquet file without it. It does not close what it writes to.
func (w *Writer) Close() error {
	if err := w.w.Close(); err != nil {
		return fmt.Errorf("end parquet file: %w", err)
	}
	return nil
}
