package input_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/klauspost/compress/zstd"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// utf16Of encodes text as UTF-16, with the low and high byte of each code unit at the given positions.
func utf16Of(text string, low, high int) string {
	var out []byte
	for _, u := range utf16.Encode([]rune(text)) {
		unit := [2]byte{}
		unit[low], unit[high] = byte(u), byte(u>>8)
		out = append(out, unit[:]...)
	}
	return string(out)
}

func compress(t *testing.T, text string, with func(io.Writer) io.WriteCloser) string {
	t.Helper()
	var out bytes.Buffer
	w := with(&out)
	if _, err := io.WriteString(w, text); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

// TestEncodingDoesNotChangeRecords checks that the messages do not depend on encoding, line endings or compression.
func TestEncodingDoesNotChangeRecords(t *testing.T) {
	gz := func(w io.Writer) io.WriteCloser { return gzip.NewWriter(w) }
	zst := func(w io.Writer) io.WriteCloser {
		z, err := zstd.NewWriter(w)
		if err != nil {
			t.Fatal(err)
		}
		return z
	}
	for _, c := range []struct {
		format     input.Format
		text, want string
	}{
		{input.Lines, "Zoë\nBob 😀\n", "1 |Zoë 2 |Bob 😀"},
		{input.JSONL, "{\"n\":\"Zoë\"}\n{\"n\":\"😀\"}\n", `1 |{"n":"Zoë"} 2 |{"n":"😀"}`},
		{input.JSON, "[{\"n\":\n\"Zoë\"},\n{\"n\":\"😀\"}]\n", `1 |{"n":"Zoë"} 3 |{"n":"😀"}`},
		{input.CSV, "n,m\nZoë,1\n\"Bob 😀\",\n", `2 |{"n":"Zoë","m":"1"} 3 |{"n":"Bob 😀","m":""}`},
		{input.Deb822, "N: Zoë\n\nN: 😀\n", "1 |N: Zoë 3 |N: 😀"},
	} {
		windows := strings.ReplaceAll(c.text, "\n", "\r\n")
		forms := map[string]string{
			"as it is":          c.text,
			"CRLF":              windows,
			"UTF-8 with mark":   "\ufeff" + windows,
			"UTF-16LE":          utf16Of("\ufeff"+windows, 0, 1),
			"UTF-16BE":          utf16Of("\ufeff"+c.text, 1, 0),
			"gzip":              compress(t, c.text, gz),
			"zstd":              compress(t, c.text, zst),
			"gzip of UTF-16":    compress(t, utf16Of("\ufeff"+windows, 0, 1), gz),
			"two gzip members":  compress(t, c.text[:9], gz) + compress(t, c.text[9:], gz),
			"CR":                strings.ReplaceAll(c.text, "\n", "\r"),
			"CR, with the mark": "\ufeff" + strings.ReplaceAll(c.text, "\n", "\r"),
		}
		for name, text := range forms {
			if name == "CR" && c.format == input.JSON || strings.HasPrefix(name, "CR,") && c.format == input.JSON {
				text = "\ufeff" + c.text // JSON does not count CR as a line ending
			}
			got, err := readAll(t, text, input.Options{Format: c.format})
			if err != nil || strings.Join(got, " ") != c.want {
				t.Errorf("%s, %s: %q, %v; want %q", c.format, name, got, err, c.want)
			}
		}
	}
}

// TestLatin1IsConvertedOnlyOnRequest checks that Latin-1 is converted on request. Otherwise the error suggests it, since it cannot be detected.
func TestLatin1IsConvertedOnlyOnRequest(t *testing.T) {
	for _, c := range []struct {
		format                input.Format
		text, want, converted string
	}{
		{input.Lines, "Zo\xeb\n\x80\r1\n", "1 |Zo\xeb 2 |\x80\r1", "1 |Zoë 2 |€ 3 |1"},
		{input.JSONL, "{\"n\":1}\n{\"n\":\"Zo\xeb\"}\n", `1 |{"n":1} 2!`, `1 |{"n":1} 2 |{"n":"Zoë"}`},
		{input.JSON, "[1,\n\"Zo\xeb\"]", "1 |1 2!", `1 |1 2 |"Zoë"`},
		{input.CSV, "n,m\nBob,\n\"Zo\xeb\nx\",\nCy,\n", `2 |{"n":"Bob","m":""} 3! 5 |{"n":"Cy","m":""}`, `2 |{"n":"Bob","m":""} 3 |{"n":"Zoë\nx","m":""} 5 |{"n":"Cy","m":""}`},
		{input.Deb822, "N: a\nM: Zo\xeb\n\nN: b\n", "2! 4 |N: b", "1 |N: a\nM: Zoë 4 |N: b"},
	} {
		named := " is not UTF-8; if it is Latin-1 (Windows-1252), use --encoding latin1"
		got, err := readAll(t, c.text, input.Options{Format: c.format})
		if err != nil || strings.ReplaceAll(strings.Join(got, " "), "!"+named, "!") != c.want {
			t.Errorf("%s: %q, %v; want %q", c.format, got, err, c.want)
		}
		got, err = readAll(t, c.text, input.Options{Format: c.format, Encoding: "latin1"})
		if err != nil || strings.Join(got, " ") != c.converted {
			t.Errorf("%s, converted: %q, %v; want %q", c.format, got, err, c.converted)
		}
	}
}

// UTF-16 without a byte order mark is read with --encoding. Without that flag it is refused with the way forward, as is UTF-32.
func TestWideEncodingsAreNeverMisread(t *testing.T) {
	const text = "{\"n\":\"Zoë\"}\n{\"n\":\"Bob\"}\n"
	utf32Of := func(order binary.AppendByteOrder, text string) string {
		var out []byte
		for _, c := range text {
			out = order.AppendUint32(out, uint32(c))
		}
		return string(out)
	}
	for name, c := range map[string]struct{ data, encoding, want string }{
		"UTF-16LE":              {utf16Of(text, 0, 1), "", "--encoding utf-16le or utf-16be"},
		"UTF-16BE":              {utf16Of(text, 1, 0), "", "--encoding utf-16le or utf-16be"},
		"UTF-32LE":              {utf32Of(binary.LittleEndian, text), "", "if it is UTF-16"},
		"UTF-32LE with mark":    {utf32Of(binary.LittleEndian, "\ufeff"+text), "", "is UTF-32: convert it first"},
		"UTF-32BE with mark":    {utf32Of(binary.BigEndian, "\ufeff"+text), "utf-16be", "is UTF-32: convert it first"},
		"an unsupported option": {text, "cp850", "convert the input to UTF-8 with iconv"},
	} {
		for _, format := range []input.Format{"", input.Auto, input.JSONL, input.JSON, input.CSV, input.Deb822} {
			_, err := input.New(t.Context(), strings.NewReader(c.data), input.Options{Format: format, Encoding: c.encoding})
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s as %q: got %v, want an error with %q", name, format, err, c.want)
			}
		}
	}
	for encoding, data := range map[string]string{
		"utf-16le": utf16Of(text, 0, 1), "utf-16be": utf16Of(text, 1, 0), "latin1": utf16Of("\ufeff"+text, 1, 0), "utf8": text,
	} {
		got, err := readAll(t, data, input.Options{Format: input.JSONL, Encoding: encoding})
		if want := []string{`1 |{"n":"Zoë"}`, `2 |{"n":"Bob"}`}; err != nil || !slices.Equal(got, want) {
			t.Errorf("--encoding %s: got %q, %v; want %q", encoding, got, err, want)
		}
	}
}

