package rest_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// largeResponse makes a request without the harness's validation, which is slow for a large response.
func largeResponse(t *testing.T, a *api, method, target string) []byte {
	t.Helper()
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, httptest.NewRequest(method, target, nil))
	if w.Code != 200 || w.Body.Len() > queue.MaxClaimBytes {
		t.Fatalf("%s %s: got %d with %d bytes, want 200 within MaxClaimBytes", method, target, w.Code, w.Body.Len())
	}
	return w.Body.Bytes()
}

func TestDelayedPageEndsByItsEncodedSize(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", "/v1/topics/later", `{"default_delay":60}`)
		message := `{"body_base64":"` + base64.StdEncoding.EncodeToString(make([]byte, 750_000)) + `"}`
		a.ok(t, nil, "POST", "/v1/topics/later/messages", `{"messages":[`+message+`,`+message+`]}`)
		for _, target := range []string{"/v1/topics/later/delayed", "/v1/topics/later/messages?include_delayed=true"} {
			if got := string(largeResponse(t, a, "GET", target)); strings.Count(got, `"delayed_id"`) != 1 || !strings.Contains(got, `"next_cursor"`) {
				t.Errorf("%s: got %d messages in %d bytes, want one and a cursor", target, strings.Count(got, `"delayed_id"`), len(got))
			}
		}
	})
}

func TestExpiredDelayedMessageIsNotListed(t *testing.T) {
	now := time.Now()
	a := newSystemOn(t, memmeta.New(t), func() time.Time { return now })
	a.ok(t, nil, "PUT", "/v1/topics/later", `{"default_delay":60}`)
	a.ok(t, nil, "POST", "/v1/topics/later/messages", `{"messages":[{"body":"expired","ttl":1},{"body":"alive"}]}`)
	now = now.Add(time.Second)
	for _, target := range []string{"/v1/topics/later/delayed", "/v1/topics/later/messages?include_delayed=true"} {
		var page wire.MessageList
		a.ok(t, &page, "GET", target, "")
		if len(page.Messages) != 1 || *page.Messages[0].Body != "alive" {
			t.Errorf("%s: got %+v, want only the unexpired message", target, page.Messages)
		}
	}
}

