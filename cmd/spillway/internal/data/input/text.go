package input

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"unicode/utf8"

	"github.com/klauspost/compress/zstd"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/htmlindex"
	"golang.org/x/text/encoding/ianaindex"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"
	"golang.org/x/text/transform"
)

const (
	readBuffer = 256 << 10
	// maxWindow bounds the memory for zstd, as the program of that name does.
	maxWindow = 128 << 20
)

// interruptible reads r until ctx ends, even while a read waits for a terminal or an idle pipe.
func interruptible(ctx context.Context, r io.Reader) io.Reader {
	out, in := io.Pipe()
	context.AfterFunc(ctx, func() { _ = in.CloseWithError(context.Cause(ctx)) })
	go func() {
		_, err := io.Copy(in, r)
		_ = in.CloseWithError(err)
	}()
	return out
}

// text is an input as its format reads it: decompressed, and in UTF-8 without a byte order mark.
type text struct {
	*bufio.Reader
	// encoding is the one that a mark or an option has named; otherwise the bytes are as they came.
	encoding string
	// singleByte: the encoding is one such as Windows-1252, in which nearly any bytes are valid.
	singleByte bool
	compressed bool
}

// converted reports whether the text comes from a decoder.
func (t *text) converted() bool { return t.encoding != "" && !strings.EqualFold(t.encoding, "utf-8") }

// foreignFormat names the binary formats that users pass by mistake; nil for anything else.
func foreignFormat(r *bufio.Reader) error {
	const orRaw = " (spillway produce --format raw sends it as it is)"
	switch {
	case starts(r, "\xfd7zXZ\x00"):
		return errors.New("is compressed with xz: decompress it first, as in xz -dc FILE | spillway produce")
	case starts(r, "PK\x03\x04"):
		return errors.New("is a ZIP archive or a spreadsheet: save it as CSV or unpack it" + orRaw)
	case starts(r, "\xd0\xcf\x11\xe0"):
		return errors.New("is an Excel workbook or another Office file: save it as CSV" + orRaw)
	case starts(r, "PAR1\x15"):
		return errors.New("is a Parquet file: spillway import --format parquet reads it" + orRaw)
	case starts(r, "ARROW1\x00"), starts(r, "Obj\x01"):
		return errors.New("is an Arrow or Avro file: write it as Parquet, CSV or JSON lines" + orRaw)
	}
	return nil
}

// openText waits for no more of the input than it needs, as the next byte may take hours.
func openText(src io.Reader, o Options) (*text, error) {
	r := bufio.NewReaderSize(src, readBuffer)
	var unpacked io.Reader
	var err error
	switch {
	case starts(r, "\x1f\x8b\x08"):
		members := &members{src: r}
		unpacked, err = members, members.open()
	case starts(r, "\x28\xb5\x2f\xfd"):
		unpacked, err = zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxWindow(maxWindow))
	case starts(r, "BZh91AY&SY"):
		unpacked = bzip2.NewReader(r)
	}
	if err != nil {
		return nil, err
	}
	if unpacked != nil {
		r = bufio.NewReaderSize(unpacked, readBuffer)
	}
	if err := foreignFormat(r); err != nil {
		return nil, err
	}
	name, from, err := encodingOf(r, o)
	if from != nil {
		r = bufio.NewReaderSize(transform.NewReader(r, from.NewDecoder()), readBuffer)
	}
	_, singleByte := from.(*charmap.Charmap)
	return &text{Reader: r, encoding: name, singleByte: singleByte, compressed: unpacked != nil}, err
}

// members reads a gzip stream. The library's own way returns the end of a member only when the next one begins.
type members struct {
	gzip.Reader
	src *bufio.Reader
}

func (m *members) open() error {
	err := m.Reset(m.src)
	m.Multistream(false)
	return err
}

// Read implements io.Reader.
func (m *members) Read(p []byte) (int, error) {
	n, err := m.Reader.Read(p)
	if !errors.Is(err, io.EOF) {
		return n, err
	}
	if n == 0 {
		err = m.open() // io.EOF if there is none
		return 0, err
	}
	return n, nil
}

