package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/pkg/local"
)

// responsePath is the name of step.Response in transcripts, and the root of the paths in testdata/corrected.txt.
const responsePath = "answer"

// transcript is a list of steps, with the responses that one version returned on its own data. The clock starts at At.
type transcript struct {
	At    time.Time
	Steps []step
}

// TestStored restores the snapshot of each earlier version, replays its transcript, and compares the responses. It does
// the same with data that the current code writes, which keeps the generator of the next baseline working.
func TestStored(t *testing.T) {
	current := filepath.Join(t.TempDir(), "current")
	if *store != "" {
		current = filepath.Join("testdata", "stored", *store)
	}
	must(t, os.MkdirAll(current, 0o750))
	for _, kind := range []string{"folder", "table"} {
		generate(t, filepath.Join(current, kind))
		files, err := filepath.Glob("testdata/stored/*/" + kind + ".txt")
		must(t, err)
		if *store == "" {
			files = append(files, filepath.Join(current, kind+".txt"))
		}
		for _, file := range files {
			t.Run(filepath.Base(filepath.Dir(file))+"/"+kind, func(t *testing.T) {
				if kind == "folder" { // openTable calls t.Setenv, which a parallel test must not
					t.Parallel()
				}
				r := readTranscript(t, strings.TrimSuffix(file, ".txt")+".jsonl")
				r.verify(t, replay(t, read(t, file), r))
			})
		}
	}
}

// verify compares the responses of a replay with the recorded ones.
func (r transcript) verify(t *testing.T, replayed []step) {
	t.Helper()
	corrected := strings.Split(string(read(t, "testdata/corrected.txt")), "\n")
	for i, got := range replayed {
		want := r.Steps[i]
		d := diff(responsePath, want.Response, got.Response)
		d = slices.DeleteFunc(d, func(d string) bool { return slices.Contains(corrected, want.Do+": "+d) })
		if got.Status != want.Status || len(d) > 0 {
			t.Errorf("step %d, %s %.200s: got status %d, want %d; %.1000s", i, want.Do, want.Body, got.Status, want.Status, strings.Join(d, "; "))
		}
	}
}

// generate runs the scenario on the current code, and writes the snapshot to file.txt and the transcript to file.jsonl.
func generate(t *testing.T, file string) {
	t.Helper()
	var table *dynamotest.Server
	if filepath.Base(file) == "table" {
		table = newTable(t)
	}
	n := openNode(t, t.TempDir(), table, time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))
	r := transcript{Steps: (&scenario{node: n, t: t}).run()}
	r.At = time.Unix(0, n.clock.Load()).UTC()
	n.close()
	text := n.snapshot(t)
	write(t, file+".txt", text)
	var lines bytes.Buffer
	must(t, json.NewEncoder(&lines).Encode(r.At))
	for _, c := range replay(t, text, r) {
		must(t, json.NewEncoder(&lines).Encode(c))
	}
	write(t, file+".jsonl", lines.Bytes())
}

func readTranscript(t *testing.T, file string) (r transcript) {
	t.Helper()
	lines := json.NewDecoder(bytes.NewReader(read(t, file)))
	must(t, lines.Decode(&r.At))
	for lines.More() {
		var c step
		must(t, lines.Decode(&c))
		respell(c.Response)
		r.Steps = append(r.Steps, c)
	}
	return r
}

// respell writes the values of a recorded response as the API does today: a topic's "ready" messages are "stored", and an SQS
// handle is in standard base64. The recorded requests keep their handles.
func respell(response any) {
	fields, _ := response.(map[string]any)
	if counts, _ := fields["messages"].(map[string]any); counts["ready"] != nil {
		counts["stored"] = counts["ready"]
		delete(counts, "ready")
	}
	messages, _ := fields["Messages"].([]any)
	for _, message := range messages {
		message := message.(map[string]any)
		message["ReceiptHandle"] = strings.NewReplacer("-", "+", "_", "/").Replace(message["ReceiptHandle"].(string))
	}
}

// replay runs a transcript on a snapshot, and returns the steps with their normalized responses.
func replay(t *testing.T, text []byte, r transcript) []step {
	t.Helper()
	dir, table := restore(t, text)
	n := openNode(t, dir, table, r.At)
	defer n.close()
	return n.replay(t, r)
}

