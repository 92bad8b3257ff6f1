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
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

const (
	readBuffer = 256 << 10
	// maxWindow limits the memory that zstd uses, as the zstd command does.
	maxWindow = 128 << 20
	// parquetMagic includes the first byte of the Thrift structure that follows, so that no text matches it.
	parquetMagic = "PAR1\x15"
)

var errNUL = errors.New("has a NUL byte; if it is UTF-16, use --encoding utf-16le or utf-16be")

// Interruptible returns a reader of r that fails when ctx is done, even while blocked on a terminal or an idle pipe.
func Interruptible(ctx context.Context, r io.Reader) io.Reader {
	out, in := io.Pipe()
	context.AfterFunc(ctx, func() { _ = in.CloseWithError(context.Cause(ctx)) })
	go func() {
		_, err := io.Copy(in, r)
		_ = in.CloseWithError(err)
	}()
	return out
}

// text is the input after decompression and conversion to UTF-8, without a byte order mark.
type text struct {
	*bufio.Reader
	// encoding comes from a byte order mark or the options. If it is empty, the bytes are unchanged.
	encoding string
	// converted is set if the text comes from a decoder, which replaces invalid input with U+FFFD.
	converted bool
	// singleByte is set for encodings such as Windows-1252, in which almost any byte sequence is valid.
	singleByte bool
	compressed bool
}

// foreignFormat returns an error that names the format if r holds a format that users pass by mistake.
func foreignFormat(r *bufio.Reader) error {
	const orRaw = " (spillway produce --format raw sends it as it is)"
	switch {
	case hasPrefix(r, "\xfd7zXZ\x00"):
		return errors.New("is compressed with xz: decompress it first, as in xz -dc FILE | spillway produce" + orRaw)
	case hasPrefix(r, "PK\x03\x04"):
		return errors.New("is a ZIP archive or a spreadsheet: save it as CSV or unpack it" + orRaw)
	case hasPrefix(r, "\xd0\xcf\x11\xe0"):
		return errors.New("is an Excel workbook or another Office file: save it as CSV" + orRaw)
	case hasPrefix(r, parquetMagic):
		return errors.New("is a Parquet file: pass it as an uncompressed file, not through a pipe, with --format parquet" + orRaw)
	case hasPrefix(r, "\xff\xfe\x00\x00"), hasPrefix(r, "\x00\x00\xfe\xff"): // the first would pass for UTF-16
		return errors.New("is UTF-32: convert it first, as in iconv -f utf-32 -t utf-8 FILE" + orRaw)
	case hasPrefix(r, "ARROW1\x00"), hasPrefix(r, "Obj\x01"):
		return errors.New("is an Arrow or Avro file: write it as Parquet, CSV or JSON lines" + orRaw)
	}
	return nil
}

// openText decompresses and decodes src. It reads no more than necessary, because the next byte of a
// pipe may take hours to arrive.
func openText(src io.Reader, o Options) (*text, error) {
	r := bufio.NewReaderSize(src, readBuffer)
	var unpacked io.Reader
	var err error
	switch {
	case hasPrefix(r, "\x1f\x8b\x08"):
		members := &gzipMembers{src: r}
		unpacked, err = members, members.open()
	case hasPrefix(r, "\x28\xb5\x2f\xfd"):
		unpacked, err = zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true), zstd.WithDecoderMaxWindow(maxWindow))
	case hasPrefix(r, "BZh91AY&SY"):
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
	t := &text{Reader: r, encoding: o.Encoding, compressed: unpacked != nil}
	if err := t.decode(); err != nil {
		return nil, err
	}
	return t, nil
}

// decode makes t read UTF-8. A byte order mark overrides t.encoding. With neither, the bytes stay unchanged.
func (t *text) decode() error {
	switch { // the name serves the checks and their messages
	case hasPrefix(t.Reader, "\ufeff"):
		t.encoding = "UTF-8"
	case hasPrefix(t.Reader, "\xff\xfe"), hasPrefix(t.Reader, "\xfe\xff"):
		t.encoding = "UTF-16"
	case t.encoding == "":
		return nil
	}
	from, err := htmlindex.Get(t.encoding)
	if err != nil {
		return fmt.Errorf("--encoding: %q is unknown; use a name such as windows-1252, latin1 or utf-16le, "+
			"or convert the input to UTF-8 with iconv", t.encoding)
	}
	if from == unicode.UTF8 {
		from = encoding.Nop // the decoder would replace invalid bytes, which check must see
	}
	t.converted = from != encoding.Nop
	_, t.singleByte = from.(*charmap.Charmap)
	t.Reader = bufio.NewReaderSize(transform.NewReader(t.Reader, unicode.BOMOverride(from.NewDecoder())), readBuffer)
	return nil
}

