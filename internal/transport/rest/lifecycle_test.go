package rest_test

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestMessageLifecycle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		var topic wire.Topic
		a.ok(t, &topic, "PUT", "/v1/topics/orders", `{"delays":"ignored","attributes":{"team":"a"}}`)
		a.ok(t, nil, "PUT", "/v1/topics/orders", `{"attributes":{"team":"a"}}`)
		if got := a.do(t, "PUT", "/v1/topics/orders", `{"max_delay":5}`); got.apiError().Code != queue.CodeTopicExists {
			t.Errorf("another config: got %s, want topic_exists", got.body)
		}
		sub := "/v1/topics/orders/subscriptions/billing"
		a.ok(t, nil, "PUT", sub, `{"backoff":[1,2],"start":"earliest"}`)
		a.ok(t, nil, "PUT", sub, `{"backoff":[1,2],"start":"earliest"}`)

		var produced wire.ProduceAnswer
		a.ok(t, &produced, "POST", "/v1/topics/orders/messages", `{"messages":[{"key":"c42","body":"{}","headers":{"kind":"new"},"delay":30,"ttl":3600},
		{"body_base64":"/w=="},{"body":"ok","delay":0}]}`, "Idempotency-Key", "k1")
		// A delay of 0 needs no warning, because the topic does not delay messages anyway.
		if len(produced.Results) != 3 || produced.Results[0].Warnings[0] != "delay_ignored" || len(produced.Results[2].Warnings) != 0 {
			t.Fatalf("got %+v, want 3 results, and delay_ignored only for a positive delay", produced)
		}
		var again wire.ProduceAnswer
		a.ok(t, &again, "POST", "/v1/topics/orders/messages", `{"messages":[{"key":"c42","body":"{}","headers":{"kind":"new"},"delay":30,"ttl":3600},
		{"body_base64":"/w=="},{"body":"ok","delay":0}]}`, "Idempotency-Key", "k1")
		if again.Results[0].ID != produced.Results[0].ID {
			t.Errorf("the same key: got %+v, want the first results", again)
		}
		if got := a.do(t, "POST", "/v1/topics/orders/messages", `{"messages":[{}]}`, "Idempotency-Key", "k1"); got.StatusCode != 422 {
			t.Errorf("the same key with another body: got %d %s, want 422", got.StatusCode, got.body)
		}
		big := send(a, "/v1/topics/orders/messages", `{"messages":[{"body":"`+strings.Repeat("x", 1<<20+1)+`"},{"body":"fits"}]}`)
		if !strings.Contains(string(big), `"field":"body","limit":1048576`) || !strings.Contains(string(big), `"id":`) {
			t.Errorf("got %s, want an error for the large body and an ID for the other", big)
		}

		var list wire.MessageList
		a.ok(t, &list, "POST", sub+"/claims", `{"max_messages":10,"wait":1}`)
		at := slices.IndexFunc(list.Messages, func(m wire.Message) bool { return m.ID == produced.Results[0].ID })
		if len(list.Messages) != 4 || at < 0 || *list.Messages[at].Body != "{}" || list.Messages[at].Headers["kind"] != "new" {
			t.Fatalf("got %+v, want all 4 messages with their bodies and headers", list)
		}
		var settled wire.ReceiptsAnswer
		a.ok(t, &settled, "POST", sub+"/ack", `{"receipts":["`+list.Messages[0].Receipt+`"]}`)
		a.ok(t, &settled, "POST", sub+"/extend", `{"receipts":["`+list.Messages[1].Receipt+`"],"visibility_timeout":60}`)
		a.ok(t, &settled, "POST", sub+"/release", `{"receipts":["`+list.Messages[1].Receipt+`"],"delay":0,"reason":"later"}`)
		if !settled.Results[0].OK {
			t.Errorf("release: got %+v, want OK", settled)
		}
		a.ok(t, &settled, "POST", sub+"/ack", `{"receipts":["`+list.Messages[1].Receipt+`"]}`)
		if settled.Results[0].Error == nil || settled.Results[0].Error.Code != queue.CodeClaimLost {
			t.Errorf("ack after the release: got %+v, want claim_lost", settled.Results[0])
		}
		var st wire.Subscription
		a.ok(t, &st, "GET", sub, "")
		if st.Status.Ready != 1 || st.Status.InFlight != 2 {
			t.Errorf("got %+v, want 1 ready and 2 in flight", st.Status)
		}
		a.ok(t, nil, "POST", sub+"/seek", `{"to":"earliest"}`)
		seg, _, _ := strings.Cut(produced.Results[0].ID, "-")
		var records wire.RecordList
		a.ok(t, &records, "GET", "/v1/topics/orders/segments/"+seg+"/records", "")
		if len(records.Records) != 4 || records.NextOffset != 4 || records.EndOfSegment {
			t.Errorf("got %+v, want 4 records of an open segment", records)
		}
		a.ok(t, nil, "GET", "/v1/topics/orders/messages/"+produced.Results[2].ID, "")
		a.ok(t, nil, "GET", "/v1/topics/orders/messages?limit=1&include_delayed=true", "")
		a.ok(t, nil, "GET", "/v1/topics/orders/segments", "")
		for target, code := range map[string]queue.Code{
			"/v1/topics/none": queue.CodeTopicNotFound, "/v1/topics/orders/subscriptions/none": queue.CodeSubscriptionNotFound,
			"/v1/topics/orders/messages/" + seg + "-99": queue.CodeMessageNotFound, "/v1/topics/orders/segments/0000000000000000/records": queue.CodeSegmentNotFound,
			"/v1/topics/orders/delayed/9000000000000-00000000000000dd-0": queue.CodeDelayedNotFound,
		} {
			if got := a.do(t, "GET", target, ""); got.apiError().Code != code {
				t.Errorf("%s: got %s, want %s", target, got.body, code)
			}
		}
		a.ok(t, nil, "DELETE", sub, "")
		a.ok(t, nil, "DELETE", "/v1/topics/orders", "")
	})
}