// encodingOf gives the encoding of a text, and what decodes it unless it is UTF-8.
func encodingOf(r *bufio.Reader, o Options) (name string, from encoding.Encoding, err error) {
	switch {
	case starts(r, "\ufeff"):
		_, err = r.Discard(len("\ufeff"))
		return "UTF-8", nil, err
	case starts(r, "\xff\xfe\x00\x00"), starts(r, "\x00\x00\xfe\xff"):
		return "UTF-32", utf32.UTF32(utf32.BigEndian, utf32.ExpectBOM), nil
	case starts(r, "\xff\xfe"), starts(r, "\xfe\xff"):
		return "UTF-16", unicode.UTF16(unicode.BigEndian, unicode.ExpectBOM), nil
	case o.Encoding != "":
		from, err = htmlindex.Get(o.Encoding)
		if err != nil {
			from, err = ianaindex.IANA.Encoding(o.Encoding) // which has those of DOS, such as cp850
		}
		if err != nil || from == nil {
			err = fmt.Errorf("--encoding: %q is not known; give one such as windows-1252, latin1 or utf-16le", o.Encoding)
		}
		if from == unicode.UTF8 {
			from = nil // which would replace what is not
		}
		return o.Encoding, from, err
	case o.Format == Lines:
		return "", nil, nil // its bytes stay as they are
	}
	// Text has no NUL, so one beside an ASCII character is half of a UTF-16 one.
	switch head, _ := r.Peek(2); {
	case len(head) < 2 || head[0] == 0 && head[1] == 0:
	case head[0] == 0:
		return "UTF-16", unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM), nil
	case head[1] == 0:
		return "UTF-16", unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM), nil
	}
	return "", nil, nil
}

// check rejects a line that is not text as a whole: where one byte is wrong, the others may be, too.
func (t *text) check(line []byte) error {
	switch {
	case !utf8.Valid(line):
		return t.encodingError()
	case bytes.IndexByte(line, 0) >= 0:
		return errors.New("has a NUL byte; if it is UTF-16, give --encoding utf-16le")
	case t.converted() && bytes.Contains(line, []byte("\ufffd")): // which the decoder puts for invalid input
		return t.encodingError()
	}
	return nil
}

func (t *text) encodingError() error {
	if t.converted() {
		return fmt.Errorf("has characters that are not %s", t.encoding)
	}
	return errors.New("is not UTF-8; if it is Latin-1 (Windows-1252), give --encoding latin1")
}

// starts reports whether the next bytes are those. It reads on only as long as they agree.
func starts(r *bufio.Reader, magic string) bool {
	for n := range len(magic) {
		head, _ := r.Peek(n + 1) // an error comes again at the next read
		if len(head) <= n || head[n] != magic[n] {
			return false
		}
	}
	return true
}

// firstLine is the first line that is not blank, with its end; or what the buffer holds of it.
func firstLine(r *bufio.Reader) []byte {
	for n := 1; ; n = r.Buffered() + 1 {
		_, err := r.Peek(n)
		head, _ := r.Peek(r.Buffered())
		line := bytes.TrimLeft(head, "\r\n")
		if end := bytes.IndexAny(line, "\r\n"); end >= 0 {
			return line[:end+1]
		}
		if err != nil {
			return line
		}
	}
}

// extension gives that of a file's name in lower case, without the one of its compression.
func extension(name string) (ext string, compressed bool) {
	name = strings.ToLower(strings.ReplaceAll(name, `\`, "/"))
	if ext = path.Ext(name); ext == ".gz" || ext == ".zst" || ext == ".bz2" {
		return path.Ext(strings.TrimSuffix(name, ext)), true
	}
	return ext, false
}

// ImportFormat gives the format of a file of messages by its name; format, if it is not empty, goes first. framed says that even
// a file without messages is not empty.
func ImportFormat(name, format string) (_ Format, framed bool, _ error) {
	ext, compressed := extension(name)
	switch cmp.Or(format, strings.TrimPrefix(ext, ".")) {
	case "jsonl", "ndjson", "json", "":
		return Messages, compressed, nil
	case "csv", "tsv", "tab":
		return Table, compressed, nil
	case "parquet", "parq", "pq":
		if compressed {
			return "", false, errors.New("a Parquet file is compressed in itself: decompress it first")
		}
		return Parquet, true, nil
	case "xlsx", "xlsm", "xls", "ods", "numbers":
		return "", false, errors.New("a spreadsheet cannot be imported: save it as CSV (in Excel: CSV UTF-8)")
	}
	if format != "" {
		return "", false, fmt.Errorf("%q is none of jsonl, parquet, csv", format)
	}
	return "", false, fmt.Errorf("the format cannot be told from the ending %s: give --format jsonl, parquet or csv", ext)
}

// detect finds out the format by the name of the file, or by the first line.
func detect(name string, r *bufio.Reader) Format {
	switch ext, _ := extension(name); ext {
	case ".jsonl", ".ndjson":
		return JSONL
	case ".json":
		return JSON
	case ".csv", ".tsv", ".tab":
		return CSV
	case ".deb822":
		return Deb822
	case ".txt", ".log":
		return Lines
	}
	line := bytes.TrimSpace(firstLine(r))
	field, _, _ := bytes.Cut(line, []byte(":"))
	switch {
	case bytes.HasPrefix(line, []byte("[{")), bytes.HasPrefix(line, []byte("[")) && continues(line):
		return JSON
	case bytes.HasPrefix(line, []byte("{")), bytes.HasPrefix(line, []byte("[")) && json.Valid(line):
		return JSONL
	case string(field) == "Package", string(field) == "Source": // another name with a colon may begin a log
		return Deb822
	}
	return Lines
}
