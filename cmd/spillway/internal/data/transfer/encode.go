package transfer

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

// Format is how messages are written.
type Format string

// The formats.
const (
	JSONL   Format = "jsonl"
	CSV     Format = "csv"
	Parquet Format = "parquet"
)

// Form is a format and how it is compressed.
type Form struct {
	Format Format
	// Pack is gz, zst or empty.
	Pack string
}

func (f Form) String() string { return strings.TrimSuffix(string(f.Format)+"."+f.Pack, ".") }

// FormOf finds out the form by the ending of a file's name; format, if it is not empty, goes first.
func FormOf(name, format string) (f Form, err error) {
	name = strings.ToLower(path.Base(strings.ReplaceAll(name, `\`, "/")))
	for _, pack := range []string{"gz", "zst"} {
		if rest, ok := strings.CutSuffix(name, "."+pack); ok {
			name, f.Pack = rest, pack
		}
	}
	ending := strings.TrimPrefix(path.Ext(name), ".")
	if format != "" {
		ending = format
	}
	switch ending {
	case "jsonl", "ndjson", "json", "":
		f.Format = JSONL
	case "csv":
		f.Format = CSV
	case "parquet":
		f.Format = Parquet
		if f.Pack != "" {
			return f, fmt.Errorf("a Parquet file is compressed in itself: leave out .%s", f.Pack)
		}
	default:
		if format != "" {
			return f, fmt.Errorf("%q is none of jsonl, parquet, csv", format)
		}
		return f, fmt.Errorf("the format cannot be told from the ending .%s: give jsonl, parquet or csv", ending)
	}
	return f, nil
}

// encoder writes messages in one format.
type encoder interface {
	write(m *client.Received, body []byte) error
	close() error
}

// part is a piece of the output that can be read by itself: what is compressed ends with it.
type part struct {
	out    bytes.Buffer
	packer io.WriteCloser // nil if nothing is compressed
	encoder
}

// newPart begins a part. The times that count down do so from began.
func newPart(f Form, first bool, began time.Time) (*part, error) {
	p := &part{}
	w := io.Writer(&p.out)
	var err error
	switch f.Pack {
	case "gz":
		p.packer = gzip.NewWriter(w)
	case "zst":
		// With more, what is written when depends on how busy the machine is, and so would the length of the parts.
		p.packer, err = zstd.NewWriter(w, zstd.WithEncoderConcurrency(1))
	}
	if p.packer != nil {
		w = p.packer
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

// end gives the bytes of the part.
func (p *part) end() ([]byte, error) {
	err := p.close()
	if p.packer != nil {
		err = errors.Join(err, p.packer.Close())
	}
	return p.out.Bytes(), err
}

type lineEncoder struct {
	lines *json.Encoder
	began time.Time
}

func (e *lineEncoder) write(m *client.Received, body []byte) error {
	return e.lines.Encode(input.MakeMessage(m, body, e.began))
}

func (*lineEncoder) close() error { return nil }

type tableEncoder struct {
	table *input.TableWriter
	began time.Time
}

func (e *tableEncoder) write(m *client.Received, body []byte) error {
	return e.table.Write(input.MakeMessage(m, body, e.began))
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