func TestBatchCanBeClaimedAsFramesAndByReference(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", "/v1/topics/orders", "")
		sub := "/v1/topics/orders/subscriptions/billing"
		a.ok(t, nil, "PUT", sub, "")
		var in []batch.Record
		for i := range 100 {
			key := []byte("k" + strconv.Itoa(i))
			in = append(in, batch.Record{Slot: queue.SlotOf(key), Key: key, Body: noise(t, 1000)})
		}
		data := encoded(t, batch.CodecNone, in...)
		var runs wire.RunsAnswer
		a.ok(t, &runs, "POST", "/v1/topics/orders/messages", string(data), "Content-Type", wire.MediaTypeBatch, "Spillway-Producer-Id", "p", "Spillway-Producer-Sequence", "1")
		if len(runs.Runs) != 1 || runs.Runs[0].Count != 100 {
			t.Fatalf("got %+v, want one run of 100", runs)
		}
		got := a.ok(t, nil, "POST", sub+"/claims", `{"max_messages":40}`, "Accept", wire.MediaTypeBatch)
		n := 0
		for _, f := range frames(t, got.body) {
			for d, err := range f.Messages() {
				if err != nil || len(d.Body) != 1000 {
					t.Errorf("%v: %v, or the body is not 1000 bytes", d.ID, err)
				}
				n++
			}
			a.ok(t, nil, "POST", sub+"/ack", `{"receipts":["`+f.Receipt().String()+`"]}`)
		}
		if n != 40 {
			t.Errorf("got %d messages, want 40", n)
		}
		var list wire.MessageList
		a.ok(t, &list, "POST", sub+"/claims", `{"max_messages":100,"deliver":"reference"}`)
		if len(list.Messages) != 60 {
			t.Fatalf("got %d messages, want 60", len(list.Messages))
		}
		ref := list.Messages[7].Reference
		body := a.fetch(t, ref)
		if blob.FormatChecksum(blob.CRC32C(body)) != ref.Checksum {
			t.Errorf("the %d bytes at %+v do not match the checksum", len(body), ref)
		}
	})
}

