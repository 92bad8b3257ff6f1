package input

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"unicode/utf8"
)

const (
	// sampleRecords is the number of records that Check parses in a JSON or deb822 file. Parsing the whole file twice
	// would halve the throughput.
	sampleRecords = 10_000
	// minMajority is the minimum number of bad records for a file to be rejected because most of its records are bad.
	minMajority = 10
)

// FileError is an error in the input as a whole. Reading such an input anyway would send some records and skip others,
// and a second run with the corrected input would send the first group again.
type FileError struct{ Err error }

// Error returns the message of the underlying error.
func (e *FileError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *FileError) Unwrap() error { return e.Err }

// Check validates files before anything is sent, and returns the options with which they must be read. It returns a
// *FileError for
//
//   - text whose encoding does not match the options,
//   - a column with several values that cannot be converted (in Parquet, even one),
//   - input in which most records are bad,
//   - compressed data that is corrupt, or that is truncated while Options.Resumable is not set.
//
// Other errors are the same as for New. Isolated bad records are not an error: the reader reports and skips them.
func Check(ctx context.Context, files []File, o Options) (Options, error) {
	if o.Format == Raw {
		return o, nil
	}
	found, err := examine(ctx, files, o)
	if err == nil && found.malformed > 0 && found.backslashCSV {
		escaped := o
		escaped.backslashEscapes = true
		if again, err := examine(ctx, files, escaped); err == nil && again.malformed == 0 {
			o, found = escaped, again
			o.notify(`a backslash within quotes escapes the next character, as Spark writes CSV`)
		}
	}
	if err != nil {
		return o, err
	}
	return o, found.err()
}

// findings holds the results of one validation pass over the files.
type findings struct {
	// unit is "line" or "row".
	unit string
	// records counts all parsed records. malformed counts the bad ones whose error is not about a column's value.
	records, malformed int
	firstMalformed     *BadRecord
	// byColumn holds the first bad record of each column. repeated is the first of them that invalidates its whole
	// column.
	byColumn     map[string]*BadRecord
	repeated     *BadRecord
	backslashCSV bool
	// mismatched counts the CSV rows that do not have the columns of the header.
	mismatched int
}

func (f *findings) err() error {
	switch {
	case f.repeated != nil:
		return &FileError{fmt.Errorf("%s %d: %w", f.unit, f.repeated.Line, f.repeated.Err)}
	case f.mismatched > 1 && f.mismatched == f.records, f.mismatched >= minMajority && 2*f.mismatched > f.records:
		return &FileError{fmt.Errorf("%d of %d rows do not match the header: %w; if the header is in another line, use --header-line",
			f.mismatched, f.records, f.firstMalformed)}
	case f.malformed >= minMajority && 2*f.malformed > f.records:
		return &FileError{fmt.Errorf("%d of %d records cannot be read; the first is in %s %d: %w",
			f.malformed, f.records, f.unit, f.firstMalformed.Line, f.firstMalformed.Err)}
	}
	return nil
}

func examine(ctx context.Context, files []File, o Options) (*findings, error) {
	o = o.withDefaultLimit()
	o.Notice, o.Looks, o.EmptyRow, o.TrailingRows = nil, nil, nil, nil // the actual read reports these
	found := &findings{unit: "line", byColumn: make(map[string]*BadRecord)}
	for i := range files {
		err := found.examineFile(ctx, &files[i], files[i].optionsFor(o))
		if errors.Is(err, io.ErrUnexpectedEOF) { // before the first record
			err = ErrTruncated
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, files[i].annotate(err)
		}
	}
	return found, nil
}

func (f *findings) examineFile(ctx context.Context, file *File, o Options) error {
	ctx, release := context.WithCancel(ctx)
	defer release()
	content, err := file.open(ctx)
	if err != nil {
		return err
	}
	if !o.Format.IsParquet() {
		return f.examineText(ctx, file, content, o)
	}
	f.unit = "row"
	r, err := openParquet(content, content.Size(), o)
	if err != nil {
		return err
	}
	return f.parse(ctx, file, r, math.MaxInt)
}

