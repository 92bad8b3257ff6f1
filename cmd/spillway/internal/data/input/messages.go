package input

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// HeaderCreated is the header with the time at which an imported message was first created.
const HeaderCreated = "spillway-created-at"

// Message is the JSON form of a message, one a line: what consume and peek print, Messages reads. Of the fields of the API
// a produced message keeps key, body, headers and dedup_id; created_at becomes a header.
type Message struct {
	wire.Message
	// Delay and TTL are the remaining ones when the message was printed, in seconds. Without a TTL the topic's default applies.
	Delay *float64 `json:"delay,omitempty"`
	TTL   *float64 `json:"ttl,omitempty"`
}

// MakeMessage converts a message with its body. now is the time from which the remaining delay and TTL count.
func MakeMessage(m *client.Received, body []byte, now time.Time) *Message {
	timeOf := func(t time.Time) wire.Time { return wire.Time(queue.MillisOf(t)) }
	// At least a millisecond: a message that has expired since it was read must not become one that never does.
	left := func(t time.Time, least time.Duration) *float64 {
		return client.Of(max(t.Sub(now).Round(time.Millisecond), least).Seconds())
	}
	out := &Message{Message: wire.Message{
		DelayedID: m.DelayedID, Headers: m.Headers(), DedupID: m.DedupID, Attempt: m.Attempt,
		CreatedAt: timeOf(m.Created), VisibleAt: timeOf(m.Visible), ExpiresAt: timeOf(m.Expires), ClaimExpiresAt: timeOf(m.ClaimExpires),
	}, Delay: left(m.Visible, 0)}
	if !m.Expires.IsZero() {
		out.TTL = left(m.Expires, time.Millisecond)
	}
	if m.DelayedID == "" {
		out.ID = m.ID.String()
	}
	if m.Receipt.Segment != "" && m.Attempt > 0 {
		out.Receipt = m.Receipt.String()
	}
	if utf8.Valid(m.Key) {
		out.Key = string(m.Key)
	} else {
		out.KeyBase64 = base64.StdEncoding.EncodeToString(m.Key)
	}
	switch {
	case len(body) == 0 && m.Size > 0: // not fetched
	case utf8.Valid(body):
		out.Body = client.Of(string(body))
	default:
		out.BodyBase64 = client.Of(base64.StdEncoding.EncodeToString(body))
	}
	if m.Err != nil {
		out.Error = wire.ErrorOf(m.Err)
	}
	return out
}

// messages reads one Message a line, or in any layout if the first is not on one line, as in an array.
type messages struct {
	src     *lineReader
	values  *jsonValues
	decoder decoder
	// columns caches the meaning of the field names that were seen, fields is reused for each line.
	columns map[string]column
	fields  map[string]json.RawMessage
	parsed  int
}

// newMessages allows lines that are longer than a body: JSON takes up to six characters for a byte, and there are other fields.
func newMessages(src *lineReader, o Options) *messages {
	src.limit = 6 * (o.MaxRecordBytes + queue.MaxHeadersBytes + queue.MaxKeyBytes + 4096)
	m := &messages{src: src, decoder: decoder{options: o}, columns: make(map[string]column)}
	if first := bytes.TrimSpace(firstLine(src.src.Reader)); bytes.HasPrefix(first, []byte("[")) || continues(first) {
		m.values = &jsonValues{src: src.src, limit: src.limit, line: 1}
	}
	return m
}

// next gives the next text that should be a message, and its line.
func (r *messages) next() (text []byte, at int, bad, err error) {
	if r.values == nil {
		text, bad, err = r.src.next()
		return text, r.src.line, bad, err
	}
	var rec Record
	err = r.values.Next(&rec)
	return rec.Body, rec.Line, nil, err
}

// Next implements Reader.
func (r *messages) Next(rec *Record) error {
	for {
		line, at, bad, err := r.next()
		if err != nil {
			return err
		}
		if len(line) > r.src.limit {
			bad = tooLong(r.decoder.options.MaxRecordBytes)
		}
		if line = bytes.TrimSpace(line); len(line) == 0 && bad == nil {
			continue
		}
		if bad == nil {
			bad = r.parse(line)
		}
		if bad != nil {
			return &BadRecord{Line: at, Err: bad, Incomplete: r.src.unterminated && !json.Valid(line)}
		}
		return r.decoder.decode(rec, at)
	}
}

