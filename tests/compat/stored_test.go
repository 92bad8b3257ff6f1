package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
)

// transcript is a list of calls with the answers that a version gave on its own data, beginning at a time.
type transcript struct {
	At    time.Time
	Calls []call
}

// TestStored opens what each version has stored and repeats its transcript. It does the same with data of the current
// code, of which the next baseline will be made.
func TestStored(t *testing.T) {
	today := filepath.Join(t.TempDir(), "today")
	if *store != "" {
		today = filepath.Join("testdata", "stored", *store)
	}
	must(t, os.MkdirAll(today, 0o750))
	corrected := strings.Split(string(read(t, "testdata/corrected.txt")), "\n")
	for _, kind := range []string{"folder", "table"} {
		generate(t, filepath.Join(today, kind))
		files, err := filepath.Glob("testdata/stored/*/" + kind + ".txt")
		must(t, err)
		if *store == "" {
			files = append(files, filepath.Join(today, kind+".txt"))
		}
		for _, file := range files {
			t.Run(filepath.Base(filepath.Dir(file))+"/"+kind, func(t *testing.T) {
				if kind == "folder" { // a table sets variables
					t.Parallel()
				}
				r := readTranscript(t, strings.TrimSuffix(file, ".txt")+".jsonl")
				for i, got := range replay(t, read(t, file), r) {
					want := r.Calls[i]
					d := slices.DeleteFunc(diff("answer", want.Answer, got.Answer), func(d string) bool { return slices.Contains(corrected, want.Do+": "+d) })
					if got.Status != want.Status || len(d) > 0 {
						t.Errorf("call %d, %s %.200s: status %d, was %d; %.1000s", i, want.Do, want.Body, got.Status, want.Status, strings.Join(d, "; "))
					}
				}
			})
		}
	}
}

// generate runs the scenario with the current code, and writes the stored data and the transcript. For a table it runs only what
// the table has other attributes for: the emulator reads all items for each query.
func generate(t *testing.T, file string) {
	t.Helper()
	var table *dynamotest.Server
	if filepath.Base(file) == "table" {
		table = newTable(t)
	}
	n := open(t, t.TempDir(), table, time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))
	r := transcript{Calls: (&scenario{node: n, t: t}).run()}
	r.At = time.Unix(0, n.clock.Load()).UTC()
	n.close()
	text := n.save(t)
	write(t, file+".txt", text)
	var answers bytes.Buffer
	must(t, json.NewEncoder(&answers).Encode(r.At))
	for _, c := range replay(t, text, r) {
		must(t, json.NewEncoder(&answers).Encode(c))
	}
	write(t, file+".jsonl", answers.Bytes())
}

func readTranscript(t *testing.T, file string) (r transcript) {
	t.Helper()
	lines := json.NewDecoder(bytes.NewReader(read(t, file)))
	must(t, lines.Decode(&r.At))
	for lines.More() {
		var c call
		must(t, lines.Decode(&c))
		r.Calls = append(r.Calls, c)
	}
	return r
}

func replay(t *testing.T, text []byte, r transcript) (calls []call) {
	t.Helper()
	dir, table := restore(t, text)
	n := open(t, dir, table, r.At)
	defer n.close()
	for _, c := range r.Calls {
		c = n.do(t, c)
		c.Answer = normalize(c.Answer)
		calls = append(calls, c)
	}
	n.check(t)
	return calls
}

// normalize removes texts for people and random values, and shortens long strings.
func normalize(answer any) any {
	switch v := answer.(type) {
	case map[string]any:
		for name, value := range v {
			v[name] = normalize(value)
		}
		for _, name := range []string{"message", "reason", "receipt", "url"} {
			delete(v, name)
		}
	case []any:
		for i := range v {
			v[i] = normalize(v[i])
		}
	case string:
		if len(v) > 200 {
			return fmt.Sprintf("%s… of %d bytes, CRC %08x", v[:20], len(v), crc32.ChecksumIEEE([]byte(v)))
		}
	}
	return answer
}

// diff describes the fields that are missing or have another value; additional fields are fine.
func diff(path string, want, got any) (out []string) {
	switch want := want.(type) {
	case map[string]any:
		got, _ := got.(map[string]any)
		for name, value := range want {
			out = append(out, diff(path+"."+name, value, got[name])...)
		}
	case []any:
		got, _ := got.([]any)
		for i := range min(len(want), len(got)) {
			out = append(out, diff(fmt.Sprintf("%s[%d]", path, i), want[i], got[i])...)
		}
		if len(want) != len(got) {
			out = append(out, fmt.Sprintf("%s has %d, had %d", path, len(got), len(want)))
		}
	default:
		if want != got {
			out = append(out, fmt.Sprintf("%s is %v, was %v", path, got, want))
		}
	}
	return out
}