// withZeros returns an API with count messages of size zero bytes, each of which takes six bytes in JSON.
func withZeros(t *testing.T, count, size int) *api {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"max_message_bytes":8388608}`)
	for range count {
		a.Send("orders", produce.Message{Body: make([]byte, size)})
	}
	return a
}

func TestTextWithTooManyEscapesIsSentInBase64(t *testing.T) {
	const size = 6 << 20
	a, want := withZeros(t, 1, size), []byte(`"body_base64":"`+base64.StdEncoding.EncodeToString(make([]byte, size))+`"`)
	for _, request := range [][2]string{
		{"POST", claims}, {"GET", orders + "/messages"}, {"GET", orders + "/messages/" + a.messageID(0)}, {"GET", a.recordsPath()},
	} {
		if got := largeResponse(t, a, request[0], request[1]); !bytes.Contains(got, want) {
			t.Errorf("%s: got %.200s, want the body in base64", request, got)
		}
	}
}

func TestResponseEndsAtItsEncodedLimit(t *testing.T) {
	a := withZeros(t, 2, 3<<20)
	// fieldsAfter decodes the fields that follow the only message of a response.
	fieldsAfter := func(body []byte, into any) {
		t.Helper()
		_, fields, _ := bytes.Cut(body, []byte("\n],"))
		if err := json.Unmarshal(slices.Concat([]byte("{"), fields), into); err != nil || bytes.Count(body, []byte(`"body"`)) != 1 {
			t.Fatalf("got %.200s (%v), want one message and further fields", fields, err)
		}
	}
	wantEqual(t, "claimed messages", bytes.Count(largeResponse(t, a, "POST", claims), []byte(`"body"`)), 1)
	a.wantUndelivered(t, 1)
	var records wire.RecordList
	fieldsAfter(largeResponse(t, a, "GET", a.recordsPath()), &records)
	if records.NextOffset != 1 || records.EndOfSegment {
		t.Errorf("got %+v, want the records to continue at offset 1", records)
	}
	var peeked wire.MessageList
	fieldsAfter(largeResponse(t, a, "GET", orders+"/messages"), &peeked)
	if cursor, _ := base64.RawURLEncoding.DecodeString(peeked.NextCursor); !strings.HasSuffix(string(cursor), a.messageID(1)) {
		t.Errorf("got cursor %q, want the peek to continue at %s", cursor, a.messageID(1))
	}
}

// smallLimit is a MaxResponseBytes that tests can reach cheaply.
const smallLimit = 100_000

func newLimitedAPI(t *testing.T) *api {
	return newAPI(t, func(d *rest.Deps) { d.MaxResponseBytes = smallLimit })
}

func TestClaimReleasesExactlyWhatDoesNotFit(t *testing.T) {
	message := batch.Record{Body: []byte(strings.Repeat("x", 20_000))}
	for accept, unsent := range map[string][]queue.Offset{wire.MediaTypeJSON: {4, 5}, wire.MediaTypeBatch: {3, 4, 5}} {
		a := newLimitedAPI(t)
		for range 2 {
			a.produceBatch(t, encoded(t, batch.CodecNone, message, message, message))
		}
		got, count := a.ok(t, nil, "POST", claims, `{"max_messages":10}`, "Accept", accept), 0
		if accept == wire.MediaTypeJSON {
			var out wire.MessageList
			got.into(t, &out)
			count = len(out.Messages)
		} else {
			for _, f := range frames(t, got.body) {
				count += f.Count
			}
		}
		if want := 6 - len(unsent); count != want || len(got.body) > smallLimit {
			t.Errorf("%s: got %d messages in %d bytes, want %d in at most %d", accept, count, len(got.body), want, smallLimit)
		}
		a.wantUndelivered(t, unsent...)
	}
}

func TestFirstMessageFitsByFallingBackToBase64(t *testing.T) {
	a, body := newLimitedAPI(t), bytes.Repeat([]byte{1}, 60_000)
	a.Send("orders", produce.Message{Body: body})
	var out wire.MessageList
	got := a.ok(t, &out, "POST", claims, "")
	if m := out.Messages; len(m) != 1 || m[0].Body != nil || *m[0].BodyBase64 != base64.StdEncoding.EncodeToString(body) || len(got.body) > smallLimit {
		t.Errorf("got %.200s in %d bytes, want the body in base64", got.body, len(got.body))
	}
	a.wantUndelivered(t)
}

func TestDelayedMessagesAreListedWithinTheLimit(t *testing.T) {
	a := newLimitedAPI(t)
	a.ok(t, nil, "PUT", "/v1/topics/later", `{"default_delay":60}`)
	for _, size := range []int{60_000, 60_001, 2 * smallLimit} {
		a.ok(t, nil, "POST", "/v1/topics/later/messages", `{"messages":[{"body":"`+strings.Repeat("x", size)+`"}]}`)
	}
	for _, target := range []string{"/v1/topics/later/delayed?", "/v1/topics/later/messages?include_delayed=true&"} {
		hasBody := map[int64]bool{}
		for cursor, more := "", true; more; {
			var page wire.MessageList
			a.ok(t, &page, "GET", target+"cursor="+cursor, "")
			for _, m := range page.Messages {
				hasBody[*m.Size] = m.Body != nil
				var alone wire.Message
				a.ok(t, &alone, "GET", "/v1/topics/later/delayed/"+m.DelayedID, "")
				wantEqual(t, "the message by its ID", alone, m)
			}
			cursor, more = page.NextCursor, page.NextCursor != ""
		}
		wantEqual(t, target, hasBody, map[int64]bool{60_000: true, 60_001: true, 2 * smallLimit: false})
	}
}

func TestReadBeyondTheLimitAsksForFewerEntries(t *testing.T) {
	a := newLimitedAPI(t)
	for range 2 {
		a.produceBatch(t, encoded(t, batch.CodecNone, batch.Record{Body: []byte(strings.Repeat("x", 60_000))}))
	}
	for _, target := range []string{orders + "/messages", a.recordsPath()} {
		for _, accept := range []string{"", wire.MediaTypeBatch} {
			got := a.do(t, "GET", target, "", "Accept", accept)
			if e := got.apiError(); got.StatusCode != 413 || e.Code != queue.CodeTooLarge || !strings.Contains(e.Message, "ask for fewer") {
				t.Errorf("%s, %q: got %d %.200s, want 413", target, accept, got.StatusCode, got.body)
			}
		}
	}
}