// TestIrregularFilesAreReadOrReported reads files as spreadsheets, JSON pretty-printers and manual editing leave them.
func TestIrregularFilesAreReadOrReported(t *testing.T) {
	for name, c := range map[string]struct {
		format input.Format
		text   string
		want   []string
		err    string
	}{
		"quote never closed": {input.CSV, "id,name\n1,Ann\n2,\"Bob\n3,Cy\n4,Di\n", []string{
			`2 |{"id":"1","name":"Ann"}`, "3! the quote that opens in line 3 is never closed: lines 3 to 5 were not read (3)",
		}, ""},
		"quote closed by the next": {input.CSV, "id,name\n1,\"Ann\n2,Bob\n3,\"Cy\"\n4,Di\n", []string{
			"2! unexpected text after the quoted value that opens in line 2: lines 2 to 4 were not read (3)", `5 |{"id":"4","name":"Di"}`,
		}, ""},
		"quotes that open nothing": {input.CSV, "id,size\n1,5\" pipe\n2, \"a, b\" \n", []string{
			`2 |{"id":"1","size":"5\" pipe"}`, `3 |{"id":"2","size":"a, b"}`,
		}, ""},
		"semicolons":            {input.CSV, "id;amount\r\n1;12,50\r\n", []string{`2 |{"id":"1","amount":"12,50"}`}, ""},
		"tabs":                  {input.CSV, "id\tname\n1\tAnn, B\n", []string{`2 |{"id":"1","name":"Ann, B"}`}, ""},
		"sep=":                  {input.CSV, "sep=;\r\nid;a,b\r\n1;2\r\n", []string{`3 |{"id":"1","a,b":"2"}`}, ""},
		"PowerShell's type":     {input.CSV, "#TYPE System.IO.FileInfo\r\n\"Name\";\"Length\"\r\n\"a, b\";\"1\"\r\n", []string{`3 |{"Name":"a, b","Length":"1"}`}, ""},
		"a semicolon in quotes": {input.CSV, "id,\"a;b;c\"\n1,2\n", []string{`2 |{"id":"1","a;b;c":"2"}`}, ""},
		"two delimiters":        {input.CSV, "id;amount, EUR;x\n1;12,50;3\n", nil, `the first row contains both commas and ";": choose one with --delimiter`},
		"short and long rows": {input.CSV, "id,name\n1\n2,Bob,\n3\n4,Di,x\n", []string{
			`2! has only 1 of 2 columns (delimiter ",")`, `3 |{"id":"2","name":"Bob"}`,
			`4! has only 1 of 2 columns (delimiter ",")`, "5! column 3 has a value, but no name in the first row",
		}, ""},
		"columns without names":          {input.CSV, "id,,name,,\n1,,Ann,,\n,,,,\n", []string{`2 |{"id":"1","name":"Ann"}`}, ""},
		"an index without a name":        {input.CSV, ",name\n0,Ann\n", []string{`2 |{"":"0","name":"Ann"}`}, ""},
		"line ends in cells":             {input.CSV, "a,b\r\n\"1\r\n2\",\"3\n4\r5\"\r\n", []string{`2 |{"a":"1\r\n2","b":"3\n4\r5"}`}, ""},
		"lines of JSON with commas":      {input.JSONL, "{\"a\":1},\n{\"a\":2},\n3", []string{`1 |{"a":1}`, `2 |{"a":2}`, "3 |3"}, ""},
		"commas before brackets":         {input.JSONL, `{"a":[1, ],"b":"\",}",},` + "\n[1,,]\n", []string{`1 |{"a":[1 ],"b":"\",}"}`, "2! is not one JSON value: invalid character ',' looking for beginning of value, at byte 4"}, ""},
		"commas in pretty JSON":          {input.JSON, "{\n\"a\": 1,\n},\n{}", []string{`1 |{"a":1}`, "4 |{}"}, ""},
		"pretty JSON":                    {input.JSONL, "{\n  \"id\": 1,\n  \"tags\": [\n    \"red\"\n  ]\n}\n{\n  \"id\": 2\n}\n", []string{`1 |{"id":1,"tags":["red"]}`, `7 |{"id":2}`}, ""},
		"pretty JSON after a line of it": {input.JSONL, "{}\r\n{\r\n\"a\": [\r\n\"red\"\r\n]\r\n}\r\n{\"b\":x}\r\n", []string{"1 |{}", `2 |{"a":["red"]}`, "7! is not one JSON value: invalid character 'x' looking for beginning of value, at byte 6"}, ""},
		"JSON that is cut at a comma":    {input.JSONL, "{\"a\":1}\n{\"a\":2,\n{\"a\":3}\n[{\"a\":4,\n{\"a\":5}]\n", []string{`1 |{"a":1}`, "2! is not one JSON value: unexpected end of JSON input, at byte 8", `3 |{"a":3}`, "4! is not one JSON value: unexpected end of JSON input, at byte 8", `5 |{"a":5}`}, ""},
		"a line of JSON that is cut":     {input.JSONL, "{\"a\":\n{\"a\":2}\n", []string{"1! is not one JSON value: unexpected end of JSON input, at byte 5", `2 |{"a":2}`}, ""},
		"an array that is cut":           {input.JSON, "[\n{\"a\":1},\n", []string{`2 |{"a":1}`, "1! the array that begins here is not closed; is the input truncated?"}, ""},
		"a value in JSON without end":    {input.JSON, "[{\"a\":1},\n{\"a\":\n2,\n3\n", []string{`1 |{"a":1}`, "2! the JSON value that begins here is incomplete: lines 2 to 4 were not read (3)", "1! the array that begins here is not closed; is the input truncated?"}, ""},
		"a bad value in JSON":            {input.JSON, "[{\"a\":x},\"]\\\"\", {\"a\":[1,2]} ,3]\n4 ", []string{"1! is not one JSON value: invalid character 'x' looking for beginning of value, at byte 6", `1 |"]\""`, `1 |{"a":[1,2]}`, "1 |3", "2 |4"}, ""},
		"a note before JSON":             {input.JSON, "// as of 2026\n1\n", []string{"1! is not one JSON value: invalid character '/' looking for beginning of value, at byte 1", "2 |1"}, ""},
		"half a UTF-16 character":        {input.Lines, "\xfe\xff\xd8\x00\x00\n\x00a", []string{"1! has characters that are not UTF-16", "2 |a"}, ""},
		"a comment before the stanzas":   {input.Deb822, "# mine\n\nA: 1\n", []string{"3 |A: 1"}, ""},
		"stanzas that consume printed":   {input.Deb822, "A: 1\nB: 2\nA: 3\n", []string{"1 |A: 1\nB: 2", "3 |A: 3"}, ""},
		"Latin-1 in printed stanzas":     {input.Deb822, "A: 1\nA: Zo\xeb\nA: 3\n", []string{"1 |A: 1", "2! is not UTF-8; if it is Latin-1 (Windows-1252), use --encoding latin1", "3 |A: 3"}, ""},
		"UTF-16 seen late":               {input.CSV, "\u0418\n" + utf16Of("a", 0, 1) + "\n", []string{"2! has a NUL byte; if it is UTF-16, use --encoding utf-16le or utf-16be"}, ""},
		"a spreadsheet":                  {input.Lines, "PK\x03\x04\x14\x00", nil, "is a ZIP archive or a spreadsheet"},
		"xz":                             {input.Deb822, "\xfd7zXZ\x00\x00", nil, "xz -dc"},
		"gzip that is cut":               {input.Lines, "\x1f\x8b\x08", nil, "EOF"},
	} {
		got, err := readAll(t, c.text, input.Options{Format: c.format})
		if c.err != "" {
			if err == nil || !strings.Contains(err.Error(), c.err) {
				t.Errorf("%s: %v, want %q", name, err, c.err)
			}
			continue
		}
		if err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: %v\ngot  %q\nwant %q", name, err, got, c.want)
		}
	}
}