// fetch downloads the bytes of a reference, without credentials.
func (a *api) fetch(t *testing.T, ref *wire.Reference) []byte {
	t.Helper()
	r := httptest.NewRequest(http.MethodGet, ref.URL, nil)
	r.Header.Set("Range", "bytes="+strconv.FormatInt(ref.Offset, 10)+"-"+strconv.FormatInt(ref.Offset+ref.Length-1, 10))
	w := httptest.NewRecorder()
	a.handler.ServeHTTP(w, r)
	if w.Code >= 300 {
		t.Fatalf("%s: got %d %s, want success", ref.URL, w.Code, w.Body)
	}
	b, err := io.ReadAll(w.Body)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestUploadedPayloadCanBeClaimedByReference(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", "/v1/topics/orders", "")
		sub := "/v1/topics/orders/subscriptions/billing"
		a.ok(t, nil, "PUT", sub, "")
		body := noise(t, 100_000)
		var up wire.UploadsAnswer
		a.ok(t, &up, "POST", "/v1/topics/orders/uploads", `{"objects":[{"size":100000,"checksum":"`+blob.FormatChecksum(blob.CRC32C(body))+`"}]}`)
		r := httptest.NewRequest(up.Uploads[0].Method, up.Uploads[0].URL, strings.NewReader(string(body)))
		for name, value := range up.Uploads[0].Headers {
			r.Header.Set(name, value)
		}
		w := httptest.NewRecorder()
		a.handler.ServeHTTP(w, r)
		if w.Code >= 300 {
			t.Fatalf("upload: got %d %s, want success", w.Code, w.Body)
		}
		var produced wire.ProduceAnswer
		a.ok(t, &produced, "POST", "/v1/topics/orders/references", `{"references":[{"object":"`+up.Uploads[0].Object+`","format":"payload","key":"k"},
		{"object":"uploads/none","format":"batch"}]}`)
		if len(produced.Results) != 2 || produced.Results[0].ID == "" || produced.Results[1].Error == nil {
			t.Fatalf("got %+v, want an ID and then an error", produced)
		}
		var list wire.MessageList
		a.ok(t, &list, "POST", sub+"/claims", `{"deliver":"reference"}`)
		if len(list.Messages) != 1 || !bytes.Equal(a.fetch(t, list.Messages[0].Reference), body) || list.Messages[0].Key != "k" {
			t.Errorf("got %+v, want a reference to the uploaded body, with its key", list)
		}
	})
}

func TestDelayedMessageLifecycle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", "/v1/topics/late", `{"default_delay":60}`)
		var produced wire.ProduceAnswer
		a.ok(t, &produced, "POST", "/v1/topics/late/messages", `{"messages":[{"body":"a"},{"body":"b","ttl":1},{"body":"now","delay":0}]}`)
		if produced.Results[0].DelayedID == "" || produced.Results[1].Warnings[0] != "expires_before_visible" || produced.Results[2].ID == "" {
			t.Fatalf("got %+v, want a delayed message, a warning and a visible message", produced)
		}
		path := "/v1/topics/late/delayed/" + produced.Results[0].DelayedID
		a.ok(t, nil, "GET", "/v1/topics/late/delayed", "")
		a.ok(t, nil, "PATCH", path, `{"body":"changed","headers":{"a":"b"},"delay":30}`)
		var m wire.Message
		a.ok(t, &m, "GET", path, "")
		if *m.Body != "changed" || m.Headers["a"] != "b" {
			t.Errorf("got %+v, want the edited body and headers", m)
		}
		var topic wire.Topic
		a.ok(t, &topic, "GET", "/v1/topics/late", "")
		if topic.Messages.Stored != 1 || topic.Messages.Delayed == 0 {
			t.Errorf("got %+v, want 1 ready and some delayed", topic.Messages)
		}
		var list wire.MessageList
		a.ok(t, &list, "GET", "/v1/topics/late/messages?include_delayed=true", "")
		if len(list.Messages) < 2 || list.Messages[0].ID == "" || list.Messages[1].DelayedID == "" {
			t.Errorf("got %+v, want a visible message and then delayed ones", list)
		}
		a.ok(t, nil, "DELETE", path, "")
		if got := a.do(t, "GET", path, ""); got.StatusCode != 404 {
			t.Errorf("after the cancellation: got %d %s, want 404", got.StatusCode, got.body)
		}
	})
}

