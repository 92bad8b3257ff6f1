package export

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Format is the file format of an export.
type Format string

// The supported formats.
const (
	JSONL   Format = "jsonl"
	CSV     Format = "csv"
	Parquet Format = "parquet"
)

// Form is a format and its compression.
type Form struct {
	Format Format
	// Pack is the compression: gz, zst or empty.
	Pack string
}

func (f Form) String() string { return strings.TrimSuffix(string(f.Format)+"."+f.Pack, ".") }

// FormOf detects the form from the extension of a file name. A non-empty format overrides the detected format.
func FormOf(name, format string) (f Form, err error) {
	name = strings.ToLower(path.Base(strings.ReplaceAll(name, `\`, "/")))
	for _, pack := range []string{"gz", "zst"} {
		if rest, ok := strings.CutSuffix(name, "."+pack); ok {
			name, f.Pack = rest, pack
		}
	}
	ext := strings.TrimPrefix(path.Ext(name), ".")
	if format != "" {
		ext = format
	}
	switch ext {
	case "jsonl", "ndjson", "json", "":
		f.Format = JSONL
	case "csv":
		f.Format = CSV
	case "parquet":
		f.Format = Parquet
		if f.Pack != "" {
			return f, fmt.Errorf("a Parquet file has built-in compression: remove the .%s extension", f.Pack)
		}
	default:
		if format != "" {
			return f, fmt.Errorf("%q is not one of jsonl, parquet, csv", format)
		}
		return f, fmt.Errorf("cannot detect the format from the extension .%s: use --format jsonl, parquet or csv", ext)
	}
	return f, nil
}

// encoder writes messages in one format.
type encoder interface {
	write(m *client.Received, body []byte) error
	close() error
}

// part is a piece of the output that can be decoded independently: each part is its own compressed stream.
type part struct {
	out        bytes.Buffer
	compressor io.WriteCloser // nil if the output is uncompressed
	encoder
}

// newPart starts a part. Remaining delays and TTLs are relative to began.
func newPart(f Form, first bool, began time.Time) (*part, error) {
	p := &part{}
	w := io.Writer(&p.out)
	var err error
	switch f.Pack {
	case "gz":
		p.compressor = gzip.NewWriter(w)
	case "zst":
		// With more concurrency, the timing of writes, and therefore part boundaries, would depend on machine load.
		p.compressor, err = zstd.NewWriter(w, zstd.WithEncoderConcurrency(1))
	}
	if p.compressor != nil {
		w = p.compressor
	}
	if err != nil {
		return nil, err
	}
	switch f.Format {
	case CSV:
		table, err := input.NewTableWriter(w, !first)
		p.encoder = &tableEncoder{table, began}
		return p, err
	case Parquet:
		p.encoder = &rowEncoder{parquet.NewWriter(w)}
	default:
		lines := json.NewEncoder(w)
		lines.SetEscapeHTML(false)
		p.encoder = &lineEncoder{lines, began}
	}
	return p, nil
}

// end closes the part and returns its bytes.
func (p *part) end() ([]byte, error) {
	err := p.close()
	if p.compressor != nil {
		err = errors.Join(err, p.compressor.Close())
	}
	return p.out.Bytes(), err
}

type lineEncoder struct {
	lines *json.Encoder
	began time.Time
}

func (e *lineEncoder) write(m *client.Received, body []byte) error {
	return e.lines.Encode(input.NewMessage(m, body, e.began))
}

func (*lineEncoder) close() error { return nil }

type tableEncoder struct {
	table *input.TableWriter
	began time.Time
}

func (e *tableEncoder) write(m *client.Received, body []byte) error {
	return e.table.Write(input.NewMessage(m, body, e.began))
}

func (e *tableEncoder) close() error { return e.table.Flush() }

type rowEncoder struct{ rows *parquet.Writer }

func (e *rowEncoder) write(m *client.Received, body []byte) error {
	if body == nil {
		body = []byte{}
	}
	return e.rows.Write(&queue.Row{
		Segment: m.ID.Segment, Offset: m.ID.Offset, Key: m.Key, Body: body, Size: int64(len(body)), Headers: m.Headers(),
		Created: queue.MillisOf(m.Created), Visible: queue.MillisOf(m.Visible), Expires: queue.MillisOf(m.Expires),
	})
}

func (e *rowEncoder) close() error { return e.rows.Close() }
