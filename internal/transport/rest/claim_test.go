package rest_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

func frames(t testing.TB, body []byte) (out []*wire.Frame) {
	t.Helper()
	for r := wire.NewFrameReader(bytes.NewReader(body)); ; {
		f, err := r.Next()
		if errors.Is(err, io.EOF) {
			return out
		}
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, f)
	}
}

// noise returns n incompressible bytes. Calls with the same n return the same bytes.
func noise(t testing.TB, n int) []byte {
	b := make([]byte, n)
	_, _ = seed.Stream(t, 1).Read(b) // never fails
	return b
}

func TestFramesCarryWholeAndSlicedBatches(t *testing.T) {
	for _, codec := range []batch.Codec{batch.CodecNone, batch.CodecZstd} {
		a := newAPI(t)
		var records []batch.Record
		for i := range 100 {
			records = append(records, batch.Record{Slot: queue.Slot(i), Key: []byte("k" + strconv.Itoa(i)), Body: noise(t, 2000)})
		}
		data := encoded(t, codec, records...)
		whole, part := deliver(data, 100), deliver(data, 10)
		part.First, part.Offset = 40, 140
		payload := logview.Delivery{
			Segment: segmentB, Offset: 3, Count: 1, Claim: queue.ClaimID{7}, Attempt: 2, ClaimExpires: now + 1,
			Ref:  &record.Ref{Kind: record.RefPayload, Count: 1, Created: now, CRC: blob.CRC32C([]byte("body")), HasCRC: true, Key: []byte("pk"), MinExpires: now + 5, MaxExpires: now + 5},
			Data: []byte("body"),
		}
		a.deliveries = []logview.Delivery{whole, part, payload}
		got := a.do(t, "POST", craftedClaims, `{"max_messages":200}`, "Accept", "text/plain, "+wire.MediaTypeBatch+";q=0.9")
		fs := frames(t, got.body)
		if len(fs) != 3 || got.Header.Get("Content-Length") != strconv.Itoa(len(got.body)) {
			t.Fatalf("%v: got %d frames with %v, want 3 and their Content-Length", codec, len(fs), got.Header)
		}
		if !bytes.Equal(fs[0].Payload, data) {
			t.Errorf("%v: a whole batch was not sent unchanged", codec)
		}
		if len(fs[1].Payload) > len(data)/2 || fs[1].First != 0 {
			t.Errorf("%v: a tenth of the batch took %d of %d bytes, want at most half", codec, len(fs[1].Payload), len(data))
		}
		i := 40
		for d, err := range fs[1].Messages() {
			if err != nil || string(d.Key) != "k"+strconv.Itoa(i) || !bytes.Equal(d.Body, noise(t, 2000)) || d.ID.Offset != queue.Offset(100+i) {
				t.Errorf("%v: message %d: got %v, %v, want its key, body and offset", codec, i, d.ID, err)
			}
			i++
		}
		for d, err := range fs[2].Messages() {
			if err != nil || string(d.Body) != "body" || d.Attempt != 2 || d.Expires != now+5 || string(d.Key) != "pk" || d.Receipt.Claim != (queue.ClaimID{7}) {
				t.Errorf("%v: got payload %+v, %v, want the fields of the delivery", codec, d, err)
			}
		}
	}
}