func TestSplitAndMergeKeepAllMessages(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		var topic wire.Topic
		a.ok(t, &topic, "PUT", "/v1/topics/orders", `{"scaling":{"max_segments":4,"target_bytes_per_second":1000}}`)
		if want := (wire.Policy{MinSegments: 1, MaxSegments: 4, TargetMessagesPerSecond: 5000, TargetBytesPerSecond: 1000}); topic.Scaling != want {
			t.Errorf("policy %+v, want %+v", topic.Scaling, want)
		}
		produce := func() {
			a.ok(t, nil, "POST", "/v1/topics/orders/messages", `{"messages":[{"key":"a"},{"key":"b"},{"key":"c"},{"key":"d"}]}`)
		}
		produce()
		segments := func(query string) []wire.Segment {
			var page wire.SegmentList
			a.ok(t, &page, "GET", "/v1/topics/orders/segments"+query, "")
			return page.Segments
		}
		first := segments("")[0]
		split := "/v1/topics/orders/segments/" + string(first.ID) + "/split"
		var change wire.SegmentChange
		a.ok(t, &change, "POST", split, `{"at":[16384,49152],"dry_run":true}`)
		if len(change.Made) != 0 || len(segments("")) != 1 {
			t.Errorf("the dry run created segments: %+v", change)
		}
		a.ok(t, &change, "POST", split, `{"at":[16384,49152]}`)
		produce()
		open := segments("?state=open")
		if len(open) != 3 || len(change.Made) != 3 || open[0].Epoch != 2 {
			t.Fatalf("got %+v after %+v, want 3 open segments of epoch 2", open, change)
		}
		for body, field := range map[string]string{`{"at":[16384]}`: "at", `{"into":17}`: "into", `{"at":[1],"into":2}`: "at"} {
			got := a.do(t, "POST", "/v1/topics/orders/segments/"+string(change.Made[0])+"/split", body)
			if e := got.apiError(); e.Code != queue.CodeInvalidArgument || e.Details.Field != field {
				t.Errorf("%s: got %s, want an error for %s", body, got.body, field)
			}
		}
		for _, c := range []struct {
			target, body string
			code         queue.Code
		}{
			{split, `{}`, queue.CodeSegmentSealed},
			{"/v1/topics/orders/segments/" + string(change.Made[1]) + "/split", `{"into":3}`, queue.CodeSegmentBounds},
			{"/v1/topics/orders/segments/0123456789abcdef/split", `{}`, queue.CodeSegmentNotFound},
			{"/v1/topics/nope/segments/0123456789abcdef/split", `{}`, queue.CodeTopicNotFound},
		} {
			if got := a.do(t, "POST", c.target, c.body); got.apiError().Code != c.code {
				t.Errorf("%s %s: got %s, want %s", c.target, c.body, got.body, c.code)
			}
		}
		merge := `{"segments":["` + string(change.Made[2]) + `","` + string(change.Made[1]) + `"]}`
		var merged wire.SegmentChange
		a.ok(t, &merged, "POST", "/v1/topics/orders/segments/merge", merge)
		if got := a.do(t, "POST", "/v1/topics/orders/segments/merge", merge); got.apiError().Code != queue.CodeSegmentSealed {
			t.Errorf("the same merge again: got %s, want segment_sealed", got.body)
		}
		a.ok(t, &topic, "PATCH", "/v1/topics/orders", `{"scaling":{"min_segments":2,"max_segments":0,"target_bytes_per_second":0}}`)
		if topic.Scaling.MinSegments != 2 || topic.Scaling.MaxSegments != 256 || topic.Scaling.TargetBytesPerSecond != 5<<20 {
			t.Errorf("got policy %+v, want 2 to 256 segments and the default target", topic.Scaling)
		}
		two := `{"segments":["` + string(change.Made[0]) + `","` + string(merged.Made[0]) + `"]}`
		if got := a.do(t, "POST", "/v1/topics/orders/segments/merge", two); got.apiError().Code != queue.CodeSegmentBounds {
			t.Errorf("a merge below the minimum: got %s, want %s", got.body, queue.CodeSegmentBounds)
		}
		if got := a.do(t, "PATCH", "/v1/topics/orders", `{"scaling":{"max_segments":1}}`); got.apiError().Details.Field != "scaling.max_segments" {
			t.Errorf("a maximum below the minimum: got %s, want an error for scaling.max_segments", got.body)
		}
		total := uint64(0)
		for _, s := range segments("") {
			total += uint64(s.NextOffset)
			if (s.State == "sealed") != (s.SealedAt != 0) || s.Commits > 0 && s.Mean.MessagesPerSecond == 0 {
				t.Errorf("got %+v, want sealed_at exactly if sealed, and a mean rate if it has commits", s)
			}
		}
		if total != 8 {
			t.Errorf("got %d messages, want 8", total)
		}
		var events wire.EventList
		a.ok(t, &events, "GET", "/v1/events?topic=orders&limit=1", "")
		cursor := events.NextCursor
		events = wire.EventList{}
		a.ok(t, &events, "GET", "/v1/events?topic=orders&limit=1&cursor="+cursor, "")
		if len(events.Events) != 1 || events.NextCursor != "" || events.Events[0].Reason != "by hand" {
			t.Errorf("got %+v, want a last page with one manual event", events)
		}
		a.ok(t, &events, "GET", "/v1/events?topic=other", "")
		if len(events.Events) != 0 {
			t.Errorf("got %+v for another topic, want no events", events)
		}
	})
}

