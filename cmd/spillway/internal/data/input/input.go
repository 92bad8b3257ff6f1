// Package input cuts a stream into messages: lines, JSON lines, CSV or Parquet rows, deb822 stanzas, or the
// whole stream as one.
//
// Vocabulary: a record is what becomes one message; a bad record is one that breaks its format or the
// size limit.
//
// Invariants: memory is bounded by the largest record allowed, whatever the input. A bad record costs
// an error that names its line, and the reader goes on behind it where the format lets it; the error
// says so by being a *BadRecord. Any other error ends the stream. Any bytes may be read.
//
// A text is read as it was meant, however it was saved: text.go stands in front of all formats but Raw. Of Lines the
// bytes stay as they are, unless a byte order mark or Options.Encoding names their encoding.
//
// Messages in JSON, CSV and Parquet go through one decoder (decode.go), so a column means the same in each. Check finds the faults
// of a whole file before any record is used.
//
// Non-goals: no guessing of what a bad record meant, or which encoding a text without a mark has.
package input

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Format is a way to cut a stream into records.
type Format string

// The formats.
const (
	// Auto looks at the name of the file and its first bytes.
	Auto Format = "auto"
	// Lines: a record is a line, without its end. Empty lines are skipped.
	Lines Format = "lines"
	// JSONL: a record is a line that holds one JSON value. Blank lines are skipped. Where a value continues on the next
	// line, the rest is read as JSON.
	JSONL Format = "jsonl"
	// JSON: a record is a JSON value in any layout, or an element of an array at the top.
	JSON Format = "json"
	// CSV: the first row names the columns; a record is a row as a JSON object of strings.
	CSV Format = "csv"
	// Deb822: a record is a stanza of "Field: value" lines; stanzas are set apart by blank lines.
	Deb822 Format = "deb822"
	// Raw: the whole stream is one record.
	Raw Format = "raw"
	// Messages: a record is a line that holds a Message.
	Messages Format = "messages"
	// Table: the first row names the columns; a record is a row that holds a Message. It is for import only.
	Table Format = "table"
	// Parquet: a record is a row that holds a Message. It is for import only, and needs Concat.
	Parquet Format = "parquet"
)

// Formats lists the names, for help and errors.
func Formats() []string {
	return []string{string(Auto), string(Lines), string(JSONL), string(JSON), string(CSV), string(Deb822), string(Raw), string(Messages)}
}

// ParseFormat reads the name of a format.
func ParseFormat(s string) (Format, error) {
	for _, f := range Formats() {
		if s == f {
			return Format(s), nil
		}
	}
	return "", fmt.Errorf("unknown format %q: give one of %s", s, strings.Join(Formats(), ", "))
}

// Record is one message. Its slices are valid until the next call of Next.
type Record struct {
	Body []byte
	// Key is empty where the input gives none.
	Key []byte
	// What follows comes from Messages only.
	Headers map[string]string
	Delay   *time.Duration
	TTL     time.Duration
	DedupID string
	// Line is where the record starts, from 1.
	Line int

	// The journal of an import holds a checksum of records in JSON. What follows stays out of it, so that the journals of
	// earlier versions remain valid.

	// Visible and Expires are set where the input gives a time instead of a Delay or a TTL.
	Visible time.Time `json:"-"`
	Expires time.Time `json:"-"`
	// Source is the ID that the message had in the topic that it was exported from, if any.
	Source queue.MessageID `json:"-"`
	// File is the File.Name of the record's file.
	File string `json:"-"`
}

// ErrCutOff is the fault of compressed input that has no end.
var ErrCutOff = errors.New("the compressed input ends too early: was it copied whole?")

// Reader reads records one after another. Next gives io.EOF at the end.
type Reader interface {
	Next(*Record) error
}

// BadRecord is the error of a record that was skipped; reading may go on.
type BadRecord struct {
	Line int
	Err  error
	// Lost is the number of lines that were skipped with it, each of which may have been a record; 0 for just this one.
	Lost int
	// Incomplete: the input ends within the record, so it may be cut off.
	Incomplete bool
}

