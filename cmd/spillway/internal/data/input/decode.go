package input

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// decoder converts the cells of a CSV row, Parquet row or JSON object to a message, so that all formats behave alike.
type decoder struct {
	options Options
	// cells holds the current record. sources holds the input column of each cell, for error messages.
	cells   [columnCount]cell
	sources [columnCount]parquet.Column
	// emptyBodies is set if the format cannot distinguish a missing body from an empty one.
	emptyBodies bool
	noticed     map[string]bool
}

// notice reports an assumption to the user, once per distinct text.
func (d *decoder) notice(text string) {
	if d.options.Notice == nil || d.noticed[text] {
		return
	}
	if d.noticed == nil {
		d.noticed = make(map[string]bool)
	}
	d.noticed[text] = true
	d.options.Notice(text)
}

// resolve maps an input column to a message field. A data frame index that is named like a field is used as that field.
func (d *decoder) resolve(source parquet.Column) (_ column, known bool) {
	c, known := columnNamed(source.Name)
	if !known && (source.Index || isIndexName(source.Name)) {
		d.notice(fmt.Sprintf("column %q looks like a data frame index and is ignored", source.Name))
		return columnIgnored, true
	}
	return c, known
}

// bind maps every column of a table to a message field.
func (d *decoder) bind(sources []parquet.Column, hint string) ([]column, error) {
	bound := make([]column, len(sources))
	for i, source := range sources {
		c, known := d.resolve(source)
		switch {
		case source.Name == "":
			continue
		case !known, c == columnReference, c == columnError, c == columnTruncated, c == columnIsNamed:
			return nil, fmt.Errorf("column %q %w", source.Name, unknownColumn(hint))
		case c != columnIgnored && slices.Contains(bound, c):
			return nil, fmt.Errorf("the columns %q and %q name the same field: remove one", d.sources[c].Name, source.Name)
		}
		bound[i], d.sources[c] = c, source
	}
	d.emptyBodies = slices.Contains(bound, columnBody)
	if !d.emptyBodies && !slices.Contains(bound, columnBodyBase64) {
		return nil, errors.New("there is no column body" + hint)
	}
	return bound, nil
}

// reset starts a new record, prefilled with the partition values from the file's path.
func (d *decoder) reset() {
	clear(d.cells[:])
	for _, p := range d.options.partition {
		d.cells[p.column] = textCell(p.value)
	}
}

// has reports whether a column has a value. An empty string counts as missing, because many tools do not distinguish
// the two.
func (d *decoder) has(c column) bool { return d.cells[c].Text != "" || d.cells[c].Err != nil }

// convert calls set with the column's value, if there is one, and adds the column name to any error.
func (d *decoder) convert(c column, set func(cell) error) error {
	if !d.has(c) {
		return nil
	}
	err := d.cells[c].Err
	if err == nil {
		err = set(d.cells[c])
	}
	if err != nil {
		return &invalidValueError{name: cmp.Or(d.sources[c].Name, "in the folder name"), typ: d.sources[c].Type, err: err}
	}
	return nil
}

// decode fills the record from the cells. The error is a *BadRecord.
func (d *decoder) decode(rec *Record, line int) error {
	*rec = Record{Line: line}
	if id, err := queue.ParseMessageID(d.cells[columnID].Text); err == nil {
		rec.Source = id
	} else if d.has(columnID) {
		d.notice("the values of id are ignored because each message gets a new ID; to keep them, rename the column to key or dedup_id")
	}
	err := cmp.Or(d.validatePosition(), d.decodeBody(rec), d.decodeKey(rec),
		d.convert(columnDedupID, func(c cell) (err error) {
			rec.DedupID, err = identifierOf(c)
			return err
		}),
		d.convert(columnHeaders, func(c cell) (err error) {
			rec.Headers, err = headersOf(c)
			return err
		}))
	if err == nil {
		err = d.convert(columnIsNamed, func(c cell) error {
			if c.Text != "true" || rec.DedupID == "" { // user data that would be lost
				return unknownColumn("")
			}
			rec.Headers = withName(rec.Headers, rec.DedupID)
			return nil
		})
	}
	if err == nil {
		err = d.decodeTimes(rec)
	}
	if err != nil {
		return &BadRecord{Line: line, Err: err}
	}
	return nil
}

// validatePosition accepts segment and offset only as a pair, as Spillway writes them. Either one alone is user data
// that would be lost.
func (d *decoder) validatePosition() error {
	lone := columnOffset
	switch offset, segment := d.has(columnOffset), d.has(columnSegment); {
	case offset == segment:
		return nil
	case segment:
		lone = columnSegment
	}
	return d.convert(lone, func(cell) error { return unknownColumn("") })
}

