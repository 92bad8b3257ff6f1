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
	// maxWindow limits the memory that zstd uses, as the zstd command does.
	maxWindow = 128 << 20
	// parquetMagic includes the first byte of the Thrift structure that follows, so that no text matches it.
	parquetMagic = "PAR1\x15"
)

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
	// singleByte is set for encodings such as Windows-1252, in which almost any byte sequence is valid.
	singleByte bool
	compressed bool
}

// converted reports whether the text comes from a decoder.
func (t *text) converted() bool { return t.encoding != "" && !strings.EqualFold(t.encoding, "utf-8") }

// foreignFormat returns an error that names the format if r holds a binary format that users pass by mistake.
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
	case hasPrefix(r, "ARROW1\x00"), hasPrefix(r, "Obj\x01"):
		return errors.New("is an Arrow or Avro file: write it as Parquet, CSV or JSON lines" + orRaw)
	}
	return nil
}

// openText detects the compression and encoding of src. It reads no more than necessary, because the next byte of a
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
	name, from, err := encodingOf(r, o)
	if from != nil {
		r = bufio.NewReaderSize(transform.NewReader(r, from.NewDecoder()), readBuffer)
	}
	_, singleByte := from.(*charmap.Charmap)
	return &text{Reader: r, encoding: name, singleByte: singleByte, compressed: unpacked != nil}, err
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

// encodingOf returns the name of the text's encoding and, unless it is UTF-8, the encoding to decode from.
func encodingOf(r *bufio.Reader, o Options) (name string, from encoding.Encoding, err error) {
	switch {
	case hasPrefix(r, "\ufeff"):
		_, err = r.Discard(len("\ufeff"))
		return "UTF-8", nil, err
	case hasPrefix(r, "\xff\xfe\x00\x00"), hasPrefix(r, "\x00\x00\xfe\xff"):
		return "UTF-32", utf32.UTF32(utf32.BigEndian, utf32.ExpectBOM), nil
	case hasPrefix(r, "\xff\xfe"), hasPrefix(r, "\xfe\xff"):
		return "UTF-16", unicode.UTF16(unicode.BigEndian, unicode.ExpectBOM), nil
	case o.Encoding != "":
		from, err = htmlindex.Get(o.Encoding)
		if err != nil {
			from, err = ianaindex.IANA.Encoding(o.Encoding) // includes DOS code pages such as cp850
		}
		if err != nil || from == nil {
			err = fmt.Errorf("--encoding: %q is unknown; use a name such as windows-1252, latin1 or utf-16le", o.Encoding)
		}
		if from == unicode.UTF8 {
			from = nil // the decoder would silently replace invalid bytes
		}
		return o.Encoding, from, err
	case o.Format == Lines:
		return "", nil, nil // Lines keeps bytes unchanged
	}
	if head, _ := r.Peek(r.Buffered()); hasBinarySignature(head) {
		return "", nil, nil
	}
	// Text contains no NUL, so a NUL next to an ASCII character is half of a UTF-16 code unit.
	switch head, _ := r.Peek(2); {
	case len(head) < 2 || head[0] == 0 && head[1] == 0:
	case head[0] == 0:
		return "UTF-16", unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM), nil
	case head[1] == 0:
		return "UTF-16", unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM), nil
	}
	return "", nil, nil
}

// check rejects a line that is not entirely valid text. If one byte is wrong, the others may be too.
func (t *text) check(line []byte) error {
	switch {
	case !utf8.Valid(line):
		return t.encodingError()
	case bytes.IndexByte(line, 0) >= 0:
		return errors.New("has a NUL byte; if it is UTF-16, use --encoding utf-16le")
	case t.converted() && bytes.Contains(line, []byte("\ufffd")): // the decoder's replacement for invalid input
		return t.encodingError()
	}
	return nil
}

func (t *text) encodingError() error {
	if t.converted() {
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
