package parquet

import (
	"errors"
	"fmt"
	"io"

	pq "github.com/parquet-go/parquet-go"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Reader reads the rows of a file. The file may be of another program: columns are found by name, and those
// that it lacks are empty. Not safe for concurrent use.
type Reader struct {
	r    *pq.GenericReader[message]
	rows [1]message
}

// NewReader opens a file of size bytes. The error is Corrupt for one that is not Parquet, or whose columns have types that
// cannot be converted.
func NewReader(r io.ReaderAt, size int64) (_ *Reader, err error) {
	defer recovered(&err)
	f, err := pq.OpenFile(r, size, pq.SkipPageIndex(true), pq.SkipBloomFilters(true))
	if err != nil {
		return nil, corrupt(err)
	}
	return &Reader{r: pq.NewGenericReader[message](f)}, nil
}

// Rows is the number of rows in the file.
func (r *Reader) Rows() int64 { return r.r.NumRows() }

// SeekToRow moves before a row: 0 is the first.
func (r *Reader) SeekToRow(row int64) error { return r.r.SeekToRow(row) }

// Next reads the next row; io.EOF after the last.
func (r *Reader) Next() (_ *queue.Row, err error) {
	defer recovered(&err)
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

// Close ends the reading.
func (r *Reader) Close() error { return r.r.Close() }

// recovered makes an error of a panic: the library panics on some damaged files.
func recovered(err *error) {
	if p := recover(); p != nil {
		*err = corrupt(fmt.Errorf("%v", p))
	}
}

func corrupt(err error) error {
	return &queue.Error{Op: "read parquet file", Kind: queue.KindCorrupt, Err: err}
}