func (d *decoder) decodeBody(rec *Record) error {
	switch size, _ := strconv.ParseFloat(d.cells[columnSize].Text, 64); {
	case d.has(columnBody) && d.has(columnBodyBase64):
		return errors.New("has both body and body_base64")
	case d.has(columnReference):
		return errors.New("has a reference instead of its body")
	case d.has(columnBody), d.has(columnBodyBase64):
	case size > 0:
		return fmt.Errorf("its body of %.0f bytes is missing from the file", size)
	case d.cells[columnBody].Kind != parquet.Null: // an empty string
	case d.emptyBodies:
		d.notice("rows whose body is null become messages with an empty body")
	case d.cells[columnBodyBase64].Kind == parquet.Null:
		return errors.New("has neither body nor body_base64")
	}
	err := cmp.Or(d.convert(columnBodyBase64, base64Into(&rec.Body)), d.convert(columnBody, func(c cell) error {
		rec.Body = []byte(c.Text)
		return nil
	}))
	if len(rec.Body) > d.options.MaxRecordBytes {
		return tooLong(d.options.MaxRecordBytes)
	}
	return err
}

func (d *decoder) decodeKey(rec *Record) error {
	if d.has(columnKey) && d.has(columnKeyBase64) {
		return errors.New("has both key and key_base64")
	}
	return cmp.Or(d.convert(columnKeyBase64, base64Into(&rec.Key)), d.convert(columnKey, func(c cell) error {
		key, err := identifierOf(c)
		rec.Key = []byte(key)
		return err
	}))
}

func base64Into(out *[]byte) func(cell) error {
	return func(c cell) (err error) {
		if c.Kind != parquet.Text {
			return errors.New("is not a base64 string")
		}
		*out, err = base64.StdEncoding.DecodeString(c.Text)
		return err
	}
}

// decodeTimes reads the creation time, delay and TTL. An export contains both forms, so visible_at and expires_at are
// used only when delay and ttl are missing.
func (d *decoder) decodeTimes(rec *Record) error {
	var created, expires time.Time
	var ttl *time.Duration
	err := cmp.Or(d.convert(columnCreatedAt, d.timeInto(&created)),
		d.convert(columnDelay, durationInto(&rec.Delay, 0, queue.MaxMaxDelay)), d.convert(columnTTL, durationInto(&ttl, time.Millisecond, queue.MaxTTL)))
	if d.has(columnDelayedID) && d.has(columnVisibleAt) { // the delay in a listing is as old as the listing
		rec.Delay, rec.Scheduled = nil, true
	}
	if err == nil && rec.Delay == nil {
		err = d.convert(columnVisibleAt, d.timeInto(&rec.Visible))
	}
	if err == nil && ttl == nil {
		err = cmp.Or(d.convert(columnExpires, d.timeInto(&expires)), d.convert(columnExpiresAt, d.timeInto(&rec.Expires)))
	}
	switch {
	case err != nil:
		return err
	case ttl != nil:
		rec.TTL = *ttl
	case !created.IsZero() && expires.After(created):
		// Spillway's Parquet files do not record when they were written, so the remaining TTL is unknown. Use the
		// original one.
		rec.TTL = max(expires.Sub(created).Round(time.Millisecond), time.Millisecond)
	case rec.Expires.IsZero():
		rec.Expires = expires
	}
	d.addCreated(rec, created)
	return nil
}

func (d *decoder) timeInto(out *time.Time) func(cell) error {
	return func(c cell) (err error) {
		var zoned bool
		*out, zoned, err = timeOf(c, cmp.Or(d.options.Zone, time.UTC))
		if err == nil && !zoned && d.options.Zone == nil {
			d.notice("times without a zone are read as UTC; use --timezone to change that")
		}
		return err
	}
}

// addCreated stores the creation time in a header, unless an earlier import already did.
func (d *decoder) addCreated(rec *Record, created time.Time) {
	if _, had := rec.Headers[HeaderCreated]; had || created.IsZero() {
		return
	}
	with := map[string]string{HeaderCreated: queue.MillisOf(created).String()}
	maps.Copy(with, rec.Headers)
	if queue.ValidateHeaders("headers", with) != nil {
		d.notice("messages whose headers are too large to add " + HeaderCreated + " are sent without their creation time")
		return
	}
	rec.Headers = with
}
