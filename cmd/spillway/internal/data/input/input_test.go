package input_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
)

// readAll renders each record as "line key|body" and each bad record as "line! error (skipped lines)".
func readAll(t testing.TB, text string, o input.Options) ([]string, error) {
	t.Helper()
	r, err := input.New(t.Context(), iotest.OneByteReader(strings.NewReader(text)), o)
	if errors.Is(err, io.EOF) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var out []string
	for {
		var rec input.Record
		err := r.Next(&rec)
		var bad *input.BadRecord
		switch {
		case err == nil:
			out = append(out, fmt.Sprintf("%d %s|%s", rec.Line, rec.Key, rec.Body))
		case errors.As(err, &bad):
			text := fmt.Sprintf("%d! %v", bad.Line, bad.Err)
			if bad.Lost > 0 {
				text += fmt.Sprintf(" (%d)", bad.Lost)
			}
			out = append(out, text)
		case errors.Is(err, io.EOF):
			return out, nil
		default:
			return out, err
		}
	}
}

func TestReaders(t *testing.T) {
	for _, c := range []struct {
		name, text string
		options    input.Options
		want       []string
		err        string
	}{
		{name: "lines", text: "a\r\n\nb c\nlast", want: []string{"1 |a", "3 |b c", "4 |last"}},
		{name: "no lines"},
		{name: "a line of spaces is empty", text: " a \n  \n\t \r\nb\n ", want: []string{"1 | a ", "4 |b"}},
		{name: "only CR", text: "a\r \r\xffb\rc", want: []string{"1 |a", "3 |\xffb", "4 |c"}},
		{name: "only CR, beyond the buffer", text: strings.Repeat("\r", 1<<20) + "a", want: []string{"1048577 |a"}},
		{name: "a CR within lines that end with LF", text: "1%\r2%\nb\rc", want: []string{"1 |1%\r2%", "2 |b\rc"}},
		{
			name: "a line that is nested too deeply is skipped", options: input.Options{Format: input.JSONL},
			text: strings.Repeat("[", 10_001) + "\n1\n", want: []string{"1! has JSON that is nested deeper than 10,000 levels", "2 |1"},
		},
		{
			name: "a long line is skipped", text: "abcdef\nabcde\nx\n", options: input.Options{MaxRecordBytes: 5},
			want: []string{"1! is longer than 5 bytes (--max-record)", "2 |abcde", "3 |x"},
		},
		{
			name: "a long line of JSON is skipped", text: "{\"a\":[1,\n1\n", options: input.Options{Format: input.JSONL, MaxRecordBytes: 5},
			want: []string{"1! is longer than 5 bytes (--max-record)", "2 |1"},
		},
		{
			name: "a long row is skipped", text: "a,b\n1,\"23\n45\"\n1,234\n", options: input.Options{Format: input.CSV, MaxRecordBytes: 5},
			want: []string{"2! is longer than 5 bytes (--max-record)", `4 |{"a":"1","b":"234"}`},
		},
		{
			name: "jsonl", options: input.Options{Format: input.JSONL, Key: "$.c.id"},
			text: "{\"c\":{\"id\":7}}\n\n  {\"c\":{}} \nnonsense\n{\"a\":1} {\"b\":2}\n[1]",
			want: []string{
				`1 7|{"c":{"id":7}}`,
				`3 |{"c":{}}`,
				"4! is not one JSON value: invalid character 'o' in literal null (expecting 'u'), at byte 2",
				"5! is not one JSON value: invalid character '{' after top-level value, at byte 9",
				"6 |[1]",
			},
		},
		{
			name: "csv", options: input.Options{Format: input.CSV, Key: "id"},
			text: "\ufeffid,text\n1,\"a \"\"b\"\"\nc\"\n2\n3,<x>\n",
			want: []string{`2 1|{"id":"1","text":"a \"b\"\nc"}`, `4! has only 1 of 2 columns (delimiter ",")`, `5 3|{"id":"3","text":"<x>"}`},
		},
		{
			name: "tsv", options: input.Options{Format: input.CSV, Delimiter: '\t'},
			text: "a\tb\n1\t2\n", want: []string{`2 |{"a":"1","b":"2"}`},
		},
		{name: "csv without a byte", options: input.Options{Format: input.CSV}},
		{
			name: "csv without the column", options: input.Options{Format: input.CSV, Key: "no"}, text: "a,b\n",
			err: `--key: no column is named "no"; there are a, b`,
		},
		{name: "csv with a column twice", options: input.Options{Format: input.CSV}, text: "a,a\n", err: `two columns are named "a"`},
		{
			name: "deb822", options: input.Options{Format: input.Deb822, Key: "Source|Package"},
			text: "\n\nPackage: gcc-12-base\nSource: gcc-12 (12.2.0-14)\nDescription: x\n more\n .\n\n \t\nPackage: zlib1g\n# note\n\n" +
				"no colon\nPackage: bad\n\n cont\n\nsource:\npackage: y\n",
			want: []string{
				"3 gcc-12|Package: gcc-12-base\nSource: gcc-12 (12.2.0-14)\nDescription: x\n more\n .",
				"10 zlib1g|Package: zlib1g\n# note",
				`13! is neither "Field: value" nor a continuation that starts with a space`,
				"16! a stanza starts with a continuation line: it has no field to continue",
				"18 y|source:\npackage: y",
			},
		},
		{
			name: "a long stanza is skipped", options: input.Options{Format: input.Deb822, MaxRecordBytes: 9},
			text: "A: 1\nB: 2\n\nA: 1\nBB: 2\nCCCCCCCCCCCCCCCCCCCC: 3\n\nA: 3\n",
			want: []string{"1 |A: 1\nB: 2", "4! is longer than 9 bytes (--max-record)", "8 |A: 3"},
		},
		{name: "raw", options: input.Options{Format: input.Raw}, text: "a\nb\n", want: []string{"1 |a\nb\n"}},
		{name: "raw, empty", options: input.Options{Format: input.Raw}, want: []string{"1 |"}},
		{
			name: "raw, too long", options: input.Options{Format: input.Raw, MaxRecordBytes: 2}, text: "abc",
			want: []string{"1! is longer than 2 bytes (--max-record)"},
		},
		{name: "a key of lines", options: input.Options{Key: "x"}, err: "--key needs --format"},
		{name: "a key of JSON without a path", options: input.Options{Format: input.JSONL, Key: "header:x"}, err: "--key must be a path"},
		{name: "a key of JSON that is no path", options: input.Options{Format: input.JSONL, Key: "id"}, err: "--key"},
		{name: "a key of deb822", options: input.Options{Format: input.Deb822, Key: "a||b"}, err: "is not a field name"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := readAll(t, c.text, c.options)
			if c.err != "" {
				if err == nil || !strings.Contains(err.Error(), c.err) {
					t.Fatalf("error %v, want one with %q", err, c.err)
				}
				return
			}
			if err != nil || !slices.Equal(got, c.want) {
				t.Fatalf("got %v, %q\nwant %q", err, got, c.want)
			}
		})
	}
}

