package parquet_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// openFixture opens a file that testdata/generate.py has written.
func openFixture(t *testing.T, name string) *parquet.Table {
	t.Helper()
	data, err := os.ReadFile("testdata/" + name + ".parquet")
	if err != nil {
		t.Fatal(err)
	}
	table, err := parquet.OpenTable(bytes.NewReader(data), int64(len(data)))
	if err != nil {
		t.Fatal(err)
	}
	return table
}

// describe returns a value's text, or "! " followed by its error.
func describe(c parquet.Column, v parquet.Value) string {
	switch {
	case v.Err != nil:
		return "! " + c.Type + ": " + v.Err.Error()
	case v.Kind == parquet.Null:
		return "null"
	case v.Rounded:
		return "about " + v.Text
	case c.Index:
		return "index " + v.Text
	}
	return v.Text
}

func TestTableReadsLogicalTypes(t *testing.T) {
	spark := map[string]string{
		"at": "2026-01-02T03:04:05.678Z", "ttl": "PT60S", "months": "! INTERVAL MONTH: this type is not supported", "price": "-12.50",
		"waits": `["PT86400S"]`, "items": `[{"a":1}]`, "headers": `{"a":"b"}`,
	}
	for name, want := range map[string]map[string]string{
		"arrow": {
			"int8": "-8", "uint32": "4294967295", "uint64": "9223372036854775813", "half": "-1.5", "float": "0.1",
			"large": "about 1152921504606847000", "nan": "! DOUBLE: NaN is not a finite number", "decimal": "-0.050",
			"date": "2026-01-02", "time_ms": "03:04:05.678", "time_ns": "03:04:05.678", "local_ms": "2026-01-02T03:04:05.678",
			"before_1970": "1969-12-31T23:59:59.999999Z", "zoned_ns": "2026-01-02T03:04:05.000000001Z",
			"seconds": "PT60S", "millis": "PT60S", "nanos": "-PT1.500000001S",
			"uuid": "01234567-89ab-cdef-0123-456789abcdef", "json": `{"a": 1}`, "bytes": "\xff\x00", "nothing": "null",
			"blobs": `! LIST: field "element" of type BYTE_ARRAY: has bytes that are not UTF-8`,
			"lists": "[[1,null],[],null,[2]]", "map": `{"2":"PT60S","1":null}`,
			"struct": `{"z":[{"d":"2026-01-02","t":["<a>","b"]},{"d":null,"t":[]}],"a":true}`,
		},
		"pandas":      {"ttl": "PT60S", "kind": "new", "month": "! pandas.period: this type is not supported", "n": "index 7"},
		"fastparquet": {"ttl": "PT60S", "kind": "new", "n": "index 7"},
		"polars": {
			"ttl": "PT60S", "at": "2026-01-02T03:04:05.678", "waits": `["PT60S"]`, "wide": "! INT128: this type is not supported", "kind": "new",
		},
		"duckdb": {
			"days": "PT86401.5S", "months": "P2MT0S", "small": "12.50", "tiny": "200", "uuid": "01234567-89ab-cdef-0123-456789abcdef",
			"kind": "new", "forever": "! DATE: is infinite", "nanos": "2026-01-02T03:04:05.000000001",
			"nested": `{"j":{"total":12},"m":{"a":"b"}}`, "nothing": "null", "variant": "! VARIANT",
		},
		"spark":        spark,
		"spark-legacy": spark,
	} {
		t.Run(name, func(t *testing.T) {
			table := openFixture(t, name)
			row, err := table.Next()
			if err != nil || len(row) != len(want) {
				t.Fatalf("%d columns, want %d: %v", len(row), len(want), err)
			}
			for i, c := range table.Columns {
				got, want := describe(c, row[i]), want[c.Name]
				if got != want && (!strings.HasPrefix(want, "! ") || !strings.HasPrefix(got, want)) {
					t.Errorf("%s: %q, want %q", c.Name, got, want)
				}
			}
		})
	}
}

func TestTableReadsNullsOfEveryType(t *testing.T) {
	table := openFixture(t, "arrow")
	_, _ = table.Next()
	row, err := table.Next()
	if err != nil {
		t.Fatal(err)
	}
	for i, v := range row {
		if v != (parquet.Value{}) {
			t.Errorf("%s: %+v", table.Columns[i].Name, v)
		}
	}
	if _, err := table.Next(); !errors.Is(err, io.EOF) {
		t.Errorf("after the last row: %v", err)
	}
}

// FuzzTable checks that any input yields rows or a Corrupt error.
func FuzzTable(f *testing.F) {
	names, _ := filepath.Glob("testdata/*.parquet")
	for _, name := range names {
		data, err := os.ReadFile(name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
		f.Add(bytes.Replace(data, []byte("/////"), []byte("AAAAA"), 1)) // damages the Arrow schema
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		table, err := parquet.OpenTable(bytes.NewReader(data), int64(len(data)))
		for rows := 0; err == nil && rows < 1000; rows++ {
			_, err = table.Next()
		}
		if err != nil && !errors.Is(err, io.EOF) && !queue.Is(err, queue.KindCorrupt) {
			t.Fatal(err)
		}
	})
}