func (f *findings) examineText(ctx context.Context, file *File, content *io.SectionReader, o Options) error {
	text, o, err := prepareText(ctx, content, o)
	anyBytes := o.Format == Lines && text != nil && text.encoding == ""
	if err != nil || anyBytes && !text.compressed {
		return err
	}
	scan := &encodingScan{converted: text.converted}
	text.Reader = bufio.NewReaderSize(io.TeeReader(text.Reader, scan), readBuffer)
	r, err := newReader(text, o)
	if err != nil {
		return err
	}
	limit, isCSV := sampleRecords, o.Format == CSV || o.Format == Table
	if isCSV {
		limit = math.MaxInt
	}
	if err = f.parse(ctx, file, r, limit); err == nil {
		_, err = io.Copy(io.Discard, text)
	}
	f.backslashCSV = f.backslashCSV || isCSV && scan.backslash
	switch truncated := errors.Is(err, io.ErrUnexpectedEOF); {
	case truncated && !o.Resumable:
		return &FileError{ErrTruncated}
	case err != nil && !truncated && text.compressed && ctx.Err() == nil:
		return &FileError{err}
	case err != nil && !truncated:
		return err
	case !anyBytes && scan.wrongEncoding(truncated):
		return &FileError{fmt.Errorf("line %d %w", cmp.Or(scan.firstInvalid, scan.newlines+1), text.encodingError())}
	case text.singleByte && isUTF8(ctx, io.NewSectionReader(content, 0, content.Size())):
		return &FileError{fmt.Errorf("is UTF-8, and --encoding %s would garble its characters: leave that flag out", o.Encoding)}
	}
	return nil
}

// parse reads up to limit records and counts the bad ones.
func (f *findings) parse(ctx context.Context, file *File, r Reader, limit int) error {
	var rec Record
	for range limit {
		err := file.annotate(r.Next(&rec))
		bad, isBad := errors.AsType[*BadRecord](err)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, io.EOF):
			return nil
		case err != nil && !isBad:
			return err
		}
		f.records++
		if errors.As(err, new(mismatchError)) {
			f.mismatched++
		}
		if column, ok := errors.AsType[*invalidValueError](err); ok {
			first, again := f.byColumn[column.name]
			if !again {
				first, f.byColumn[column.name] = bad, bad
			}
			if again || column.typ != "" { // a single bad value in a text file may be just a typo
				f.repeated = cmp.Or(f.repeated, first)
			}
		} else if isBad {
			f.malformed += max(bad.Lost, 1)
			f.records += max(bad.Lost, 1) - 1
			f.firstMalformed = cmp.Or(f.firstMalformed, bad)
		}
	}
	return nil
}

// isUTF8 reports whether a file is valid UTF-8 with non-ASCII characters. Text in another encoding practically never
// is.
func isUTF8(ctx context.Context, content io.Reader) bool {
	text, _, err := prepareText(ctx, content, Options{Format: Lines})
	scan := new(encodingScan)
	for err == nil && scan.invalidLines == 0 {
		_, err = io.CopyN(scan, text, readBuffer)
	}
	return errors.Is(err, io.EOF) && scan.invalidLines == 0 && scan.nonASCII
}

// encodingScan validates the UTF-8 that is written to it.
type encodingScan struct {
	// converted is set if the text comes from a decoder, which has replaced invalid input with U+FFFD.
	converted bool
	// newlines counts the line ends so far. firstInvalid and lastInvalid are line numbers.
	newlines, invalidLines, firstInvalid, lastInvalid int
	nonASCII, backslash                               bool
	// partial holds the first bytes of a character that the next write completes.
	partial []byte
}

// Write implements io.Writer.
func (s *encodingScan) Write(p []byte) (int, error) {
	rest := p
	if len(s.partial) > 0 {
		rest, s.partial = slices.Concat(s.partial, p), nil
	}
	s.backslash = s.backslash || bytes.IndexByte(p, '\\') >= 0
	for i := 0; i < len(rest); i++ {
		if c := rest[i]; c < utf8.RuneSelf {
			if c == '\n' {
				s.newlines++
			}
			continue
		}
		if !utf8.FullRune(rest[i:]) {
			s.partial = bytes.Clone(rest[i:])
			break
		}
		r, size := utf8.DecodeRune(rest[i:])
		i += size - 1
		if r != utf8.RuneError || size > 1 && !s.converted {
			s.nonASCII = true
		} else if line := s.newlines + 1; line != s.lastInvalid {
			s.invalidLines++
			s.firstInvalid, s.lastInvalid = cmp.Or(s.firstInvalid, line), line
		}
	}
	return len(p), nil
}

// wrongEncoding reports whether the text is in another encoding. A single invalid line is tolerated if other non-ASCII
// characters confirm the encoding. Truncated text may end in the middle of a character.
func (s *encodingScan) wrongEncoding(truncated bool) bool {
	return s.invalidLines > 1 || !s.nonASCII && (s.invalidLines == 1 || len(s.partial) > 0 && !truncated)
}
