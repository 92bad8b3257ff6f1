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
	// sampleRecords is how many records of a JSON or deb822 file are parsed. Parsing all of them twice would halve the speed.
	sampleRecords = 10_000
	// minMajority is the number of bad records from which a majority of them is a fault of the file.
	minMajority = 10
)

// FileFault is a fault of the input as a whole. Reading the input all the same would send some records and skip others, and a
// second run with the corrected input would then send the former again.
type FileFault struct{ Err error }

// Error is the cause's text.
func (e *FileFault) Error() string { return e.Err.Error() }

// Unwrap gives the cause.
func (e *FileFault) Unwrap() error { return e.Err }

// Check reads files before anything is sent, and returns the options with which they must be read. The error is a *FileFault for
//
//   - text in another encoding than the options say,
//   - a column with several values that cannot be converted, or in Parquet with any,
//   - records of which most are bad,
//   - compressed data that is damaged, or cut off unless Options.Resumable is set.
//
// Other errors are those of New. Single bad records are no error: the reader reports and skips them.
func Check(ctx context.Context, files []File, o Options) (Options, error) {
	if o.Format == Raw {
		return o, nil
	}
	found, err := examine(ctx, files, o)
	if err == nil && found.malformed > 0 && found.backslashCSV {
		escaped := o
		escaped.backslashEscapes = true
		if again, err := examine(ctx, files, escaped); err == nil && again.malformed == 0 {
			if o, found = escaped, again; o.Notice != nil {
				o.Notice(`a backslash within quotes escapes the next character, as Spark writes CSV`)
			}
		}
	}
	if err != nil {
		return o, err
	}
	return o, found.fault()
}

// findings are what a pass over the files has counted.
type findings struct {
	// unit is "line" or "row".
	unit string
	// records counts all that were parsed; malformed those that are bad for another reason than the value of a column.
	records, malformed int
	firstMalformed     *BadRecord
	// byColumn has the first bad record of each column; repeated is one of these whose column is at fault.
	byColumn     map[string]*BadRecord
	repeated     *BadRecord
	backslashCSV bool
}

func (f *findings) fault() error {
	switch {
	case f.repeated != nil:
		return &FileFault{fmt.Errorf("%s %d: %w", f.unit, f.repeated.Line, f.repeated.Err)}
	case f.malformed >= minMajority && 2*f.malformed > f.records:
		return &FileFault{fmt.Errorf("%d of %d records cannot be read; the first is in %s %d: %w",
			f.malformed, f.records, f.unit, f.firstMalformed.Line, f.firstMalformed.Err)}
	}
	return nil
}

func examine(ctx context.Context, files []File, o Options) (*findings, error) {
	o = o.withDefaultLimit()
	o.Notice, o.Looks, o.EmptyRow = nil, nil, nil // the reader will tell
	found := &findings{unit: "line", byColumn: make(map[string]*BadRecord)}
	for i := range files {
		err := found.examineFile(ctx, &files[i], files[i].optionsFor(o))
		if errors.Is(err, io.ErrUnexpectedEOF) { // before the first record
			err = ErrCutOff
		}
		if err != nil && !errors.Is(err, io.EOF) {
			return nil, files[i].locate(err)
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
	if o.Format != Parquet {
		return f.examineText(ctx, file, content, o)
	}
	f.unit = "row"
	r, err := newRows(content, content.Size(), o)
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
	scan := &encodingScan{converted: text.converted()}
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
	switch cutOff := errors.Is(err, io.ErrUnexpectedEOF); {
	case cutOff && !o.Resumable:
		return &FileFault{ErrCutOff}
	case err != nil && !cutOff && text.compressed && ctx.Err() == nil:
		return &FileFault{err}
	case err != nil && !cutOff:
		return err
	case !anyBytes && scan.misread(cutOff):
		return &FileFault{fmt.Errorf("line %d %w", cmp.Or(scan.firstInvalid, scan.newlines+1), text.encodingError())}
	case text.singleByte && isUTF8(ctx, io.NewSectionReader(content, 0, content.Size())):
		return &FileFault{fmt.Errorf("is UTF-8, and --encoding %s would garble its characters: leave that flag out", o.Encoding)}
	}
	return nil
}

// parse counts the bad ones of the first records.
func (f *findings) parse(ctx context.Context, file *File, r Reader, limit int) error {
	var rec Record
	for range limit {
		err := file.locate(r.Next(&rec))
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
		if column, ok := errors.AsType[*columnFault](err); ok {
			first, again := f.byColumn[column.name]
			if !again {
				first, f.byColumn[column.name] = bad, bad
			}
			if again || column.typ != "" { // a single value of a text file may be a typing error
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

// isUTF8 reports whether a file is valid UTF-8 and not only ASCII, which text in another encoding practically never is.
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
	// converted: the text comes from a decoder, which has replaced invalid input with U+FFFD.
	converted bool
	// newlines counts the line ends so far. firstInvalid and lastInvalid are line numbers.
	newlines, invalidLines, firstInvalid, lastInvalid int
	nonASCII, backslash                               bool
	// partial is the beginning of a character that the next write completes.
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

// misread tells another encoding from a single damaged line in a text whose other characters confirm the encoding.
// A text that is cut off may end within a character.
func (s *encodingScan) misread(cutOff bool) bool {
	return s.invalidLines > 1 || !s.nonASCII && (s.invalidLines == 1 || len(s.partial) > 0 && !cutOff)
}