// incomplete marks the error of a record within which the input ends. It returns other errors unchanged.
func incomplete(err error) error {
	if bad, ok := errors.AsType[*BadRecord](err); ok {
		bad.Incomplete = true
	}
	return err
}

// unread is the error for the lines first to last, which could not be told apart.
func unread(first, last int, why string) error {
	if last == first {
		return &BadRecord{Line: first, Err: errors.New(why)}
	}
	return &BadRecord{Line: first, Err: fmt.Errorf("%s: lines %d to %d were not read", why, first, last), Lost: last - first + 1}
}

// Error says where and what.
func (e *BadRecord) Error() string { return fmt.Sprintf("line %d: %v", e.Line, e.Err) }

// Unwrap gives the cause.
func (e *BadRecord) Unwrap() error { return e.Err }

// Options say how to read.
type Options struct {
	// Format is Lines unless set. Looks, if set, is then told the format that the input seems to have, if lines would cut its records.
	Format Format
	Looks  func(Format)
	// Name is that of the file, by which Auto goes first.
	Name string
	// Encoding is what the text is in if it has no byte order mark, by a name as in HTML; UTF-8 unless set.
	Encoding string
	// Key says where a record's key is: "$.path" for JSON, a column for CSV, a field or several
	// with "|" between for Deb822. Empty for none.
	Key string
	// Delimiter parts the columns of CSV; the one that the first row has unless set.
	Delimiter rune
	// MaxRecordBytes bounds a record; queue.MaxInlineMessageBytes unless set.
	MaxRecordBytes int
	// Zone is that of times that have none; UTC unless set.
	Zone *time.Location
	// Notice, if set, is told what the reader assumes or leaves out. It may be told the same for each file.
	Notice func(string)
	// EmptyRow, if set, is told of each CSV row that is left out because all its values are empty. Such rows are not reported as
	// bad records, since that would shift the record numbers in the journals of earlier versions.
	EmptyRow func(file string, line int)
	// Resumable: a run can be continued with the whole file, so Check accepts one that is cut off.
	Resumable bool

	// backslashEscapes is set by Check for CSV that escapes quotes with a backslash.
	backslashEscapes bool
	partition        []partitionValue
}

func (o Options) withDefaultLimit() Options {
	if o.MaxRecordBytes <= 0 {
		o.MaxRecordBytes = queue.MaxInlineMessageBytes
	}
	return o
}

// New makes a reader, which ends with ctx, even while it waits for r. The error is about the options, the beginning of the
// input, or reading it; io.EOF if there is none.
func New(ctx context.Context, r io.Reader, o Options) (Reader, error) {
	o = o.withDefaultLimit()
	if o.Format == Raw {
		return &raw{src: interruptible(ctx, r), limit: o.MaxRecordBytes}, nil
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
	text, err := openText(interruptible(ctx, r), o)
	if err != nil {
		return nil, o, err
	}
	if o.Format == Auto {
		o.Format = detect(o.Name, text.Reader)
	}
	if !given && o.Looks != nil {
		if f := detect(o.Name, text.Reader); f != Lines && f != JSONL {
			o.Looks(f)
		}
	}
	return text, o, nil
}

func newReader(text *text, o Options) (Reader, error) {
	src := &lineReader{src: text, limit: o.MaxRecordBytes, bytes: o.Format == Lines && text.encoding == ""}
	switch o.Format {
	case Lines:
		if o.Key != "" {
			return nil, errors.New("--key needs --format jsonl, json, csv or deb822: a plain line has no fields")
		}
		return &lines{src: src}, nil
	case JSONL, JSON:
		rule, err := keyOfJSON(o.Key)
		if err != nil {
			return nil, err
		}
		if o.Format == JSON {
			return &jsonValues{src: text, limit: o.MaxRecordBytes, rule: rule, line: 1}, nil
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
			return nil, errors.New("--key: with --format messages each message has its own")
		}
		return newMessages(src, o), nil
	case Table:
		return newTable(src, o)
	}
	return nil, fmt.Errorf("unknown format %q", o.Format)
}

// raw gives the whole stream once.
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

func tooLong(limit int) error {
	return fmt.Errorf("is longer than %d bytes (--max-record)", limit)
}
