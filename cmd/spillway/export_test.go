package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/servercmd"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// randomMessage returns a random message with bytes and strings that file formats tend to corrupt.
func randomMessage(r *rand.Rand) client.Message {
	odd := []string{
		"", "\x00", "\r\n", "\n", "\t", "\ufeff", "\ufffd", "\u2028", "\"", "\\", "\\u0000", "<&>", "é", "\U0001f600", "a", " ", "\x7f", "{}",
		",", ";", "'", "=1+1", "-", "@", "007", "1/2", "TRUE", "Mar 1", "\\.",
	}
	text := func(most int) string {
		var b strings.Builder
		for range r.IntN(most + 1) {
			b.WriteString(odd[r.IntN(len(odd))])
		}
		return b.String()
	}
	raw := func(most int) []byte {
		b := []byte(text(most))
		for range r.IntN(2) * r.IntN(most) {
			b = append(b, byte(r.IntN(256)))
		}
		return b
	}
	m := client.Message{Body: raw(50), Key: raw(5)}
	if r.IntN(3) == 0 {
		m.Headers = map[string]string{}
		for i := range r.IntN(queue.MaxHeaders + 1) {
			m.Headers[fmt.Sprintf("é\"%d", i)] = text(9)
		}
	}
	if r.IntN(4) == 0 {
		m.TTL = time.Hour + time.Duration(r.IntN(1000))*time.Millisecond
	}
	if r.IntN(4) == 0 {
		m.Delay = client.Of(40*time.Minute + time.Duration(r.IntN(1000))*time.Millisecond)
	}
	if r.IntN(8) == 0 {
		m.DedupID = "d-1"
	}
	return m
}

// program starts a server, and returns a function that runs a command against it and returns the output.
func program(t *testing.T) (spillway func(stdin []byte, args ...string) []byte, url string) {
	t.Helper()
	server, err := start(t.Context(), servercmd.ServerOptions{Options: local.Options{Dir: t.TempDir(), Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Close(context.Background()) })
	return func(stdin []byte, args ...string) []byte {
		t.Helper()
		var out, errs bytes.Buffer
		code := cli.Main(cli.Program{
			Name: "spillway", Args: append(args, "--endpoint", server.URL()), Stdin: bytes.NewReader(stdin), Stdout: &out, Stderr: &errs,
			LookupEnv: func(string) (string, bool) { return "", false },
		})
		if code != 0 {
			t.Fatalf("%q: got exit code %d, want 0: %s", args, code, errs.String())
		}
		return out.Bytes()
	}, server.URL()
}

// TestExportAndImport verifies that produce reads the JSON output of consume, peek and delayed list, and that every
// message survives the round trip unchanged.
func TestExportAndImport(t *testing.T) {
	spillway, url := program(t)
	r := seed.Rand(t)
	c, err := client.New(url, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	spillway(nil, "topic", "create", "first", "--max-delay", "1h")
	spillway(nil, "topic", "create", "second", "--default-delay", "20m", "--segments", "3", "--max-delay", "1h")
	list := make([]client.Message, 500)
	for i := range list {
		list[i] = randomMessage(r)
	}
	results, err := c.Produce(t.Context(), "first", list, client.Guard{Copies: true})
	if err != nil {
		t.Fatal(err)
	}
	for i := range results {
		if results[i].Err != nil {
			t.Fatalf("%+v: %v", list[i], results[i].Err)
		}
	}
	delayed := spillway(nil, "delayed", "list", "first", "-o", "json", "--max", "1000")
	visible := spillway(nil, "consume", "first", "s", "--create", "-o", "json", "-q")
	if peeked := spillway(nil, "peek", "first", "-o", "json", "--max", "1000"); bytes.Count(peeked, []byte("\n")) != bytes.Count(visible, []byte("\n")) {
		t.Error("peek and consume print different messages")
	}
	files := t.TempDir()
	for i, ending := range []string{"jsonl", "csv", "csv.gz", "jsonl.zst", "parquet"} {
		file, copied := filepath.Join(files, "first."+ending), fmt.Sprintf("copy%d", i)
		spillway(nil, "export", "first", "-o", file, "--skip-delayed")
		spillway(nil, "import", copied, file, "--create")
		want := visible
		if ending == "parquet" {
			want = bytes.ReplaceAll(visible, []byte(`"dedup_id":"d-1",`), nil)
		}
		compare(t, ending, describe(t, spillway(nil, "export", copied)), describe(t, want))
	}
	spillway(slices.Concat(delayed, visible), "produce", "second", "--format", "messages")
	got := describe(t, slices.Concat(spillway(nil, "delayed", "list", "second", "-o", "json", "--max", "1000"), spillway(nil, "consume", "second", "s", "--create", "-o", "json", "-q")))
	want := describe(t, slices.Concat(delayed, visible))
	if len(want) != len(list) {
		t.Errorf("got %d messages, want %d", len(want), len(list))
	}
	compare(t, "messages", got, want)
}

// compare reports the first message that has changed.
func compare(t *testing.T, form string, got, want []string) {
	t.Helper()
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			t.Errorf("%s: got %s\nwant %s", form, got[i], want[i])
			break
		}
	}
	if len(got) != len(want) {
		t.Errorf("%s: got %d messages, want %d", form, len(got), len(want))
	}
}

// describe returns the fields of each message that must be preserved, sorted. Times may differ by the test's duration.
func describe(t *testing.T, lines []byte) []string {
	t.Helper()
	var all []string
	for line := range bytes.Lines(lines) {
		var m input.Message
		if err := json.Unmarshal(line, &m); err != nil {
			t.Fatal(err)
		}
		about := func(seconds *float64) string {
			if seconds == nil {
				return "none"
			}
			return time.Duration(*seconds * float64(time.Second)).Round(20 * time.Minute).String()
		}
		created := m.Headers[input.HeaderCreated]
		if created == "" && len(m.Headers) < queue.MaxHeaders {
			created = m.CreatedAt.String()
		}
		delete(m.Headers, input.HeaderCreated)
		headers := []string{}
		for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
			headers = append(headers, name, m.Headers[name])
		}
		body := []*string{m.Body, m.BodyBase64}
		text, err := json.Marshal([]any{m.Key, m.KeyBase64, body, headers, m.DedupID, about(m.Delay), about(m.TTL), created})
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, string(text))
	}
	slices.Sort(all)
	return all
}
