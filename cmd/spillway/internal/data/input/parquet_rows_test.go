package input_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
)

func TestParquetRowsOfEachTool(t *testing.T) {
	const (
		first  = `{"id":9007199254740993,"customer":{"name":"Zoë"},"total":12.50,"score":null,"day":"2026-01-02","tags":["a"],"payload":"/wA="}`
		second = `{"id":2,"customer":null,"total":null,"score":0.1,"day":null,"tags":[],"payload":"b2s="}`
	)
	for name, c := range map[string]struct {
		options input.Options
		want    string
	}{
		"whole rows":       {input.Options{}, first + "|" + second},
		"a path as key":    {input.Options{Key: "$.customer.name"}, first + " key=Zoë|" + second},
		"bytes as body":    {input.Options{BodyColumn: "Payload", Key: "id"}, "\xff\x00 key=9007199254740993|ok key=2"},
		"a struct as body": {input.Options{BodyColumn: "customer", Key: "$.name"}, `{"name":"Zoë"} key=Zoë|`},
		"a long row":       {input.Options{MaxRecordBytes: 100}, "line 1: is longer than 100 bytes (--max-record)|" + second},
		"a struct as key": {
			input.Options{Key: "customer"}, "line 1: column customer of type STRUCT: is an object or a list: use a string or a number|" + second,
		},
		"infinity as body": {
			input.Options{BodyColumn: "score"}, "line 1: column score of type DOUBLE: +Inf is not a finite number: replace it with null or text|0.1",
		},
	} {
		c.options.Format = input.ParquetRows
		for _, tool := range []string{"pandas", "polars", "duckdb"} {
			got, _, _ := strings.Cut(decoded(t, filesOf(fixture(t, "orders-"+tool+".parquet")), c.options), "|notice: ")
			if got != c.want {
				t.Errorf("%s, %s:\ngot  %s\nwant %s", name, tool, got, c.want)
			}
		}
	}
}

func TestParquetRowsWithSpecialValues(t *testing.T) {
	for file, want := range map[string]string{
		"not-finite":       `{"until":"infinity","since":["-infinity"],"scores":[null]}|notice: column "until" has values that JSON cannot hold`,
		"range-index":      `{"body":"a","key":30}|{"body":"b","key":20}`,
		"range-index-part": "line 1: column key of type pandas.RangeIndex: the index in the metadata does not match",
	} {
		if got := decoded(t, filesOf(fixture(t, file+".parquet")), input.Options{Format: input.ParquetRows}); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s, want prefix %s", file, got, want)
		}
	}
}