func TestJSONAndFramesAgree(t *testing.T) {
	headers, err := batch.MakeHeaders(map[string]string{"a": "1", "b": "2"})
	if err != nil {
		t.Fatal(err)
	}
	over, err := batch.MakeHeaders(map[string]string{"b": "3", "reason": "late"})
	if err != nil {
		t.Fatal(err)
	}
	d := deliver(encoded(t, batch.CodecZstd,
		batch.Record{Slot: 1, Body: []byte("one"), Headers: headers, CreatedDelta: time.Second, DedupID: []byte("d")},
		batch.Record{Slot: 2, Body: []byte("two"), TTL: time.Hour}), 2)
	d.Ref.Headers, d.Ref.DefaultTTL = over, 60_000
	a := newAPI(t)
	a.deliveries = []logview.Delivery{d}
	var list wire.MessageList
	a.do(t, "POST", craftedClaims, "").into(t, &list)
	fs := frames(t, a.do(t, "POST", craftedClaims, "", "Accept", wire.MediaTypeBatch).body)
	i := 0
	for got, err := range fs[0].Messages() {
		m := list.Messages[i]
		if err != nil || m.ID != got.ID.String() || *m.Body != string(got.Body) || m.Receipt != got.Receipt.String() ||
			!reflect.DeepEqual(m.Headers, got.Headers.Map()) || m.CreatedAt.Millis() != got.Created || m.ExpiresAt.Millis() != got.Expires ||
			m.VisibleAt.Millis() != got.Visible || m.DedupID != string(got.DedupID) || m.Attempt != got.Attempt {
			t.Errorf("the forms differ:\nJSON  %+v\nframe %+v, %v", m, got, err)
		}
		i++
	}
	if i != 2 || list.Messages[0].Headers["b"] != "3" || list.Messages[0].Headers["a"] != "1" || list.Messages[0].ExpiresAt != wire.Time(now+61_000) {
		t.Errorf("got %+v, want 2 messages with the ref's headers and default TTL applied", list.Messages)
	}
}

func TestAttemptFlagsAreInJSONAndFrames(t *testing.T) {
	d := deliver(encoded(t, batch.CodecNone, batch.Record{Body: []byte("one")}), 1)
	d.LastAttempt, d.RunAlone = true, true
	a := newAPI(t)
	a.deliveries = []logview.Delivery{d}
	var list wire.MessageList
	a.do(t, "POST", craftedClaims, "").into(t, &list)
	if m := list.Messages[0]; !m.LastAttempt || !m.RunAlone {
		t.Errorf("got %+v in JSON, want last_attempt and run_alone", m)
	}
	for _, accept := range []string{wire.MediaTypeBatch, "application/json;q=0.5, " + wire.MediaTypeBatch + "; flags=attempt"} {
		if f := frames(t, a.do(t, "POST", craftedClaims, "", "Accept", accept).body)[0]; !f.LastAttempt || !f.RunAlone {
			t.Errorf("%s: got LastAttempt %v and RunAlone %v, want both", accept, f.LastAttempt, f.RunAlone)
		}
	}
}

func TestReferencesLocateEachBody(t *testing.T) {
	plain := encoded(t, batch.CodecNone, batch.Record{Slot: 1, Body: []byte("first")}, batch.Record{Slot: 2, Body: []byte("second")})
	packed := encoded(t, batch.CodecZstd, batch.Record{Slot: 1, Body: []byte("first")}, batch.Record{Slot: 2, Body: []byte("second")})
	deliveryOf := func(data []byte, url string) logview.Delivery {
		d := deliver(nil, 2)
		index, err := batch.OpenIndex(data)
		if err != nil {
			t.Fatal(err)
		}
		d.Index, d.Ref.Pos, d.Ref.Len = data[:index.Header().PrefixLen()], 1000, int64(len(data))
		d.Presigned, d.PresignedExpires = &blob.Request{Method: "GET", URL: url, Headers: map[string]string{"x-h": "1"}}, now+900_000
		return d
	}
	payload := deliver(nil, 1)
	payload.Ref = &record.Ref{Kind: record.RefPayload, Count: 1, Len: 7 << 20, CRC: 0xabc, HasCRC: true, Created: now}
	payload.Presigned, payload.PresignedExpires = &blob.Request{Method: "GET", URL: "/v1/objects/p?sig=1"}, now+900_000
	a := newAPI(t)
	a.deliveries = []logview.Delivery{deliveryOf(plain, "/v1/objects/b?sig=1"), deliveryOf(packed, "https://s3.test/b?sig=1"), payload}
	var out wire.MessageList
	a.do(t, "POST", craftedClaims, `{"deliver":"reference"}`).into(t, &out)
	if len(out.Messages) != 5 {
		t.Fatalf("got %+v, want 5 messages", out)
	}
	second := out.Messages[1].Reference
	at := second.Offset - 1000
	if string(plain[at:at+second.Length]) != "second" || second.Checksum != blob.FormatChecksum(blob.CRC32C([]byte("second"))) ||
		second.Format != "payload" || second.Record != nil || second.URL != "http://queue.test/v1/objects/b?sig=1" || second.Headers["x-h"] != "1" {
		t.Errorf("uncompressed batch: got %+v, want the range and checksum of the body", second)
	}
	if r := out.Messages[3].Reference; r.Format != "batch" || *r.Record != 1 || r.Offset != 1000 || r.Length != int64(len(packed)) || r.Checksum != "" || r.URL != "https://s3.test/b?sig=1" {
		t.Errorf("compressed batch: got %+v, want record 1 of the whole batch", r)
	}
	if r := out.Messages[4].Reference; r.Offset != 0 || r.Length != 7<<20 || r.Checksum != "crc32c:00000abc" || r.Format != "payload" {
		t.Errorf("payload: got %+v, want the whole object with its checksum", r)
	}
	fs := frames(t, a.do(t, "POST", craftedClaims, `{"deliver":"reference"}`, "Accept", wire.MediaTypeBatch).body)
	if len(fs) != 3 || fs[0].Reference.URL != "http://queue.test/v1/objects/b?sig=1" || fs[1].Reference.Pos != 1000 || len(fs[2].Payload) != 0 {
		t.Errorf("got %+v, want 3 frames with the same references", fs)
	}
}

