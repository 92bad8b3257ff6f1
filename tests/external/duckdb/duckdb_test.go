//go:build clients

package duckdb

import (
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
)

const perDay = 1500

// history produces JSON and binary messages on three days, and returns the folder of the topic's files after the last
// day has ended.
func history(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	now := time.Date(2026, 12, 21, 22, 0, 0, 0, time.UTC)
	clock := func() time.Time {
		now = now.Add(time.Millisecond)
		return now
	}
	files, err := fileblob.Open(dir, clock, fileblob.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := files.Close(); err != nil {
			t.Error(err)
		}
	}()
	s := system.New(system.Deps{
		Meta: memmeta.New(t), Blob: files, Clock: clock, Files: func(w io.Writer) compact.FileWriter { return parquet.NewWriter(w) },
	})
	topic, _, err := s.Topics.Create(t.Context(), "orders", topics.Config{Files: record.FilesParquet, MinSegments: 3})
	if err != nil {
		t.Fatal(err)
	}
	for n := range 3 * perDay {
		m := produce.Message{Body: fmt.Appendf(nil, `{"n": %d, "city": "Köln 🎉"}`, n), Headers: map[string]string{"type": "order", "größe": "5"}}
		switch {
		case n == 7:
			m.Body = []byte{0xff, 0, '\n'}
		case n%2 == 0:
			m.Key, m.TTL = fmt.Appendf(nil, "k%d", n%10), 1000*time.Hour
		}
		if _, err := s.Produce.Produce(t.Context(), produce.Request{Topic: "orders", Messages: []produce.Message{m}}); err != nil {
			t.Fatal(err)
		}
		if (n+1)%perDay == 0 {
			now = now.Add(24 * time.Hour)
			if _, err := s.Compact.Run(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	return filepath.Join(dir, "files", string(topic.Topic.ID))
}

// query runs queries on the files. The queries refer to them as t, or as tx to read bytes as text.
func query(t *testing.T, dir string, queries ...string) []string {
	t.Helper()
	tools, err := filepath.Abs("../../../.tools/duckdb/package.json")
	if err != nil {
		t.Fatal(err)
	}
	table := "read_parquet('" + dir + "/*/*.parquet'"
	lines := []string{
		"create view t as select * from " + table + ")",
		"create view tx as select * from " + table + ", binary_as_string=true) where day > '2026-12-21'",
	}
	cmd := exec.CommandContext(t.Context(), "node", "query.mjs", tools)
	cmd.Stdin = strings.NewReader(strings.Join(append(lines, queries...), "\n") + "\n")
	out, err := cmd.Output()
	failed, ok := errors.AsType[*exec.ExitError](err)
	if ok {
		t.Fatalf("%v\n%s", err, failed.Stderr)
	}
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n")[len(lines):]
}

// A topic is one table, partitioned by day, with each message once. Each column has its logical type.
func TestTopicIsQueryableAsOneTable(t *testing.T) {
	cases := []struct{ query, want string }{
		{
			"select day::text, count(*)::int, count(distinct (segment, \"offset\"))::int, count(distinct segment)::int from t group by 1 order by 1",
			`[["2026-12-21",1500,1500,3],["2026-12-22",1500,1500,3],["2026-12-23",1500,1500,3]]`,
		},
		{
			"select string_agg(column_name || ' ' || column_type, ', ') from (describe t)",
			`[["offset BIGINT, key BLOB, body BLOB, size BIGINT, headers MAP(VARCHAR, VARCHAR), created TIMESTAMP WITH TIME ZONE, visible TIMESTAMP WITH TIME ZONE, expires TIMESTAMP WITH TIME ZONE, segment VARCHAR, day DATE"]]`,
		},
		{"select count(*)::int from t where epoch(visible)::bigint // 86400 <> epoch(day)::bigint // 86400 or created > visible", `[[0]]`},
		{"select decode(body, 'replace') from t where \"size\" = 3", `[["?\u0000\n"]]`},
		{"select hex(body), size::int, key from t where \"size\" = 3", `[["FF000A",3,null]]`},
		{
			"select decode(key), headers['größe'], epoch_ms(expires) - epoch_ms(created) from t where body = encode('{\"n\": 8, \"city\": \"Köln 🎉\"}')",
			`[["k8","5","3600000000"]]`,
		},
		{"select key, body->>'$.city' from tx where (body->>'$.n')::int = 3000", `[["k0","Köln 🎉"]]`},
		{"select count(*)::int, sum((body->>'$.n')::int)::int from tx", `[[3000,8998500]]`},
		{"select count(*)::int from t where key is null", `[[2250]]`},
	}
	queries := make([]string, len(cases))
	for i, c := range cases {
		queries[i] = c.query
	}
	results := query(t, history(t), queries...)
	if len(results) != len(cases) {
		t.Fatalf("got %d results for %d queries", len(results), len(cases))
	}
	for i, got := range results {
		if got != cases[i].want {
			t.Errorf("%s\ngives %s\nwant  %s", cases[i].query, got, cases[i].want)
		}
	}
}
