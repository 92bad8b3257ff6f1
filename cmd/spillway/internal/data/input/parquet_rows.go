package input

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
)

// parquetRows reads each row of a Parquet file with any schema as one body. Record.Line is the row number.
type parquetRows struct {
	table     *parquet.Table
	selection selection
	// fields are the columns of the JSON object. They are unused if a single column is the body.
	fields []objectField
	limit  int
	row    int
	body   []byte
	notify func(string)
	// noticed marks the columns whose substitutes have been reported.
	noticed []bool
}

type objectField struct {
	column     int
	quotedName []byte
}

func newParquetRows(table *parquet.Table, o Options) (_ Reader, err error) {
	var names []string
	for _, c := range table.Columns {
		if slices.Contains(names, c.Name) {
			return nil, fmt.Errorf("two columns are named %q", c.Name)
		}
		names = append(names, c.Name)
	}
	r := &parquetRows{table: table, limit: o.MaxRecordBytes, notify: o.notify, noticed: make([]bool, len(names))}
	if r.selection, err = selectColumns(names, o); err != nil {
		return nil, err
	}
	table.AllowSubstitutes()
	if r.selection.body >= 0 {
		return r, nil
	}
	if slices.Contains(names, "body") && slices.Contains(names, "headers") {
		o.notify("each whole row is sent as a body; to copy the messages of an export, use spillway import")
	}
	for i, c := range table.Columns {
		if c.Index && strings.HasPrefix(c.Name, "__") {
			o.notify(fmt.Sprintf("column %q is an unnamed data frame index and is left out", c.Name))
			continue
		}
		name, _ := json.Marshal(c.Name) // encoding a string cannot fail
		r.fields = append(r.fields, objectField{column: i, quotedName: name})
	}
	return r, nil
}

// Next implements Reader.
func (r *parquetRows) Next(rec *Record) error {
	values, err := r.table.Next()
	if err != nil {
		return err
	}
	r.row++
	if err := r.encodeBody(values); err != nil {
		return err
	}
	if len(r.body) > r.limit {
		return &BadRecord{Line: r.row, Err: tooLong(r.limit)}
	}
	*rec = Record{Body: r.body, Key: r.selection.keyInBody(r.body), Line: r.row}
	if i := r.selection.key; i >= 0 {
		if values[i].Err != nil {
			return r.invalidValue(i, values[i].Err)
		}
		key, err := identifierOf(values[i])
		if err != nil {
			return r.invalidValue(i, err)
		}
		rec.Key = []byte(key)
	}
	return nil
}

func (r *parquetRows) encodeBody(values []cell) error {
	r.body = r.body[:0]
	if i := r.selection.body; i >= 0 {
		return r.appendValue(i, values[i])
	}
	r.body = append(r.body, '{')
	for i, field := range r.fields {
		if i > 0 {
			r.body = append(r.body, ',')
		}
		r.body = append(r.body, field.quotedName...)
		r.body = append(r.body, ':')
		if err := r.appendValue(field.column, r.table.JSON(field.column)); err != nil {
			return err
		}
	}
	r.body = append(r.body, '}')
	return nil
}

func (r *parquetRows) appendValue(column int, value cell) error {
	if value.Err != nil {
		return r.invalidValue(column, value.Err)
	}
	if value.Substituted && !r.noticed[column] {
		r.noticed[column] = true
		r.notify(fmt.Sprintf("column %q has values that JSON cannot hold: bytes become base64, NaN and infinite numbers null, and infinite times text",
			r.table.Columns[column].Name))
	}
	r.body = append(r.body, value.Text...)
	return nil
}

func (r *parquetRows) invalidValue(column int, err error) error {
	c := r.table.Columns[column]
	return &BadRecord{Line: r.row, Err: &invalidValueError{name: c.Name, typ: c.Type, err: err}}
}