// gzipMembers reads a multi-member gzip stream. gzip's multistream mode would hold back the end of each member until the
// next one starts.
type gzipMembers struct {
	gzip.Reader
	src *bufio.Reader
}

func (m *gzipMembers) open() error {
	err := m.Reset(m.src)
	m.Multistream(false)
	return err
}

// Read implements io.Reader.
func (m *gzipMembers) Read(p []byte) (int, error) {
	n, err := m.Reader.Read(p)
	if !errors.Is(err, io.EOF) {
		return n, err
	}
	if n == 0 {
		err = m.open() // io.EOF after the last member
		return 0, err
	}
	return n, nil
}

// check rejects a line that is not entirely valid text. If one byte is wrong, the others may be too.
func (t *text) check(line []byte) error {
	switch {
	case bytes.IndexByte(line, 0) >= 0:
		return errNUL
	case !utf8.Valid(line):
		return t.encodingError()
	case t.converted && bytes.Contains(line, []byte("\ufffd")): // the decoder's replacement for invalid input
		return t.encodingError()
	}
	return nil
}

func (t *text) encodingError() error {
	if t.converted {
		return fmt.Errorf("has characters that are not %s", t.encoding)
	}
	return errors.New("is not UTF-8; if it is Latin-1 (Windows-1252), use --encoding latin1")
}

// hasPrefix reports whether the unread input starts with magic. It stops reading at the first mismatch.
func hasPrefix(r *bufio.Reader, magic string) bool {
	for n := range len(magic) {
		head, _ := r.Peek(n + 1) // the next read returns the error again
		if len(head) <= n || head[n] != magic[n] {
			return false
		}
	}
	return true
}

// firstLine peeks at the first non-empty line, including its line ending, or at as much of it as fits in the buffer.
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

// extension returns the lower-case extension of a file name, ignoring a compression suffix.
func extension(name string) (ext string, compressed bool) {
	name = strings.ToLower(strings.ReplaceAll(name, `\`, "/"))
	ext = path.Ext(name)
	if ext == ".gz" || ext == ".zst" || ext == ".bz2" {
		return path.Ext(strings.TrimSuffix(name, ext)), true
	}
	return ext, false
}

// ImportFormat returns the format of a message file. A non-empty format overrides the file name. framed reports whether
// a file of this kind is non-empty even when it holds no messages.
func ImportFormat(name, format string) (_ Format, framed bool, _ error) {
	ext, compressed := extension(name)
	switch cmp.Or(format, strings.TrimPrefix(ext, ".")) {
	case "jsonl", "ndjson", "json", "":
		return Messages, compressed, nil
	case "csv", "tsv", "tab":
		return Table, compressed, nil
	case "parquet", "parq", "pq":
		if compressed {
			return "", false, errors.New("a Parquet file has built-in compression and cannot be read from a compressed file: decompress it first")
		}
		return Parquet, true, nil
	case "xlsx", "xlsm", "xls", "ods", "numbers":
		return "", false, errors.New("a spreadsheet cannot be imported: save it as CSV (in Excel: CSV UTF-8)")
	}
	if format != "" {
		return "", false, fmt.Errorf("%q is not one of jsonl, parquet, csv", format)
	}
	return "", false, fmt.Errorf("cannot detect the format from the extension %s: use --format jsonl, parquet or csv", ext)
}

// FormatOfName returns the text format that a file's extension implies, or "" if it implies none.
func FormatOfName(name string) Format {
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
	return ""
}

// detect infers the format from the file name, or else from the first line.
func detect(name string, r *bufio.Reader) Format {
	if format := FormatOfName(name); format != "" {
		return format
	}
	line := bytes.TrimSpace(firstLine(r))
	field, _, _ := bytes.Cut(line, []byte(":"))
	switch {
	case bytes.HasPrefix(line, []byte("[{")), bytes.HasPrefix(line, []byte("[")) && continues(line):
		return JSON
	case bytes.HasPrefix(line, []byte("{")), bytes.HasPrefix(line, []byte("[")) && json.Valid(line):
		return JSONL
	case string(field) == "Package", string(field) == "Source": // any other "name:" could be the start of a log line
		return Deb822
	}
	return Lines
}