func TestPresignedURLsUseTheClientsAddress(t *testing.T) {
	ask := func(host, base string, secure bool) string {
		a := newAPI(t, func(d *rest.Deps) { d.BaseURL = base })
		target := "http://x.test/v1/topics/orders/uploads"
		if secure {
			target = "https://x.test/v1/topics/orders/uploads"
		}
		r := httptest.NewRequest("POST", target, strings.NewReader(`{"objects":[{"size":1}]}`))
		r.Host = host
		var out wire.UploadsAnswer
		a.send(t, r, "").into(t, &out)
		address, _, _ := strings.Cut(out.Uploads[0].URL, "/v1/objects/uploads/")
		return address
	}
	for _, c := range []struct {
		host, base string
		secure     bool
		want       string
	}{
		{"127.0.0.1:8080", "", false, "http://127.0.0.1:8080"},
		{"[::1]:8080", "", true, "https://[::1]:8080"},
		{"h", "https://public.test/", false, "https://public.test"},
		{"evil.test/x?", "", false, ""},
		{"", "", false, ""},
	} {
		if got := ask(c.host, c.base, c.secure); got != c.want {
			t.Errorf("%q: %q, want %q", c.host, got, c.want)
		}
	}
}

// An unreadable message carries an error, and its neighbors are intact.
func TestDamagedMessagesCarryAnError(t *testing.T) {
	data := encoded(t, batch.CodecNone, batch.Record{Slot: 1, Body: []byte("first")}, batch.Record{Slot: 2, Body: []byte("second")})
	data[bytes.Index(data, []byte("first"))] ^= 1
	lost := deliver([]byte("not a batch"), 2)
	a := newAPI(t)
	a.deliveries = []logview.Delivery{deliver(data, 2), lost}
	var out wire.MessageList
	a.do(t, "POST", craftedClaims, "").into(t, &out)
	if len(out.Messages) != 4 {
		t.Fatalf("got %+v, want 4 messages", out)
	}
	for i, m := range out.Messages {
		if damaged := i != 1; damaged != (m.Error != nil && m.Error.Code == queue.CodeCorrupt && m.Body == nil) || m.ID == "" || m.Receipt == "" || m.Attempt != 1 {
			t.Errorf("message %d: got %+v, want damaged: %t", i, m, damaged)
		}
	}
}

// brokenWriter fails after some bytes, as a connection does.
type brokenWriter struct {
	http.ResponseWriter
	left int
}

func (w *brokenWriter) Write(b []byte) (int, error) {
	w.left -= len(b)
	if w.left < 0 {
		return 0, io.ErrClosedPipe
	}
	return w.ResponseWriter.Write(b)
}

