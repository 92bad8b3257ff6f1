package input_test

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestBinaryDataNeedsAFormat(t *testing.T) {
	random := make([]byte, 20_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random)
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err := w.Write(random)
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	metadata := strings.Repeat("<rdf:li>text</rdf:li>\n", 500)
	for name, data := range map[string]string{
		"random":               string(random),
		"after a text header":  "P6\n100 100\n255\n" + string(random),
		"compressed":           compressed.String(),
		"MP4":                  "\x00\x00\x00\x18ftypmp42" + metadata,
		"PNG":                  "\x89PNG\r\n\x1a\n\x00\x00\x00\rIHDR" + metadata,
		"JPEG":                 "\xff\xd8\xff\xe1" + metadata,
		"PDF":                  "%PDF-1.7\n" + metadata,
		"tar":                  "a" + strings.Repeat("\x00", 256) + "ustar\x00" + metadata,
		"BMP":                  "BM\x36\x00\x0c\x00" + metadata,
		"a late NUL":           metadata[:4000] + "\x00",
		"short protobuf":       "\n\x05Alice\x10\x2a",
		"protobuf of strings":  strings.Repeat("\n\x66\x12\x64"+strings.Repeat("text ", 20), 200),
		"UTF-16 without a BOM": "\x2d\x4ea\x00b\x00c\x00d\x00e\x00f\x00g\x00h\x00i\x00\n\x00",
	} {
		t.Run(name, func(t *testing.T) {
			for _, o := range []input.Options{{}, {ReadAhead: true}, {Format: input.Auto}} {
				if _, err := input.New(t.Context(), strings.NewReader(data), o); err == nil || !strings.Contains(err.Error(), "--format raw") {
					t.Errorf("format %q, read ahead %t: got %v, want an error that names --format raw", o.Format, o.ReadAhead, err)
				}
			}
			if _, err := input.New(t.Context(), strings.NewReader(data), input.Options{Format: input.Lines}); err != nil {
				t.Errorf("with --format lines: %v", err)
			}
		})
	}
}

func TestUnusualTextIsReadAtOnce(t *testing.T) {
	for name, line := range map[string]string{
		"one character":   "%",
		"Latin-1":         "Zo\xeb \xe0 Gen\xe8ve\x1a",
		"Shift JIS":       "\x93\xfa\x96\x7b\x8c\xea",
		"ISO 2022":        "\x1b$)C\x0eGQ1[\x0f",
		"terminal codes":  "\x1b[31mred\x1b[0m\a_\bx",
		"FIX":             "8=FIX.4.2\x019=5\x0135=0\x01",
		"Hive in Latin-1": "1\x01Zo\xeb\x01a\x031\x02b\x032",
		"begins like BMP": "BMW;M\xfcnchen",
		"begins like EXE": "MZ,Mozambique",
		"begins like MP3": "ID3,name",
		"begins like PBM": "P1 2 2",
		"begins like GIF": "GIF89a,12",
		"like a font":     strings.Repeat("-", 34) + "LP",
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) { // waiting for more input would deadlock
				idle, w := io.Pipe()
				defer func() { _ = w.Close() }()
				r, err := input.New(t.Context(), io.MultiReader(strings.NewReader(line+"\n"), idle), input.Options{})
				if err != nil {
					t.Fatal(err)
				}
				var rec input.Record
				if err := r.Next(&rec); err != nil || string(rec.Body) != line {
					t.Errorf("got %q, %v; want %q", rec.Body, err, line)
				}
			})
		})
	}
}

func TestBinaryDataWithoutLineEndingIsOneRecord(t *testing.T) {
	const data = "\x08\x96\x01\x12\x04\x00\xff\x05\x10"
	if got, err := readAll(t, data, input.Options{}); err != nil || len(got) != 1 || got[0] != "1 |"+data {
		t.Errorf("got %q, %v", got, err)
	}
}
