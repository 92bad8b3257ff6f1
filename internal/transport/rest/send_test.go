package rest_test

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const narrow = 100_000

func narrowAPI() *api {
	a := newAPI(func(d *rest.Deps) { d.MaxResponseBytes = narrow })
	a.released = make(chan []queue.Receipt, 1)
	return a
}

// givenBack gives the receipts that the last call released.
func (a *api) givenBack() []queue.Receipt {
	select {
	case r := <-a.released:
		return r
	default:
		return nil
	}
}

// TestClaimGivesWhatFits: what the answer has no room for goes back, and nothing else does.
func TestClaimGivesWhatFits(t *testing.T) {
	body := []byte(strings.Repeat("x", 20_000))
	d := deliver(encoded(t, batch.CodecNone, batch.Record{Slot: 1, Body: body}, batch.Record{Slot: 2, Body: body}, batch.Record{Slot: 3, Body: body}), 3)
	second := d
	second.Offset += 3
	for accept, want := range map[string]struct {
		count int
		left  queue.Offset
	}{"": {4, d.Offset + 4}, wire.MediaTypeBatch: {3, d.Offset + 3}} {
		a := narrowAPI()
		a.deliveries = []consume.Delivery{d, second}
		got := a.do(t, "POST", claims, `{"max_messages":10}`, "Accept", accept)
		count := 0
		if accept == "" {
			var out wire.MessageList
			got.into(t, &out)
			count = len(out.Messages)
		} else {
			for _, f := range frames(t, got.body) {
				count += f.Count
			}
		}
		left := a.givenBack()
		if count != want.count || len(got.body) > narrow || len(left) != 1 || left[0].Lo != want.left || left[0].Hi != d.Offset+6 || left[0].Claim != d.Claim {
			t.Errorf("%q: %d messages in %d bytes, given back %+v", accept, count, len(got.body), left)
		}
	}
}

// TestOneMessageAlwaysFits: a text that has more escapes than the answer has room for comes in base 64.
func TestOneMessageAlwaysFits(t *testing.T) {
	a := narrowAPI()
	text := strings.Repeat("\x01", 60_000)
	a.deliveries = []consume.Delivery{deliver(encoded(t, batch.CodecNone, batch.Record{Body: []byte(text)}), 1)}
	got := a.do(t, "POST", claims, "")
	var out struct {
		Messages []struct {
			Body   *string
			Base64 []byte `json:"body_base64"`
		}
	}
	if err := json.Unmarshal(got.body, &out); err != nil || len(out.Messages) != 1 || out.Messages[0].Body != nil || string(out.Messages[0].Base64) != text {
		t.Errorf("%v: %.200s", err, got.body)
	}
	if left := a.givenBack(); left != nil || len(got.body) > narrow {
		t.Errorf("%d bytes, given back %+v", len(got.body), left)
	}
}

// TestReadingTooMuch: whoever only reads is told to ask for less.
func TestReadingTooMuch(t *testing.T) {
	a := narrowAPI()
	body := []byte(strings.Repeat("x", 60_000))
	d := deliver(encoded(t, batch.CodecNone, batch.Record{Slot: 1, Body: body}), 1)
	d.Claim = queue.ClaimID{}
	a.deliveries = []consume.Delivery{d, d}
	for _, target := range []string{"/v1/topics/orders/messages", "/v1/topics/orders/segments/" + string(segmentA) + "/records"} {
		for _, accept := range []string{"", wire.MediaTypeBatch} {
			got := a.do(t, "GET", target, "", "Accept", accept)
			if e := got.fault(); got.StatusCode != http.StatusRequestEntityTooLarge || e.Code != queue.CodeTooLarge || !strings.Contains(e.Message, "ask for fewer") {
				t.Errorf("%s, %q: %d %.200s", target, accept, got.StatusCode, got.body)
			}
		}
	}
}