type closingWriter struct {
	http.ResponseWriter
	gone context.CancelFunc
}

func (w *closingWriter) Write(b []byte) (int, error) {
	w.gone()
	return w.ResponseWriter.Write(b)
}

type discard struct{ h http.Header }

func (d discard) Header() http.Header         { return d.h }
func (d discard) Write(b []byte) (int, error) { return len(b), nil }
func (d discard) WriteHeader(int)             {}

// A quality of 0 excludes a media type, also if it is written with decimals.
func TestQualityZeroExcludesFrames(t *testing.T) {
	for quality, want := range map[string]string{
		"": wire.MediaTypeBatch, ";q=1": wire.MediaTypeBatch, ";q=0.001": wire.MediaTypeBatch,
		";q=0": wire.MediaTypeJSON, ";q=0.0": wire.MediaTypeJSON, ";q=0.000": wire.MediaTypeJSON,
	} {
		got := newAPI(t).do(t, "POST", claims, `{}`, "Accept", wire.MediaTypeBatch+quality)
		if media := got.Header.Get("Content-Type"); media != want {
			t.Errorf("%q: got %s, want %s", quality, media, want)
		}
	}
}

// A client that prefers JSON, or has no preference, could not read frames.
func TestFramesAreSentOnlyIfPreferred(t *testing.T) {
	const frames = wire.MediaTypeBatch
	a := newAPI(t)
	for accept, want := range map[string]string{
		"":    wire.MediaTypeJSON,
		"*/*": wire.MediaTypeJSON,
		"application/json;q=1, " + frames + ";q=0.1": wire.MediaTypeJSON,
		frames + ", application/json":                wire.MediaTypeJSON,
		frames + ", */*":                             wire.MediaTypeJSON,
		frames + ";q=0.5, application/*;q=0.8":       wire.MediaTypeJSON,
		frames + ", application/json;q=0.9":          frames,
		frames + ";q=0.2, */*;q=0.1":                 frames,
		frames + ", application/json;q=0, */*":       frames,
	} {
		for _, target := range []string{claims, a.recordsPath()} {
			method := map[bool]string{true: "POST", false: "GET"}[target == claims]
			if got := a.do(t, method, target, "", "Accept", accept).Header.Get("Content-Type"); got != want {
				t.Errorf("%s with %q: got %s, want %s", target, accept, got, want)
			}
		}
	}
}

