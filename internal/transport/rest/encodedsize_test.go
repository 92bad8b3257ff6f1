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

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// largeResponse makes a request without the harness's validation, which is slow for a large response.
func largeResponse(t *testing.T, a *api, method, target string) []byte {
	t.Helper()
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, httptest.NewRequest(method, target, nil))
	if w.Code != 200 || w.Body.Len() > queue.MaxClaimBytes {
		t.Fatalf("%s %s: status %d with %d bytes", method, target, w.Code, w.Body.Len())
	}
	return w.Body.Bytes()
}

// withZeros has two deliveries of a message of n zeros, which JSON writes with six bytes each.
func withZeros(t *testing.T, n int) *api {
	a := newAPI()
	a.released = make(chan []queue.Receipt, 1)
	first := deliver(encoded(t, batch.CodecNone, batch.Record{Body: make([]byte, n)}), 1)
	second := first
	second.Offset++
	a.deliveries = []consume.Delivery{first, second}
	return a
}

func TestTextWithTooManyEscapesComesInBase64(t *testing.T) {
	const size = 6 << 20
	a, want := withZeros(t, size), []byte(`"body_base64":"`+base64.StdEncoding.EncodeToString(make([]byte, size))+`"`)
	a.deliveries = a.deliveries[:1]
	for _, request := range [][2]string{
		{"POST", claims},
		{"GET", "/v1/topics/orders/messages"},
		{"GET", "/v1/topics/orders/messages/" + string(segmentA) + "-5"},
		{"GET", "/v1/topics/orders/segments/" + string(segmentA) + "/records"},
	} {
		if got := largeResponse(t, a, request[0], request[1]); !bytes.Contains(got, want) {
			t.Errorf("%s: %.200s", request, got)
		}
	}
}

func TestResponseEndsAtItsEncodedLimit(t *testing.T) {
	a := withZeros(t, 3<<20)
	left := a.deliveries[1].Offset
	// fieldsAfter decodes the fields that follow the only message of a response.
	fieldsAfter := func(response []byte, into any) {
		t.Helper()
		_, rest, _ := bytes.Cut(response, []byte("\n],"))
		if err := json.Unmarshal(slices.Concat([]byte("{"), rest), into); err != nil || bytes.Count(response, []byte(`"body"`)) != 1 {
			t.Fatalf("%v: %.200s", err, rest)
		}
	}
	largeResponse(t, a, "POST", claims)
	if back := a.givenBack(); len(back) != 1 || back[0].Lo != left {
		t.Errorf("the claim gave back %+v", back)
	}
	var records wire.RecordList
	if fieldsAfter(largeResponse(t, a, "GET", "/v1/topics/orders/segments/"+string(segmentA)+"/records"), &records); records.NextOffset != left || records.EndOfSegment {
		t.Errorf("the records continue with %+v", records)
	}
	var peeked wire.MessageList
	fieldsAfter(largeResponse(t, a, "GET", "/v1/topics/orders/messages"), &peeked)
	if cursor, _ := base64.RawURLEncoding.DecodeString(peeked.NextCursor); !strings.HasSuffix(string(cursor), queue.MessageID{Segment: segmentA, Offset: left}.String()) {
		t.Errorf("the peek continues at %q", cursor)
	}
}

func TestDelayedPageEndsByItsEncodedSize(t *testing.T) {
	a := newSystem(t)
	a.ok(t, nil, "PUT", "/v1/topics/later", `{"default_delay":60}`)
	message := `{"body_base64":"` + base64.StdEncoding.EncodeToString(make([]byte, 750_000)) + `"}`
	a.ok(t, nil, "POST", "/v1/topics/later/messages", `{"messages":[`+message+`,`+message+`]}`)
	for _, target := range []string{"/v1/topics/later/delayed", "/v1/topics/later/messages?include_delayed=true"} {
		if got := string(largeResponse(t, a, "GET", target)); strings.Count(got, `"delayed_id"`) != 1 || !strings.Contains(got, `"next_cursor"`) {
			t.Errorf("%s has %d messages in %d bytes", target, strings.Count(got, `"delayed_id"`), len(got))
		}
	}
}

func TestExpiredDelayedMessageIsNotListed(t *testing.T) {
	now := time.Now()
	a := newSystemOn(t, memmeta.New(t), func() time.Time { return now })
	a.ok(t, nil, "PUT", "/v1/topics/later", `{"default_delay":60}`)
	a.ok(t, nil, "POST", "/v1/topics/later/messages", `{"messages":[{"body":"expired","ttl":1},{"body":"alive"}]}`)
	now = now.Add(time.Second)
	for _, target := range []string{"/v1/topics/later/delayed", "/v1/topics/later/messages?include_delayed=true"} {
		var page wire.MessageList
		if a.ok(t, &page, "GET", target, ""); len(page.Messages) != 1 || *page.Messages[0].Body != "alive" {
			t.Errorf("%s has %+v", target, page.Messages)
		}
	}
}
