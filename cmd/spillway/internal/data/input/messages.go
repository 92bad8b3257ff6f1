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
	"github.com/spillway-mq/spillway/internal/transport/sqsimport"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// HeaderCreated is the header that holds the original creation time of an imported message.
const HeaderCreated = sqsimport.HeaderCreated

// Message is the JSON form of a message that consume and peek print and the Messages format reads, one per line.
// Producing it again keeps key, body, headers and dedup_id, and turns created_at into a header.
type Message struct {
	wire.Message
	// Topic and Subscription are set only by a consumer of several subscriptions.
	Topic        string `json:"topic,omitempty"`
	Subscription string `json:"subscription,omitempty"`
	// Position is set only by read --show-position.
	Position string `json:"position,omitempty"`
	// Delay and TTL are the seconds that remained when the message was printed. Without a TTL, the topic's default
	// applies.
	Delay *float64 `json:"delay,omitempty"`
	TTL   *float64 `json:"ttl,omitempty"`
}

func withName(headers map[string]string, name string) map[string]string {
	named := map[string]string{}
	maps.Copy(named, headers)
	named[queue.HeaderName] = name
	return named
}

// NewMessage converts a received message and its body to a Message. The remaining delay and TTL are measured from now.
func NewMessage(m *client.Received, body []byte, now time.Time) *Message {
	timeOf := func(t time.Time) wire.Time { return wire.Time(queue.MillisOf(t)) }
	// The TTL is at least a millisecond, so that a message that expired after it was read is not imported without a
	// TTL.
	left := func(t time.Time, minimum time.Duration) *float64 {
		return client.Of(max(t.Sub(now).Round(time.Millisecond), minimum).Seconds())
	}
	out := &Message{Message: wire.Message{
		DelayedID: m.DelayedID, Version: m.Version, Headers: m.Headers(), DedupID: m.DedupID, Attempt: m.Attempt,
		CreatedAt: timeOf(m.Created), VisibleAt: timeOf(m.Visible), ExpiresAt: timeOf(m.Expires), ClaimExpiresAt: timeOf(m.ClaimExpires),
	}, Delay: left(m.Visible, 0)}
	if m.Named { // as a header, it fits every format, and older versions accept it
		out.Headers = withName(out.Headers, m.DedupID)
	}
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
	case len(body) == 0 && m.Size > 0: // not fetched; the size lets an import say so
		out.Size = &m.Size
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

// messages reads one Message per line. If the input starts with an array or a multi-line value, it accepts any layout.
type messages struct {
	src     *lineReader
	values  *jsonReader
	decoder decoder
	// columns caches the column of each field name seen so far. fields is reused for each line.
	columns map[string]column
	fields  map[string]json.RawMessage
	parsed  int
}

// newMessages raises the line limit above the body limit: JSON needs up to six characters per byte, and there are other
// fields.
func newMessages(src *lineReader, o Options) *messages {
	src.limit = 6 * (o.MaxRecordBytes + queue.MaxHeadersBytes + queue.MaxKeyBytes + 4096)
	m := &messages{src: src, decoder: decoder{options: o}, columns: make(map[string]column)}
	if first := bytes.TrimSpace(firstLine(src.src.Reader)); bytes.HasPrefix(first, []byte("[")) || continues(first) {
		m.values = &jsonReader{src: src.src, limit: src.limit, line: 1}
	}
	return m
}

// next returns the next text to parse as a message, and its line number.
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
		line = bytes.TrimSpace(line)
		if len(line) == 0 && bad == nil {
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
		return fmt.Errorf("is not a message in the format of consume --output json: %w", cmp.Or(jsonSyntaxError(line), errNoObject))
	}
	if _, claimed := r.fields["receipt"]; claimed { // in other lines, these fields would be a user's data
		delete(r.fields, "topic")
		delete(r.fields, "subscription")
	}
	if _, delayed := r.fields["delayed_id"]; delayed { // likewise
		delete(r.fields, "version")
	}
	if position := string(r.fields["position"]); position == "null" || strings.Contains(position, wire.SavedPositionSeparator) {
		delete(r.fields, "position") // from read --show-position; any other value would be a user's data
	}
	d := &r.decoder
	d.reset()
	clear(d.sources[:])
	for _, name := range slices.Sorted(maps.Keys(r.fields)) { // sorted, so that every line reports the same error
		c, err := r.column(name)
		if err != nil {
			return err
		}
		if c != columnIgnored && d.sources[c].Name != "" {
			return fmt.Errorf("the fields %q and %q are duplicates", d.sources[c].Name, name)
		}
		d.cells[c], d.sources[c].Name = jsonCell(r.fields[name]), name
	}
	if d.has(columnError) {
		var failure wire.Error
		_ = json.Unmarshal([]byte(d.cells[columnError].Text), &failure) // the record is bad either way
		return fmt.Errorf("is a message that could not be read when it was printed: %s", failure.Message)
	}
	if d.has(columnTruncated) && d.cells[columnTruncated].Text != "false" {
		return errors.New("has only the beginning of its body, because it was read with body_bytes")
	}
	r.parsed++
	if r.parsed == 1 && isPandasColumn(d.cells[columnBody]) {
		return errors.New(`has all bodies in one object by their row number: call pandas' to_json with orient="records"`)
	}
	return d.adjustPandasNumbers()
}

// isPandasColumn reports whether c looks like {"0": …, "1": …}. By default pandas writes a whole data frame as one
// object of such columns, which would otherwise be read as a single message.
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
	c, known = r.decoder.resolve(parquet.Column{Name: name})
	if !known {
		return c, &invalidValueError{name: strconv.Quote(name), err: errUnknownField}
	}
	const maxCached = 100 // a known name has unlimited spellings
	if len(r.columns) < maxCached {
		r.columns[name] = c
	}
	return c, nil
}

var errUnknownField = unknownColumn(" (spillway produce --format jsonl sends whole lines)")

// adjustPandasNumbers handles numbers written by pandas' to_json. It writes an integer column with missing values as
// floats, so the key 7.0 becomes 7, as it does for --key. By default it also writes times and durations in
// milliseconds. The unit of a time can be inferred from its magnitude, but the unit of a duration cannot.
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
				return fmt.Errorf(`%s may be seconds or milliseconds where times are numbers: add the unit, as in "60s", or call pandas' to_json with date_format="iso"`, value.Text)
			})
		}
	}
	return nil
}

// noticeMilliseconds warns about a number of seconds that is more plausible as milliseconds: a multiple of 1000 that is
// at least 60000, unless it is a whole number of days up to usualDays.
func (d *decoder) noticeMilliseconds(c column) {
	const day, usualDays = 24 * 60 * 60, 90
	if d.cells[c].Kind != parquet.Number {
		return
	}
	n, _ := secondsOf(d.cells[c].Text)
	if wholeDays := math.Mod(n, day) == 0 && n <= usualDays*day; n >= 60_000 && math.Mod(n, 1000) == 0 && !wholeDays {
		d.notice(d.sources[c].Name + ` is read as seconds, but has values that look like milliseconds (3600000 is 41 days); ` +
			`pandas' to_json writes milliseconds unless it is called with date_format="iso"`)
	}
}