// TestRecordsAreReturnedWithoutReadAhead checks that a complete record is returned without waiting for more input.
func TestRecordsAreReturnedWithoutReadAhead(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		for format, text := range map[input.Format]string{
			input.Auto: "a\n", input.Lines: compress(t, "a\n", func(w io.Writer) io.WriteCloser { return gzip.NewWriter(w) }), input.JSONL: "{}\n", input.JSON: "{\n}", input.CSV: "a\n1\n", input.Deb822: "A: 1\n\n",
		} {
			src, slow := io.Pipe()
			t.Cleanup(func() { _ = slow.Close() })
			go func() { _, _ = io.WriteString(slow, text) }()
			ctx, end := context.WithCancelCause(t.Context())
			late := time.AfterFunc(10*time.Second, func() { end(errors.New("timed out waiting for the record")) })
			r, err := input.New(ctx, src, input.Options{Format: format})
			if err == nil {
				err = r.Next(new(input.Record))
			}
			if err != nil {
				t.Errorf("%s: %v", format, err)
				continue
			}
			late.Stop()
			signal := errors.New("interrupted")
			time.AfterFunc(10*time.Millisecond, func() { end(signal) })
			if err := r.Next(new(input.Record)); !errors.Is(err, signal) {
				t.Errorf("%s: %v, want the context's cancellation cause", format, err)
			}
		}
	})
}