func TestIfMatchProtectsAgainstLostUpdates(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", "/v1/topics/orders", `{"delays":"allowed"}`)
		a.ok(t, nil, "PUT", "/v1/topics/orders/subscriptions/billing", "")
		for target, patch := range map[string][2]string{
			"/v1/topics/orders":                       {`{"default_ttl":60}`, `{"default_ttl":70}`},
			"/v1/topics/orders/subscriptions/billing": {`{"visibility_timeout":60}`, `{"visibility_timeout":70}`},
		} {
			read := a.ok(t, nil, "GET", target, "").Header.Get("ETag")
			a.ok(t, nil, "POST", "/v1/topics/orders/messages", `{"messages":[{}]}`)
			changed := a.ok(t, nil, "PATCH", target, patch[0], "If-Match", `"other", W/`+read).Header.Get("ETag")
			if read == "" || changed == read {
				t.Errorf("%s: got ETag %s and then %s, want two different ones", target, read, changed)
			}
			if got := a.do(t, "PATCH", target, patch[1], "If-Match", read); got.StatusCode != 412 || got.apiError().Code != queue.CodePreconditionFailed {
				t.Errorf("%s: got %d %s, want 412", target, got.StatusCode, got.body)
			}
			if now := a.ok(t, nil, "GET", target, "").Header.Get("ETag"); now != changed {
				t.Errorf("%s: got ETag %s after a rejected patch, want %s", target, now, changed)
			}
			a.ok(t, nil, "PATCH", target, patch[1], "If-Match", "*")
		}
		old := a.ok(t, nil, "PUT", "/v1/topics/again", "").Header.Get("ETag")
		a.ok(t, nil, "DELETE", "/v1/topics/again", "")
		if now := a.ok(t, nil, "PUT", "/v1/topics/again", "").Header.Get("ETag"); now == old {
			t.Error("a recreated topic has the ETag of the deleted one")
		}
		var produced wire.ProduceAnswer
		a.ok(t, &produced, "POST", "/v1/topics/orders/messages", `{"messages":[{"delay":60}]}`)
		for target, method := range map[string]string{
			"/v1/topics/orders/delayed/" + produced.Results[0].DelayedID: "PATCH", "/v1/topics/orders": "DELETE", "/v1/topics/orders/subscriptions/billing": "PUT",
		} {
			if got := a.do(t, method, target, `{}`, "If-Match", `"x"`); got.StatusCode != 400 || got.apiError().Details.Field != "If-Match" {
				t.Errorf("%s %s: got %s, want If-Match to be rejected", method, target, got.body)
			}
		}
	})
}