// TestCSVQuoteNeverClosed checks that the input after an unclosed quote is neither buffered as one cell nor lost.
func TestCSVQuoteNeverClosed(t *testing.T) {
	r, err := input.New(t.Context(), io.MultiReader(strings.NewReader("a\n\"\n"), endless("x\n")), input.Options{Format: input.CSV, MaxRecordBytes: 1000})
	if err != nil {
		t.Fatal(err)
	}
	var bad *input.BadRecord
	err = r.Next(new(input.Record))
	if !errors.As(err, &bad) || bad.Line != 2 || bad.Lost != 502 || !strings.Contains(err.Error(), "line 2 is not closed within 1000 bytes (--max-record): lines 2 to 503 were") {
		t.Fatalf("got %v, want a bad record for lines 2 to 503", err)
	}
	var rec input.Record
	if err := r.Next(&rec); err != nil || rec.Line != 504 || string(rec.Body) != `{"a":"x"}` {
		t.Fatalf("next record: got %v, line %d, body %s; want line 504", err, rec.Line, rec.Body)
	}
}

// endless is a reader that repeats its text forever.
type endless string

func (e endless) Read(p []byte) (n int, err error) {
	for n+len(e) <= len(p) {
		n += copy(p[n:], e)
	}
	return n, nil
}

func TestReadErrorsEndTheStream(t *testing.T) {
	broken := errors.New("disk on fire")
	for _, f := range []input.Format{input.Lines, input.JSONL, input.CSV, input.Deb822, input.Raw} {
		src := io.MultiReader(strings.NewReader("A: 1\n"), iotest.ErrReader(broken))
		r, err := input.New(t.Context(), src, input.Options{Format: f})
		for range 3 {
			if err != nil {
				var bad *input.BadRecord
				if !errors.As(err, &bad) {
					break
				}
			}
			err = r.Next(new(input.Record))
		}
		if !errors.Is(err, broken) {
			t.Errorf("%s: %v, want the error of the source", f, err)
		}
	}
}

