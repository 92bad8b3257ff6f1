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

// decoder turns the cells of a CSV row, a Parquet row or a JSON object into a message, so that all formats are read alike.
type decoder struct {
	options Options
	// cells are those of the current record; sources say where they came from, for errors.
	cells   [columnCount]cell
	sources [columnCount]parquet.Column
	// emptyBodies: the format cannot tell an absent body from an empty one.
	emptyBodies bool
	noticed     map[string]bool
}

// notice tells the user once of an assumption.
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

// resolve finds the meaning of a column. An index that has the name of a message's field is that field.
func (d *decoder) resolve(source parquet.Column) (_ column, known bool) {
	c, known := columnNamed(source.Name)
	if !known && (source.Index || isIndexName(source.Name)) {
		d.notice(fmt.Sprintf("column %q is taken for the index of a data frame and left out", source.Name))
		return columnIgnored, true
	}
	return c, known
}

// bind finds the meaning of each column of a table.
func (d *decoder) bind(sources []parquet.Column, hint string) ([]column, error) {
	bound := make([]column, len(sources))
	for i, source := range sources {
		c, known := d.resolve(source)
		switch {
		case source.Name == "":
			continue
		case !known, c == columnReference, c == columnError:
			return nil, fmt.Errorf("column %q %w", source.Name, unknownColumn(hint))
		case c != columnIgnored && slices.Contains(bound, c):
			return nil, fmt.Errorf("the columns %q and %q mean the same: remove one", d.sources[c].Name, source.Name)
		}
		bound[i], d.sources[c] = c, source
	}
	if d.emptyBodies = slices.Contains(bound, columnBody); !d.emptyBodies && !slices.Contains(bound, columnBodyBase64) {
		return nil, errors.New("there is no column body" + hint)
	}
	return bound, nil
}

// reset begins a record, with the values that the folders of a partitioned dataset stand for.
func (d *decoder) reset() {
	clear(d.cells[:])
	for _, p := range d.options.partition {
		d.cells[p.column] = textCell(p.value)
	}
}

// has reports whether a column has a value. An empty text is none: many programs do not tell the two apart.
func (d *decoder) has(c column) bool { return d.cells[c].Text != "" || d.cells[c].Err != nil }

// convert passes a column's value, if it has one, to a function, and names the column in the error.
func (d *decoder) convert(c column, set func(cell) error) error {
	if !d.has(c) {
		return nil
	}
	err := d.cells[c].Err
	if err == nil {
		err = set(d.cells[c])
	}
	if err != nil {
		return &columnFault{name: cmp.Or(d.sources[c].Name, "in the folder name"), typ: d.sources[c].Type, err: err}
	}
	return nil
}

// decode fills the record from the cells. The error is a *BadRecord.
func (d *decoder) decode(rec *Record, line int) error {
	*rec = Record{Line: line}
	if id, err := queue.ParseMessageID(d.cells[columnID].Text); err == nil {
		rec.Source = id
	} else if d.has(columnID) {
		d.notice("the values of id are left out, since each message gets a new ID; to keep them, name the column key or dedup_id")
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
		err = d.decodeTimes(rec)
	}
	if err != nil {
		return &BadRecord{Line: line, Err: err}
	}
	return nil
}

// validatePosition accepts segment and offset only together, as Spillway writes them. Either alone is somebody's data.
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
		return fmt.Errorf("the file does not have its body of %.0f bytes", size)
	case d.cells[columnBody].Kind != parquet.Null: // an empty text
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
			return errors.New("is not text in base64")
		}
		*out, err = base64.StdEncoding.DecodeString(c.Text)
		return err
	}
}

// decodeTimes reads the creation time, delay and time to live. visible_at and expires_at count only without delay and ttl, which
// an export has beside them.
func (d *decoder) decodeTimes(rec *Record) error {
	var created, expires time.Time
	var ttl *time.Duration
	err := cmp.Or(d.convert(columnCreatedAt, d.timeInto(&created)),
		d.convert(columnDelay, durationInto(&rec.Delay, 0, queue.MaxMaxDelay)), d.convert(columnTTL, durationInto(&ttl, time.Millisecond, queue.MaxTTL)))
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
		// Spillway's Parquet files do not say when they were written, which the remaining time would count from.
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
			d.notice("times without a zone are read as UTC; --timezone names another zone")
		}
		return err
	}
}

// addCreated keeps the creation time in a header, unless an earlier import has.
func (d *decoder) addCreated(rec *Record, created time.Time) {
	if _, had := rec.Headers[HeaderCreated]; had || created.IsZero() {
		return
	}
	with := map[string]string{HeaderCreated: queue.MillisOf(created).String()}
	maps.Copy(with, rec.Headers)
	if queue.ValidateHeaders("headers", with) != nil {
		d.notice("messages whose headers have no room for " + HeaderCreated + " are sent without their creation time")
		return
	}
	rec.Headers = with
}