func TestReplayedResponseIsMarked(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		a.ok(t, nil, "PUT", "/v1/topics/orders", "")
		produced := func() response {
			return a.ok(t, nil, "POST", "/v1/topics/orders/messages", `{"messages":[{"body":"x"}]}`, "Idempotency-Key", "k")
		}
		first, second := produced(), produced()
		if mark := first.Header.Get("Idempotent-Replayed"); mark != "" {
			t.Errorf("first response: got Idempotent-Replayed %q, want none", mark)
		}
		if mark := second.Header.Get("Idempotent-Replayed"); mark != "true" || !bytes.Equal(first.body, second.body) {
			t.Errorf("second response: got Idempotent-Replayed %q and %s, want true and %s", mark, second.body, first.body)
		}
	})
}

// In the table, SEG, TOPIC and MODIFIED stand for the topic's segment ID, its own ID and its modification time.
func TestTopicLifecycle(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newSystem(t)
		var topic wire.Topic
		var produced wire.ProduceAnswer
		a.ok(t, &topic, "PUT", "/v1/topics/a", "")
		a.ok(t, &produced, "POST", "/v1/topics/a/messages", `{"messages":[{},{},{},{}]}`)
		at := produced.Results[0].VisibleAt.String()
		known := strings.NewReplacer("SEG", strings.TrimSuffix(produced.Results[0].ID, "-0"), "MODIFIED", topic.ModifiedAt.String(), "TOPIC", string(topic.ID))
		for _, c := range []struct {
			call, body string
			status     int
			has        string
		}{
			{"GET topics/a", "", 200, `"held_by":[{"reason":"no_retention"}],"oldest_at":"` + at + `","newest_at":"` + at + `"}`},
			{"PATCH topics/a", `{"attributes":{"v":"1"},"if_modified_at":"MODIFIED"}`, 200, `"v":"1"`},
			{"PATCH topics/a", `{"attributes":{"v":"2"},"if_modified_at":"MODIFIED"}`, 409, `"code":"conflict"`},
			{"PATCH topics/a", `{"if_modified_at":"today"}`, 400, `"field":"if_modified_at"`},
			{"PUT topics/z", `{"if_modified_at":"MODIFIED"}`, 400, `"field":"if_modified_at"`},

			{"POST topics/a/messages", `{"messages":[{}],"expected_offset":{"SEG":3}}`, 409, `"current":{"offsets":{"SEG":4}}`},
			{"POST topics/a/messages", `{"messages":[{}],"expected_offset":{"SEG":null}}`, 400, `"field":"expected_offset"`},
			{"POST topics/a/messages", `{"messages":[{}],"expected_offset":{}}`, 400, `"field":"expected_offset"`},
			{"POST topics/a/messages", `{"messages":[{}],"expected_offset":4}`, 400, `"field":"expected_offset"`},
			{"POST topics/a/messages?expected_offset=SEG-4", `{"messages":[{}]}`, 400, `encoded batches only`},
			{"POST topics/a/messages", `{"messages":[{},{"ttl":0}],"expected_offset":{"SEG":4}}`, 400, `"field":"messages[1].ttl"`},
			{"PUT topics/a/fence", `{}`, 400, `"field":"token"`},
			{"PUT topics/a/fence", `{"token":"one","if":""}`, 200, `{"epoch":1,"active":true}`},
			{"PUT topics/a/fence", `{"token":"two","if":""}`, 409, `"code":"fenced"`},
			{"POST topics/a/messages", `{"messages":[{}]}`, 409, `"current":{"epoch":1}`},
			{"POST topics/a/messages", `{"messages":[{}],"fence":"one","expected_offset":{"SEG":4}}`, 200, `"id":"SEG-4"`},
			{"PUT topics/a/fence", `{"token":""}`, 200, `{"epoch":2,"active":false}`},

			{"POST topics/a/fork", `{}`, 400, `"field":"to"`},
			{"POST topics/a/fork", `{"to":"f","at":"soon"}`, 400, `"field":"at"`},
			{"POST topics/a/fork", `{"to":"f"}`, 201, `"fork":{"parent":"a","parent_id":"TOPIC","cut":{"SEG":5}}`},
			{"POST topics/a/fork", `{"to":"f"}`, 200, `"oldest_at":"` + at},
			{"POST topics/a/fork", `{"to":"f","at":2}`, 409, `topic_exists`},
			{"POST topics/a/fork", `{"to":"e","at":"earliest"}`, 201, `"cut":{}`},
			{"DELETE topics/e", "", 204, ""},
			{"GET topics/a", "", 200, `{"reason":"fork","name":"f"},{"reason":"deleted_fork","name":"e"}]`},

			{"POST topics/a/truncate", `{}`, 400, `"field":"before"`},
			{"POST topics/a/truncate", `{"before":6}`, 400, `"field":"before"`},
			{"POST topics/a/truncate", `{"before":1}`, 200, `"start":{"SEG":1}`},
			{"POST topics/a/truncate", `{"before":"SEG-2"}`, 200, `"reason":"truncated","messages":2`},
			{"POST topics/a/truncate", `{"before":{"SEG":1}}`, 200, `"start":{"SEG":2}`},
			{"PUT topics/a/subscriptions/s", `{"start":"SEG-3"}`, 201, `"ready":2`},
			{"POST topics/a/subscriptions/s/seek", `{"to":5,"skip_unfinished":true}`, 200, `"ready":0`},

			{"POST topics/a/rename", `{"to":"f"}`, 409, `topic_exists`},
			{"POST topics/a/rename", `{"to":"b","leave_link":true}`, 200, `"links":["a"],"forks":["f"],"fence":{"epoch":2,"active":false}`},
			{"GET topics/a", "", 200, `"link":{"name":"a","target":"b"}`},
			{"PUT links/l", `{"target":"f"}`, 201, `"target":"f"`},
			{"PUT links/l", `{"target":"a"}`, 200, `"target":"b"`},
			{"PUT links/b", `{"target":"f"}`, 409, `topic_exists`},
			{"GET links/b", "", 404, `link_not_found`},

			{"POST topics/l/seal", "", 400, `is a link`},
			{"POST topics/b/seal", `{"delayed":"drop"}`, 400, `"field":"delayed"`},
			{"POST topics/b/seal", `{"delayed":"dead_letter"}`, 400, `no dead-letter topic`},
			{"POST topics/b/seal", "", 200, `"state":"sealed"`},
			{"POST topics/l/messages", `{"messages":[{}]}`, 409, `topic_sealed`},
			{"POST topics/l/subscriptions/s/claims", "", 200, `{"messages":[],"end":true}`},
			{"GET topics/b/subscriptions/s", "", 200, `"end":true`},
			{"POST topics/b/fork", `{"to":"g"}`, 201, `"cut":{"SEG":5}`},
			{"POST topics/b/truncate", `{"before":"latest"}`, 200, `"start":{"SEG":5},"links"`},
			{"GET topics?prefix=a", "", 200, `"link":{"name":"a","target":"b"}`},
			{"GET topics?prefix=b", "", 200, `"state":"sealed"}`},
			{"GET topics?prefix=f", "", 200, `"state":"open","forked":true`},

			{"PUT topics/q", "", 201, ""},
			{"PUT topics/q/subscriptions/s", "", 201, ""},
			{"POST topics/q/pause", "", 200, `"paused":true`},
			{"POST topics/q/messages", `{"messages":[{},{}]}`, 200, `"id"`},
			{"POST topics/q/subscriptions/s/pause", "{}", 200, `},"paused":true`},
			{"GET topics/q/subscriptions/s", "", 200, `"topic_paused":true`},
			{"POST topics/q/resume", "", 200, ""},
			{"GET topics/q/subscriptions", "", 200, `"paused":true`},
			{"POST topics/q/subscriptions/s/claims", "", 200, `{"messages":[],"paused":true}`},
			{"POST topics/q/subscriptions/s/purge", "", 200, `{"purged":2}`},
			{"POST topics/q/subscriptions/s/resume", "", 200, `"ready":0`},
			{"POST topics/q/subscriptions/s/claims", "", 200, `{"messages":[]}`},
			{"POST topics/q/subscriptions/x/pause", "", 404, `subscription_not_found`},
			{"DELETE topics/q?if_empty=true", "", 409, `topic_not_empty`},
			{"DELETE topics/q?if_empty", "", 400, `if_empty`},
			{"POST topics/q/purge", `{"before":1}`, 400, `before`},
			{"POST topics/l/purge", "", 400, `is a link`},
			{"POST topics/q/purge", "", 200, `{"purged":2}`},
			{"POST topics/q/purge", "", 200, `{"purged":0}`},
			{"DELETE topics/q?if_empty=true", "", 204, ""},

			{"DELETE topics/b", "", 204, ""},
			{"GET topics/f", "", 200, `"parent":"b","parent_id":"TOPIC","parent_deleted":true`},
			{"GET links/l", "", 200, `"target":"b","dangling":true`},
			{"DELETE links/l", "", 204, ""},
		} {
			method, path, _ := strings.Cut(known.Replace(c.call), " ")
			got := a.do(t, method, "/v1/"+path, known.Replace(c.body))
			if got.StatusCode != c.status || !strings.Contains(string(got.body), known.Replace(c.has)) {
				t.Errorf("%s %s: %d %s\nwant %d with %s", c.call, c.body, got.StatusCode, got.body, c.status, c.has)
			}
		}
	})
}

func TestBatchConditionsAreChecked(t *testing.T) {
	enc := batch.NewEncoder(batch.Options{})
	if err := enc.Add(&batch.Record{}); err != nil {
		t.Fatal(err)
	}
	data, err := enc.Finish(nil, [batch.NonceSize]byte{})
	if err != nil {
		t.Fatal(err)
	}
	const one = string(segmentA) + "-1"
	for name, c := range map[string]struct{ query, fence, field string }{
		"no offsets":    {"", "a", wire.QueryExpectedOffset},
		"no segment":    {"17", "a", wire.QueryExpectedOffset},
		"segment twice": {one + "," + one, "a", wire.QueryExpectedOffset},
		"not encoded":   {one, "100%", wire.HeaderFence},
	} {
		got := newAPI(t).do(t, "POST", "/v1/topics/a/messages?expected_offset="+c.query, string(data), "Content-Type", wire.MediaTypeBatch, wire.HeaderFence, c.fence)
		if d := got.apiError().Details; d == nil || d.Field != c.field {
			t.Errorf("%s: got %s, want an error for %s", name, got.body, c.field)
		}
	}
}