// TestDetect checks that the file name, or else the first line, selects the format, and that detection consumes no
// input.
func TestDetect(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"x.ndjson", "{}\n", "1 |{}"},
		{"x.CSV", "a\n1\n", `2 |{"a":"1"}`},
		{"x.tsv.gz", "a\tb, c\n1\t2\n", `2 |{"a":"1","b, c":"2"}`},
		{"x.deb822", "A: 1\nB: 2\n", "1 |A: 1\nB: 2"},
		{"x.log", "{\n}\n", "1 |{ 2 |}"},
		{"x.json", "[1,\n2]", "1 |1 2 |2"},
		{"-", " {\"a\":1}\n", `1 |{"a":1}`},
		{"-", "\n{\n\"a\":1}\n", `2 |{"a":1}`},
		{"-", `[{"a":1},{"a":2}]`, `1 |{"a":1} 1 |{"a":2}`},
		{"-", "[\n  {\"a\":1},\n  {\"a\":2}\n]\n", `2 |{"a":1} 3 |{"a":2}`},
		{"-", "[1,2]\n[3]\n", "1 |[1,2] 2 |[3]"},
		{"-", "[INFO] a\n[INFO] b\n", "1 |[INFO] a 2 |[INFO] b"},
		{"-", "Package: a\nVersion: 1\n", "1 |Package: a\nVersion: 1"},
		{"-", "ERROR: a\nERROR: b\n", "1 |ERROR: a 2 |ERROR: b"},
		{"-", "", ""},
	} {
		got, err := readAll(t, c.text, input.Options{Format: input.Auto, Name: c.name})
		if err != nil || strings.Join(got, " ") != c.want {
			t.Errorf("%s %q: %q, %v; want %q", c.name, c.text, got, err, c.want)
		}
	}
	if _, err := input.ParseFormat("xml"); err == nil {
		t.Error("ParseFormat accepted xml, want an error")
	}
}

// fuzz checks that on arbitrary input the reader terminates without a panic and that check accepts every record.
func fuzz(f *testing.F, o input.Options, check func(*testing.T, input.Record)) {
	f.Helper()
	o.MaxRecordBytes = 64
	f.Fuzz(func(t *testing.T, data []byte) {
		r, err := input.New(t.Context(), bytes.NewReader(data), o)
		if err != nil {
			return
		}
		// Every call except the last consumes at least one byte.
		for range len(data) + 2 {
			var rec input.Record
			err := r.Next(&rec)
			var bad *input.BadRecord
			switch {
			case err == nil:
				check(t, rec)
			case errors.As(err, &bad):
				if bad.Line < 1 {
					t.Fatalf("line %d", bad.Line)
				}
			default:
				return
			}
		}
		t.Fatal("the reader did not terminate")
	})
}

func FuzzJSONL(f *testing.F) {
	f.Add([]byte("{\"id\":1}\nx\n"))
	fuzz(f, input.Options{Format: input.JSONL, Key: "$.id"}, func(t *testing.T, rec input.Record) {
		if !json.Valid(rec.Body) || len(rec.Body) > 64 {
			t.Fatalf("body %q", rec.Body)
		}
	})
}

func FuzzJSON(f *testing.F) {
	f.Add([]byte("[{\"id\":1},\n\"\\\"]\"]x\n{\n}"))
	fuzz(f, input.Options{Format: input.JSON, Key: "$.id"}, func(t *testing.T, rec input.Record) {
		if !json.Valid(rec.Body) || len(rec.Body) > 64 {
			t.Fatalf("body %q", rec.Body)
		}
	})
}

func FuzzCSV(f *testing.F) {
	f.Add([]byte("id,b\n1,\"x\ny\"\n2\n\"\n"))
	fuzz(f, input.Options{Format: input.CSV}, func(t *testing.T, rec input.Record) {
		if !json.Valid(rec.Body) {
			t.Fatalf("body %q", rec.Body)
		}
	})
}

func FuzzDeb822(f *testing.F) {
	f.Add([]byte("Package: a\nSource: b (1)\n c\n\nx\n\n"))
	f.Add([]byte("Pck3333333aRe: b urcRRRe: b 91)3333333333333333333333333333333\n c")) // a byte more than the limit
	fuzz(f, input.Options{Format: input.Deb822, Key: "Source|Package"}, func(t *testing.T, rec input.Record) {
		if len(rec.Body) == 0 || len(rec.Body) > 64 || bytes.Contains(rec.Body, []byte("\n\n")) {
			t.Fatalf("body %q", rec.Body)
		}
	})
}

// brackets is an endless stream of opening brackets.
type brackets struct{}

func (brackets) Read(p []byte) (int, error) { return copy(p, strings.Repeat("[", len(p))), nil }

func TestDeepJSONIsRefusedAtOnce(t *testing.T) {
	deepest := `{"a":` + strings.Repeat("[", 9_999) + strings.Repeat("]", 9_999) + "}"
	for _, format := range []input.Format{input.JSON, input.JSONL} {
		r, err := input.New(t.Context(), io.MultiReader(strings.NewReader(deepest+"\n[\n"), brackets{}), input.Options{Format: format})
		if err != nil {
			t.Fatal(err)
		}
		var rec input.Record
		if err := r.Next(&rec); err != nil || string(rec.Body) != deepest {
			t.Errorf("%s: the deepest value allowed: %v", format, err)
		}
		if err := r.Next(&rec); err == nil || err.Error() != "line 3 has JSON that is nested deeper than 10,000 levels" {
			t.Errorf("%s: endless nesting: %v", format, err)
		}
	}
}