// replay runs the steps of a transcript, and then fsck.
func (n *node) replay(t *testing.T, r transcript) (steps []step) {
	t.Helper()
	for _, c := range r.Steps {
		c = n.do(t, c)
		c.Response = normalize(c.Response)
		steps = append(steps, c)
	}
	n.fsck(t)
	return steps
}

// normalize removes human-readable texts and random values from a response, and abbreviates long strings.
func normalize(response any) any {
	switch v := response.(type) {
	case map[string]any:
		for name, value := range v {
			v[name] = normalize(value)
		}
		for _, name := range []string{"message", "receipt", "url"} {
			delete(v, name)
		}
		if v["delayed_id"] != nil { // an edit gives the message a random version
			delete(v, "version")
		}
		if v["attempts"] == nil { // the reason of a pending message is the consumer's stored text
			delete(v, "reason")
		}
		if v["severity"] != nil { // a problem
			delete(v, "cause")
			delete(v, "action")
			delete(v, "command")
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
	return response
}

// diff describes the fields of want that got lacks or has with another value. Additional fields are compatible.
// testdata/corrected.txt quotes these descriptions, so their wording must not change.
func diff(path string, want, got any) (out []string) {
	switch want := want.(type) {
	case map[string]any:
		got, _ := got.(map[string]any)
		for name, value := range want {
			if name == "job_id" && got["message_id"] != nil { // a lookup's field was renamed
				name = "message_id"
			}
			out = append(out, diff(path+"."+name, value, got[name])...)
		}
	case []any:
		got, _ := got.([]any)
		if strings.HasSuffix(path, ".problems") {
			return diffProblems(path, want, got)
		}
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

// diffProblems compares the problems that have the same code. Every code must remain, but the severities, the order that follows
// from them, and further problems are not part of the promise.
func diffProblems(path string, want, got []any) (out []string) {
	for i, w := range want {
		recorded, _ := w.(map[string]any)
		matches := 0
		for _, g := range got {
			if problem, _ := g.(map[string]any); problem != nil && problem["code"] == recorded["code"] {
				problem = maps.Clone(problem)
				problem["severity"] = recorded["severity"]
				out = append(out, diff(fmt.Sprintf("%s[%d]", path, i), recorded, problem)...)
				matches++
			}
		}
		if matches != 1 {
			out = append(out, fmt.Sprintf("%s has %d of %v, had 1", path, matches, recorded["code"]))
		}
	}
	return out
}

// TestServe starts a complete server, on the real clock, on the data folder of each earlier version. The server must
// return every message that has neither a time to live nor a retention age.
func TestServe(t *testing.T) {
	folders, err := filepath.Glob("testdata/stored/*/folder.txt")
	must(t, err)
	for _, folder := range folders {
		dir, _ := restore(t, read(t, folder))
		// httptest.NewRequest sets the host example.com, and the proxy forwards it.
		s, err := local.Start(t.Context(), local.Options{Dir: dir, Listen: "127.0.0.1:0", Hosts: []string{"example.com"}})
		must(t, err)
		address, err := url.Parse(s.URL())
		must(t, err)
		n := &node{Handler: httputil.NewSingleHostReverseProxy(address)}
		compared, agedOutPrefix := 0, ""
		for _, c := range readTranscript(t, strings.TrimSuffix(folder, ".txt")+".jsonl").Steps {
			m, _ := c.Response.(map[string]any)
			config, _ := m["config"].(map[string]any)
			if retention, _ := config["retention"].(map[string]any); retention["age"] != nil && retention["age"] != 0.0 {
				agedOutPrefix = c.Do + "/" // retention has dropped this topic's messages by now
			}
			agedOut := agedOutPrefix != "" && strings.HasPrefix(c.Do, agedOutPrefix)
			if agedOut || m["id"] == nil || m["expires_at"] != nil || !strings.Contains(c.Do, "/messages/") {
				continue
			}
			compared++
			if d := diff(responsePath, c.Response, normalize(n.do(t, c).Response)); len(d) > 0 {
				t.Errorf("%s: %s", c.Do, d)
			}
		}
		if compared == 0 {
			t.Errorf("%s: got no message to compare, want at least one that never expires", folder)
		}
		n.drain(t, "/v1/topics/log/subscriptions/read")
		must(t, s.Close(context.Background()))
	}
}