func TestClaimReturnsEveryField(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{"key":"c42","body":"{…}","ttl":60}`)
	a.produce(t, `{"key_base64":"/w==","body_base64":"/gA="}`)
	a.produce(t, `{}`)
	a.produce(t, `{"body":"beyond max_messages"}`)
	got := a.claim(t, `{"max_messages":3,"wait":5,"visibility_timeout":45,"deliver":"inline"}`)
	if len(got) != 3 {
		t.Fatalf("got %+v, want 3 messages", got)
	}
	for i, want := range []wire.Message{
		{Key: "c42", Body: new("{…}"), ExpiresAt: wire.Time(now + 60_000)},
		{KeyBase64: "/w==", BodyBase64: new("/gA=")},
		{Body: new("")},
	} {
		offset := queue.Offset(i)
		receipt, err := queue.ParseReceipt(got[i].Receipt)
		a.Must(err)
		want.ID, want.Attempt = a.messageID(offset), 1
		want.Receipt = queue.Receipt{Segment: a.segment(), Claim: receipt.Claim, Lo: offset, Hi: offset + 1}.String()
		want.CreatedAt, want.VisibleAt, want.ClaimExpiresAt = wire.Time(now), wire.Time(now), wire.Time(now+45_000)
		wantEqual(t, "message", got[i], want)
	}
	a.claim(t, "")
	wantEqual(t, "empty claim", string(a.ok(t, nil, "POST", claims, "").body), "{\"messages\":[]}\n")
}

func TestClaimHasALengthUnlessItIsStreamed(t *testing.T) {
	a := newAPI(t)
	for size, hasLength := range map[int]bool{1: true, 50_000: true, 200_000: false} {
		a.produce(t, `{"body":"`+strings.Repeat("x", size)+`"}`)
		got := a.do(t, "POST", claims, `{}`, "Accept-Encoding", "identity")
		if len(got.body) < size || (got.ContentLength == int64(len(got.body))) != hasLength {
			t.Errorf("a body of %d bytes: the response has %d bytes, and the length %d", size, len(got.body), got.ContentLength)
		}
	}
}

func TestClaimWaitsAsLongAsRequested(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.CreateTopic("orders", topics.Config{})
		a.Subscribe("orders", "billing", topics.SubscriptionConfig{})
		start := time.Now()
		a.claim(t, `{"wait":5}`)
		wantEqual(t, "wait of a claim", time.Since(start), 5*time.Second)
		start = time.Now()
		a.ok(t, nil, "GET", a.recordsPath()+"?wait=1.5", "")
		wantEqual(t, "wait for records", time.Since(start), 1500*time.Millisecond)
	})
}

// claimedAndLost returns the receipt of a live claim of offset 0, and one of offset 1 whose claim is lost.
func claimedAndLost(t *testing.T, a *api) (live, lost string) {
	t.Helper()
	a.produce(t, `{},{}`)
	claimed := a.claim(t, "")
	a.ok(t, nil, "POST", billing+"/release", `{"receipts":["`+claimed[1].Receipt+`"],"delay":0}`)
	a.claim(t, `{"visibility_timeout":3600}`)
	return claimed[0].Receipt, claimed[1].Receipt
}

func TestSettleReportsEachReceipt(t *testing.T) {
	for action, c := range map[string]struct {
		fields string
		// hidden is how long the message stays hidden, and attempt that of its next delivery; 0 if there is none.
		hidden  time.Duration
		attempt uint32
	}{
		"ack":     {"", time.Minute, 0},
		"release": {`,"delay":5,"count_delivery":false,"reason":"busy"`, 5 * time.Second, 1},
		"extend":  {`,"visibility_timeout":60`, time.Minute, 2},
	} {
		t.Run(action, func(t *testing.T) {
			a := newAPI(t)
			live, lost := claimedAndLost(t, a)
			var out wire.ReceiptsAnswer
			a.ok(t, &out, "POST", billing+"/"+action, fmt.Sprintf(`{"receipts":[%q,"…",%q]%s}`, live, lost, c.fields))
			wantEqual(t, "live receipt", out.Results[0], wire.ReceiptResult{OK: true})
			wantError(t, "malformed receipt", out.Results[1].Error, queue.CodeInvalidArgument, "receipts[1]")
			wantError(t, "lost receipt", out.Results[2].Error, queue.CodeClaimLost, "")
			a.Advance(c.hidden - time.Second)
			wantEqual(t, "messages while hidden", len(a.claim(t, "")), 0)
			a.Advance(3 * time.Second)
			var attempt uint32
			for _, m := range a.claim(t, "") {
				attempt = m.Attempt
			}
			wantEqual(t, "next attempt", attempt, c.attempt)
		})
	}
}

func TestReleaseReasonReachesTheDeadLetter(t *testing.T) {
	a := newAPI(t)
	a.CreateTopic("dead", topics.Config{})
	a.ok(t, nil, "PATCH", billing, deadLettersTo("dead"))
	a.produce(t, `{}`)
	a.ok(t, nil, "POST", billing+"/release", `{"receipts":["`+a.claim(t, "")[0].Receipt+`"],"dead_letter":true,"reason":"busy"}`)
	if got := a.ok(t, nil, "GET", "/v1/topics/dead/messages", ""); !bytes.Contains(got.body, []byte("busy")) {
		t.Errorf("got %s, want the reason", got.body)
	}
}

func TestClaimReportsEachPiggybackedAck(t *testing.T) {
	claimWithAcks := func(accept string) response {
		a := newAPI(t)
		live, lost := claimedAndLost(t, a)
		a.produce(t, `{}`)
		return a.ok(t, nil, "POST", claims, fmt.Sprintf(`{"ack":[%q,"nonsense",%q]}`, live, lost), "Accept", accept)
	}
	var out wire.MessageList
	claimWithAcks(wire.MediaTypeJSON).into(t, &out)
	if len(out.Messages) != 1 || len(out.Acked) != 3 || !out.Acked[0].OK {
		t.Fatalf("got %+v, want one message and three results, the first of them OK", out)
	}
	wantError(t, "malformed receipt", out.Acked[1].Error, queue.CodeInvalidArgument, "ack[1]")
	got := claimWithAcks(wire.MediaTypeBatch)
	wantEqual(t, "header", got.Header.Get(wire.HeaderAcked), "ok,invalid_argument,claim_lost")
	wantEqual(t, "frames", len(frames(t, got.body)), 1)
	for i, r := range wire.ParseAcked(got.Header.Get(wire.HeaderAcked)) {
		if want := out.Acked[i]; r.OK != want.OK || !r.OK && (r.Error.Code != want.Error.Code || r.Error.Message == "") {
			t.Errorf("result %d: got %+v, want %+v", i, r, want)
		}
	}
	receipt := queue.Receipt{Segment: segmentA, Claim: queue.ClaimID{1}, Lo: 1, Hi: 2}.String()
	tooMany := `{"ack":["` + strings.Repeat(receipt+`","`, queue.MaxClaimReceipts) + receipt + `"]}`
	wantError(t, "too many acks", new(newAPI(t).do(t, "POST", claims, tooMany).apiError()), queue.CodeInvalidArgument, "ack")
}

func TestClaimIsReleasedIfClientDisconnectsBeforeResponse(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{}`)
	ctx, disconnect := context.WithCancel(t.Context())
	defer disconnect()
	hooked := a.withHook(func(write bool) {
		if write {
			disconnect()
		}
	})
	got := hooked.send(t, httptest.NewRequestWithContext(ctx, "POST", claims, strings.NewReader(`{"wait":20}`)), "")
	wantEqual(t, "error code", got.apiError().Code, queue.CodeCanceled)
	a.wantUndelivered(t, 0)

	// The same if the service has returned the messages before it could notice.
	a.produce(t, `{}`)
	a.deliveries = a.Claim("orders", "billing", 1).Deliveries
	got = a.send(t, httptest.NewRequestWithContext(ctx, "POST", craftedClaims, nil), "")
	wantEqual(t, "error code", got.apiError().Code, queue.CodeCanceled)
	a.wantUndelivered(t, 1)
}

