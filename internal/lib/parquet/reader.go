package parquet

import (
	"errors"
	"fmt"
	"io"

	pq "github.com/parquet-go/parquet-go"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Reader reads the rows of a file, which another program may have written. Columns are matched by name, and missing
// columns are read as empty. A Reader is not safe for concurrent use.
type Reader struct {
	r    *pq.GenericReader[message]
	rows [1]message
}

// NewReader opens a file of size bytes. It returns a Corrupt error if the file is not Parquet or its column types
// cannot be converted.
func NewReader(r io.ReaderAt, size int64) (_ *Reader, err error) {
	defer recoverAsCorrupt(&err)
	f, err := pq.OpenFile(r, size, pq.SkipPageIndex(true), pq.SkipBloomFilters(true))
	if err != nil {
		return nil, corrupt(err)
	}
	return &Reader{r: pq.NewGenericReader[message](f)}, nil
}

// Rows returns the number of rows in the file.
func (r *Reader) Rows() int64 { return r.r.NumRows() }

// SeekToRow positions the reader before the row with the given zero-based index.
func (r *Reader) SeekToRow(row int64) error { return r.r.SeekToRow(row) }

// Next returns the next row, or io.EOF after the last.
func (r *Reader) Next() (_ *queue.Row, err error) {
	defer recoverAsCorrupt(&err)
	r.rows[0] = message{}
	n, err := r.r.Read(r.rows[:])
	switch {
	case n == 1:
	case err == nil, errors.Is(err, io.EOF):
		return nil, io.EOF
	default:
		return nil, corrupt(err)
	}
	m := &r.rows[0]
	row := &queue.Row{
		Segment: queue.SegmentID(m.Segment), Offset: queue.Offset(m.Offset), Key: m.Key, Body: m.Body, Size: m.Size,
		Headers: m.Headers, Created: queue.Millis(m.Created), Visible: queue.Millis(m.Visible),
	}
	if row.Body != nil {
		row.Size = int64(len(row.Body))
	}
	if m.Expires != nil {
		row.Expires = queue.Millis(*m.Expires)
	}
	return row, nil
}

// Close releases the reader's resources.
func (r *Reader) Close() error { return r.r.Close() }

// recoverAsCorrupt converts a panic to a Corrupt error. The library panics on some damaged files.
func recoverAsCorrupt(err *error) {
	if p := recover(); p != nil {
		*err = corrupt(fmt.Errorf("%v", p))
	}
}

func corrupt(err error) error {
	return &queue.Error{Op: "read parquet file", Kind: queue.KindCorrupt, Err: err}
}
