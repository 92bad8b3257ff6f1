package input

import (
	"errors"
	"io"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
)

// rows reads messages from a Parquet file. Record.Line is the row number.
type rows struct {
	table   *parquet.Table
	decoder decoder
	columns []column
	row     int
}

// openParquet returns the reader for the format Parquet or ParquetRows.
func openParquet(r io.ReaderAt, size int64, o Options) (Reader, error) {
	t, err := parquet.OpenTable(r, size)
	if err != nil { // not wrapped, because callers would take io.EOF to mean "no rows"
		return nil, errors.New("is not a complete Parquet file; is it truncated? " + err.Error())
	}
	if o.Format == ParquetRows {
		return newParquetRows(t, o)
	}
	out := &rows{table: t, decoder: decoder{options: o}}
	if out.columns, err = out.decoder.bind(t.Columns, ""); err != nil {
		return nil, err
	}
	return out, nil
}

// Next implements Reader.
func (r *rows) Next(rec *Record) error {
	values, err := r.table.Next()
	if err != nil {
		return err
	}
	r.row++
	r.decoder.reset()
	for i, c := range r.columns {
		r.decoder.cells[c] = values[i]
	}
	return r.decoder.decode(rec, r.row)
}
