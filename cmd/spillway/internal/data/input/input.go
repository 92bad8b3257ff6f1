// Package input splits a stream into records, each of which becomes one message. It reads lines, JSON, CSV and Parquet
// rows, deb822 stanzas, or the whole stream as a single record.
//
// The readers accept arbitrary bytes, and their memory use is bounded by the maximum record size. A record that is
// malformed or too large yields a *BadRecord error with its line number, and reading continues after it if the format
// allows. Any other error ends the stream. Check finds errors that affect a whole file before any record is used.
//
// All text formats except Raw are decompressed and converted to UTF-8 first (text.go). Lines keeps the bytes as they
// are, unless a byte order mark or Options.Encoding specifies an encoding. Messages in JSON, CSV and Parquet share one
// decoder (decode.go), so a column has the same meaning in all three.
//
// The package does not repair bad records, apart from trailing commas in JSON, and does not guess which legacy encoding
// a text without a byte order mark uses.
package input

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Format defines how a stream is split into records.
type Format string

// The formats.
const (
	// Auto detects the format from the file name and the first bytes.
	Auto Format = "auto"
	// Lines reads one record per line, without the line ending. Blank lines are skipped.
	Lines Format = "lines"
	// JSONL reads one JSON value per line. Blank lines are skipped. Once a value spans several lines, the rest of the
	// input is read as JSON.
	JSONL Format = "jsonl"
	// JSON reads JSON values in any layout. Each element of a top-level array is a record.
	JSON Format = "json"
	// CSV reads each row as a JSON object of strings. The first row below any title holds the column names.
	CSV Format = "csv"
	// Deb822 reads stanzas of "Field: value" lines, separated by blank lines.
	Deb822 Format = "deb822"
	// Raw reads the whole stream as one record.
	Raw Format = "raw"
	// Messages reads one Message per line.
	Messages Format = "messages"
	// Table reads one Message per CSV row. The first row below any title holds the column names. Only import uses it.
	Table Format = "table"
	// Parquet reads one Message per row. Only import uses it, and it requires Concat.
	Parquet Format = "parquet-messages"
	// ParquetRows reads each row of a Parquet file as a JSON object. It requires Concat.
	ParquetRows Format = "parquet"
)

// IsParquet reports whether f reads Parquet files, which need random access.
func (f Format) IsParquet() bool { return f == Parquet || f == ParquetRows }

// Formats returns the format names, for help texts and errors.
func Formats() []string {
	return []string{string(Auto), string(Lines), string(JSONL), string(JSON), string(CSV), string(ParquetRows), string(Deb822), string(Raw), string(Messages)}
}

// ParseFormat parses the name of a format.
func ParseFormat(s string) (Format, error) {
	if slices.Contains(Formats(), s) {
		return Format(s), nil
	}
	return "", fmt.Errorf("unknown format %q: use one of %s", s, strings.Join(Formats(), ", "))
}

// Record is the input for one message. Its slices are valid until the next call to Next.
type Record struct {
	Body []byte
	// Key is empty if the input has none.
	Key []byte
	// Headers, Delay, TTL and DedupID are set only by the formats that hold a Message.
	Headers map[string]string
	Delay   *time.Duration
	TTL     time.Duration
	DedupID string
	// Line is the 1-based line on which the record starts.
	Line int

	// The import journal stores a checksum of the JSON encoding of records. The fields below are excluded from it, so
	// that journals written by earlier versions stay valid.

	// Visible and Expires are set if the input has an absolute time instead of a Delay or TTL.
	Visible time.Time `json:"-"`
	Expires time.Time `json:"-"`
	// Scheduled says that the record is a listed delayed message, whose Visible must be kept exactly.
	Scheduled bool `json:"-"`
	// Source is the message's ID in the topic it was exported from, if any.
	Source queue.MessageID `json:"-"`
	// File is the File.Name of the record's file.
	File string `json:"-"`
}

// ErrTruncated is the error for truncated compressed input.
var ErrTruncated = errors.New("the compressed input is truncated: was it copied completely?")

// Reader reads records in order. Next returns io.EOF at the end.
type Reader interface {
	Next(*Record) error
}

// BadRecord is the error for a record that was skipped. Reading can continue after it.
type BadRecord struct {
	Line int
	Err  error
	// Lost is the number of skipped lines, each of which may have been a record. It is 0 if only this record was
	// skipped.
	Lost int
	// Incomplete is set if the input ends inside the record, and so may be truncated.
	Incomplete bool
}

// incomplete sets Incomplete on a *BadRecord. It returns other errors unchanged.
func incomplete(err error) error {
	if bad, ok := errors.AsType[*BadRecord](err); ok {
		bad.Incomplete = true
	}
	return err
}

// skippedLines returns the error for lines first through last, which could not be split into records.
func skippedLines(first, last int, why string) error {
	if last == first {
		return &BadRecord{Line: first, Err: errors.New(why)}
	}
	return &BadRecord{Line: first, Err: fmt.Errorf("%s: lines %d to %d were not read", why, first, last), Lost: last - first + 1}
}

// Error returns the message, prefixed with the line number.
func (e *BadRecord) Error() string { return fmt.Sprintf("line %d: %v", e.Line, e.Err) }

// Unwrap returns the underlying error.
func (e *BadRecord) Unwrap() error { return e.Err }