func TestClaimIsReleasedIfClientDisconnectsDuringResponse(t *testing.T) {
	for _, accept := range []string{wire.MediaTypeJSON, wire.MediaTypeBatch} {
		a := newAPI(t)
		a.Send("orders", produce.Message{Body: noise(t, 1<<20)})
		r := httptest.NewRequest("POST", claims, nil)
		r.Header.Set("Accept", accept)
		a.handler.ServeHTTP(&brokenWriter{httptest.NewRecorder(), 100}, r)
		a.wantUndelivered(t, 0)
	}
}

func TestClaimIsKeptIfClientDisconnectsAfterResponse(t *testing.T) {
	a := newAPI(t)
	a.produce(t, `{}`)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	a.handler.ServeHTTP(&closingWriter{httptest.NewRecorder(), cancel}, httptest.NewRequestWithContext(ctx, "POST", claims, nil))
	a.wantUndelivered(t)
}

func BenchmarkBinaryClaim(b *testing.B) {
	var records []batch.Record
	for range 1000 {
		records = append(records, batch.Record{Body: noise(b, 1000)})
	}
	a := newAPI(b)
	a.deliveries = []logview.Delivery{deliver(encoded(b, batch.CodecNone, records...), 1000)}
	for b.Loop() {
		r := httptest.NewRequest("POST", craftedClaims, nil)
		r.Header.Set("Accept", wire.MediaTypeBatch)
		a.handler.ServeHTTP(discard{http.Header{}}, r)
	}
}