// parse fills the decoder's cells with the fields of a line.
func (r *messages) parse(line []byte) error {
	clear(r.fields)
	if err := json.Unmarshal(line, &r.fields); err != nil && json.Unmarshal(dropTrailingCommas(line), &r.fields) != nil {
		if strings.Contains(err.Error(), "after top-level value") {
			return errors.New("has more than one JSON value")
		}
		return fmt.Errorf("is not a message as consume --output json prints it: %w", cmp.Or(parseJSON(line), errNoObject))
	}
	d := &r.decoder
	d.reset()
	clear(d.sources[:])
	for _, name := range slices.Sorted(maps.Keys(r.fields)) { // sorted, so that each line reports the same fault
		c, err := r.column(name)
		if err != nil {
			return err
		}
		if c != columnIgnored && d.sources[c].Name != "" {
			return fmt.Errorf("the fields %q and %q mean the same", d.sources[c].Name, name)
		}
		d.cells[c], d.sources[c].Name = jsonCell(r.fields[name]), name
	}
	if d.has(columnError) {
		var failure wire.Error
		_ = json.Unmarshal([]byte(d.cells[columnError].Text), &failure) // the record is bad either way
		return fmt.Errorf("is a message that could not be read when it was printed: %s", failure.Message)
	}
	if r.parsed++; r.parsed == 1 && isPandasColumn(d.cells[columnBody]) {
		return errors.New(`has all bodies in one object by their row number: give pandas' to_json orient="records"`)
	}
	return d.adjustPandasNumbers()
}

// isPandasColumn recognizes {"0": …, "1": …}. By default pandas writes a whole data frame as one object of such columns, which would
// pass for a single message.
func isPandasColumn(c cell) bool {
	var rows map[uint64]json.RawMessage
	return c.Kind == parquet.JSON && json.Unmarshal([]byte(c.Text), &rows) == nil && len(rows) > 0
}

var errNoObject = errors.New("is not a JSON object")

func (r *messages) column(name string) (column, error) {
	c, known := r.columns[name]
	if known {
		return c, nil
	}
	if c, known = r.decoder.resolve(parquet.Column{Name: name}); !known {
		return c, &columnFault{name: strconv.Quote(name), err: errUnknownField}
	}
	const maxCached = 100 // any number of spellings are known
	if len(r.columns) < maxCached {
		r.columns[name] = c
	}
	return c, nil
}

var errUnknownField = unknownColumn(" (spillway produce --format jsonl sends whole lines)")

// adjustPandasNumbers deals with the numbers of pandas' to_json. That writes a column of integers with gaps as floats, so the key
// 7.0 is 7, as it is for --key. By default it also writes times and durations as milliseconds. A time gives its unit away by its
// size, but a duration does not.
func (d *decoder) adjustPandasNumbers() error {
	isNumber := func(c column) bool { return d.cells[c].Kind == parquet.Number }
	for _, c := range []column{columnKey, columnDedupID} {
		if isNumber(c) {
			d.cells[c].Text = strings.TrimSuffix(d.cells[c].Text, ".0")
		}
	}
	if !isNumber(columnCreatedAt) && !isNumber(columnVisibleAt) && !isNumber(columnExpiresAt) {
		d.noticeMilliseconds(columnDelay)
		d.noticeMilliseconds(columnTTL)
		return nil
	}
	for _, c := range []column{columnDelay, columnTTL} {
		if seconds, _ := secondsOf(d.cells[c].Text); isNumber(c) && seconds != 0 {
			return d.convert(c, func(value cell) error {
				return fmt.Errorf(`%s may be seconds or milliseconds where times are numbers: add the unit, as in "60s", or give pandas date_format="iso"`, value.Text)
			})
		}
	}
	return nil
}

// noticeMilliseconds points out a number of seconds that is more plausible as milliseconds: a multiple of 1000 from a minute's
// worth on, unless it is a usual number of whole days.
func (d *decoder) noticeMilliseconds(c column) {
	const day, usualDays = 24 * 60 * 60, 90
	if d.cells[c].Kind != parquet.Number {
		return
	}
	n, _ := secondsOf(d.cells[c].Text)
	if wholeDays := math.Mod(n, day) == 0 && n <= usualDays*day; n >= 60_000 && math.Mod(n, 1000) == 0 && !wholeDays {
		d.notice(d.sources[c].Name + ` is read as seconds, but has values that look like milliseconds (3600000 is 41 days); ` +
			`pandas' to_json writes those unless it is given date_format="iso"`)
	}
}
