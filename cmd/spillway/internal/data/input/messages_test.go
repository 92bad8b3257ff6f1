package input_test

import (
	"encoding/json"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/pkg/client"
)

func readMessages(t testing.TB, text string) input.Reader {
	t.Helper()
	r, err := input.New(t.Context(), strings.NewReader(text), input.Options{Format: input.Messages, MaxRecordBytes: 20})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func TestMessageFieldsAreDecoded(t *testing.T) {
	r := readMessages(t, `{"id":"0123456789abcdef-7","body":"hello","attempt":2,"created_at":"2026-01-31T12:00:00.000Z","headers":{"a":"b"},"delay":1.5,"ttl":60}

{"key_base64":"/w==","body_base64":"AP8=","created_at":"2026-01-31T12:00:00.000Z","headers":{"spillway-created-at":"before"}}
{"body":""}
`)
	var first, second, third input.Record
	if err := errors.Join(r.Next(&first), r.Next(&second), r.Next(&third)); err != nil {
		t.Fatal(err)
	}
	if string(first.Body) != "hello" || first.Line != 1 || *first.Delay != 1500*time.Millisecond || first.TTL != time.Minute ||
		len(first.Headers) != 2 || first.Headers["a"] != "b" || first.Headers[input.HeaderCreated] != "2026-01-31T12:00:00.000Z" {
		t.Errorf("%+v", first)
	}
	if string(second.Body) != "\x00\xff" || string(second.Key) != "\xff" || second.Line != 3 || second.Headers[input.HeaderCreated] != "before" {
		t.Errorf("%+v", second)
	}
	if len(third.Body)+len(third.Headers) != 0 || third.Delay != nil || third.TTL != 0 {
		t.Errorf("%+v", third)
	}
	if err := r.Next(&first); !errors.Is(err, io.EOF) {
		t.Error(err)
	}
}

// TestPrintedMessagesRoundTrip checks that a printed message can be read back at any age, and that an expired one keeps a TTL.
func TestPrintedMessagesRoundTrip(t *testing.T) {
	now := time.Now()
	for left, want := range map[time.Duration]time.Duration{
		time.Hour: time.Hour, time.Millisecond: time.Millisecond, time.Microsecond: time.Millisecond, 0: time.Millisecond, -time.Hour: time.Millisecond,
	} {
		m := &client.Received{Key: []byte("k"), Body: []byte("hello"), Size: 5, Created: now.Add(-time.Minute), Visible: now.Add(left), Expires: now.Add(left)}
		line, err := json.Marshal(input.NewMessage(m, m.Body, now))
		if err != nil {
			t.Fatal(err)
		}
		var rec input.Record
		if err := readMessages(t, string(line)).Next(&rec); err != nil || rec.TTL != want || *rec.Delay != max(0, left.Round(time.Millisecond)) || string(rec.Body) != "hello" {
			t.Errorf("with %v left it is read as %+v, %v", left, rec, err)
		}
	}
}

// TestBadMessagesAreSkipped checks that a line that would lose data is rejected with its number, and that reading continues.
func TestBadMessagesAreSkipped(t *testing.T) {
	for line, want := range map[string]string{
		`{"boddy":"a"}`:                       "boddy",
		`{"key":"a"}`:                         "neither body nor body_base64",
		`{"body":"a","body_base64":"YQ=="}`:   "both body and body_base64",
		`{"body_base64":"%"}`:                 "body_base64: illegal base64",
		`{"body":"a"} {"body":"b"}`:           "more than one",
		`{"body":"a"}}`:                       "more than one",
		`"a"`:                                 "is not a message",
		`{"body":"a`:                          "is not a message",
		"{\"body\":\"\xff\"}":                 "UTF-8",
		`{"body":"a","delay":-1}`:             "delay: must be 0 to 31622400 seconds",
		`{"body":"a","ttl":0}`:                "ttl: must be 0.001 to",
		`{"error":{"message":"checksum"}}`:    "checksum",
		`{"body":"123456789012345678901"}`:    "longer than 20 bytes",
		strings.Repeat(" ", 1<<20) + `{"a":1`: "longer than 20 bytes",
	} {
		r := readMessages(t, line+"\n"+`{"body":"next"}`)
		var rec input.Record
		err := r.Next(&rec)
		bad, ok := errors.AsType[*input.BadRecord](err)
		if !ok || bad.Line != 1 || !strings.Contains(err.Error(), want) {
			t.Errorf("%.50q: %v, want %q", line, err, want)
		}
		if err := r.Next(&rec); err != nil || string(rec.Body) != "next" {
			t.Errorf("after %.50q: %v, %q", line, err, rec.Body)
		}
	}
}

func FuzzMessages(f *testing.F) {
	f.Add([]byte(`{"id":"0123456789abcdef-7","key_base64":"/w==","body":"hello","created_at":"2026-01-31T12:00:00.000Z","headers":{"a":"b"},"delay":1.5,"ttl":60}`))
	fuzz(f, input.Options{Format: input.Messages}, func(t *testing.T, rec input.Record) {
		if len(rec.Body) > 64 || rec.TTL < 0 {
			t.Fatalf("%+v", rec)
		}
	})
}