// Options configures a reader.
type Options struct {
	// Format defaults to Lines. When the default applies and the input looks like a format whose records Lines would
	// split incorrectly, Looks (if set) is called with that format. The default and Auto reject binary data.
	Format Format
	Looks  func(Format)
	// Name is the file name. Auto considers it before the content.
	Name string
	// Encoding is the HTML name of the encoding of text without a byte order mark. It defaults to UTF-8.
	Encoding string
	// Key selects the record's key: "$.path" for JSON, a column for CSV and Parquet, and fields separated by "|" for
	// Deb822. If it is empty, records have no key.
	Key string
	// BodyColumn, if set, names the column of CSV or ParquetRows that is the body, instead of the whole row.
	BodyColumn string
	// HeaderLine is the 1-based line of a CSV file's header. By default a title above the header is detected.
	HeaderLine int
	// ReadAhead is set if the whole input is available, so that reading ahead cannot delay a record.
	ReadAhead bool
	// Delimiter separates CSV columns. By default it is detected from the first row.
	Delimiter rune
	// MaxRecordBytes limits the size of a record. It defaults to queue.MaxInlineMessageBytes.
	MaxRecordBytes int
	// Zone applies to times without a time zone. It defaults to UTC.
	Zone *time.Location
	// Notice, if set, is called when the reader assumes or ignores something. The same notice may repeat for each file.
	Notice func(string)
	// EmptyRow, if set, is called for each CSV row that is skipped because all its values are empty. Such rows are not
	// bad records, because that would shift the record numbers in journals written by earlier versions.
	EmptyRow func(file string, line int)
	// TrailingRows, if set, is called at the end of a CSV file with the number of those rows that no value followed.
	TrailingRows func(count int)
	// Resumable makes Check accept a truncated file, because the run can be resumed with the complete one.
	Resumable bool

	// backslashEscapes is set by Check for CSV that escapes quotes with a backslash.
	backslashEscapes bool
	partition        []partitionValue
}

func (o Options) notify(text string) {
	if o.Notice != nil {
		o.Notice(text)
	}
}

func (o Options) withDefaultLimit() Options {
	if o.MaxRecordBytes <= 0 {
		o.MaxRecordBytes = queue.MaxInlineMessageBytes
	}
	return o
}

// New returns a reader that stops when ctx is done, even while it is blocked on r. It fails on invalid options, on a
// read error, or if the start of the input is invalid. It may return io.EOF for empty input.
func New(ctx context.Context, r io.Reader, o Options) (Reader, error) {
	o = o.withDefaultLimit()
	if o.Format == Raw {
		return &raw{src: Interruptible(ctx, r), limit: o.MaxRecordBytes}, nil
	}
	text, o, err := prepareText(ctx, r, o)
	if err != nil {
		return nil, err
	}
	return newReader(text, o)
}

// prepareText opens a text and returns the options with its format resolved.
func prepareText(ctx context.Context, r io.Reader, o Options) (*text, Options, error) {
	given := o.Format != ""
	if !given {
		o.Format = Lines
	}
	text, err := openText(Interruptible(ctx, r), o)
	if err != nil {
		return nil, o, err
	}
	assumed := !given || o.Format == Auto
	if o.Format == Auto {
		o.Format = detect(o.Name, text.Reader)
	}
	switch {
	case o.Format != Lines:
		err = rejectLeadingNUL(text.Reader)
	case assumed && text.encoding == "":
		err = rejectBinary(text.Reader, o.ReadAhead)
	}
	if err != nil {
		return nil, o, err
	}
	if !given && o.Looks != nil {
		if f := detect(o.Name, text.Reader); f != Lines && f != JSONL {
			o.Looks(f)
			return text, o, nil
		}
	}
	if assumed && o.Format == Lines && o.Looks != nil && o.ReadAhead && startsWithCSVHeader(text) {
		o.Looks(CSV)
	}
	return text, o, nil
}

func newReader(text *text, o Options) (Reader, error) {
	src := &lineReader{src: text, limit: o.MaxRecordBytes, binary: o.Format == Lines && text.encoding == ""}
	switch o.Format {
	case Lines:
		if o.Key != "" {
			return nil, errors.New("--key needs --format jsonl, json, csv, parquet or deb822: a plain line has no fields")
		}
		src.onlyLF = src.binary && !endsLinesWithCR(text.Reader)
		return &lines{src: src}, nil
	case JSONL, JSON:
		rule, err := keyOfJSON(o.Key)
		if err != nil {
			return nil, err
		}
		if o.Format == JSON {
			return &jsonReader{src: text, limit: o.MaxRecordBytes, rule: rule, line: 1}, nil
		}
		return &lines{src: src, json: true, rule: rule}, nil
	case CSV:
		rows, err := newCSV(src, o)
		if err != nil {
			return nil, err
		}
		return rows, nil
	case Deb822:
		return newDeb822(src, o)
	case Messages:
		if o.Key != "" {
			return nil, errors.New("--key: with --format messages each message has its own key")
		}
		return newMessages(src, o), nil
	case Table:
		return newTable(src, o)
	}
	return nil, fmt.Errorf("unknown format %q", o.Format)
}

// raw reads the whole stream as one record.
type raw struct {
	src   io.Reader
	limit int
	done  bool
}

// Next implements Reader.
func (r *raw) Next(rec *Record) error {
	if r.done {
		return io.EOF
	}
	r.done = true
	body, err := io.ReadAll(io.LimitReader(r.src, int64(r.limit)+1))
	switch {
	case err != nil:
		return err
	case len(body) > r.limit:
		return &BadRecord{Line: 1, Err: tooLong(r.limit)}
	}
	*rec = Record{Body: body, Line: 1}
	return nil
}

// TooLongError is the cause of a BadRecord that exceeds Options.MaxRecordBytes.
type TooLongError struct{ limit int }

// Error names the limit and its flag.
func (e *TooLongError) Error() string {
	return fmt.Sprintf("is longer than %d bytes (--max-record)", e.limit)
}

func tooLong(limit int) error { return &TooLongError{limit} }
