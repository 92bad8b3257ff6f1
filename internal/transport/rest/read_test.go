package rest_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestRecordsReportWhereToContinue(t *testing.T) {
	a := newAPI(t)
	a.produce(t, strings.Repeat(`{},`, 6)+`{}`)
	records, last := a.recordsPath(), a.messageID(6)
	var split wire.SegmentChange
	a.ok(t, &split, "POST", a.segmentPath()+"/split", "")

	page := get[wire.RecordList](t, a, records+"?offset=5&limit=1")
	if len(page.Records) != 1 || page.NextOffset != 6 || page.EndOfSegment {
		t.Errorf("got %+v, want one record and next_offset 6", page)
	}
	page = get[wire.RecordList](t, a, records+"?offset=6&limit=10")
	if len(page.Records) != 1 || page.Records[0].ID != last || page.Records[0].Receipt != "" || page.NextOffset != 7 || !page.EndOfSegment {
		t.Errorf("got %+v, want the last record without a receipt, and the end at offset 7", page)
	}
	wantEqual(t, "successors", page.Successors, split.Made)

	got := a.ok(t, nil, "GET", records+"?offset=6", "", "Accept", wire.MediaTypeBatch)
	for name, want := range map[string]string{
		wire.HeaderNextOffset: "7", wire.HeaderEndOfSegment: "true", wire.HeaderSuccessors: string(split.Made[0] + "," + split.Made[1]),
	} {
		wantEqual(t, name, got.Header.Get(name), want)
	}
	if fs := frames(t, got.body); len(fs) != 1 || fs[0].Claimed {
		t.Errorf("got %+v, want one unclaimed frame", fs)
	}
}

// peekPages follows the cursors of a peek, and returns the bodies with "|" between pages.
func peekPages(t *testing.T, a *api, query string) string {
	t.Helper()
	var pages []string
	for cursor := ""; len(pages) < 10; {
		page, bodies := get[wire.MessageList](t, a, orders+"/messages?"+query+"&cursor="+cursor), ""
		for _, m := range page.Messages {
			bodies += *m.Body
		}
		pages, cursor = append(pages, bodies), page.NextCursor
		if cursor == "" {
			break
		}
	}
	return strings.TrimSuffix(strings.Join(pages, "|"), "|")
}

func TestPeekContinuesWithDelayedMessages(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed"}`)
	for _, message := range []string{`{"body":"a"}`, `{"body":"b"}`, `{"body":"X","delay":30}`, `{"body":"Y","delay":60}`} {
		a.produce(t, message)
	}
	for query, want := range map[string]string{
		"limit=1":                                              "a|b",
		"include_delayed=true&limit=1":                         "a|b|X|Y",
		"include_delayed=true&limit=2":                         "ab|XY",
		"include_delayed=true&limit=3":                         "abX|Y",
		"include_delayed=true":                                 "abXY",
		"include_delayed=true&from=" + (now + 45_000).String(): "Y",
		"include_delayed=true&from=2999-01-31T12:00:00Z":       "",
		"offset=1&segment=" + string(a.segment()):              "b",
	} {
		wantEqual(t, query, peekPages(t, a, query), want)
	}
	got := get[wire.Message](t, a, orders+"/messages/"+a.messageID(1))
	wantEqual(t, "message by ID", got.ID+" "+*got.Body, a.messageID(1)+" b")
}

// An empty cursor means the first page, 10.0 is an integer, and an unescaped + in a time arrives as a space.
func TestQueryAcceptsWhatClientsSend(t *testing.T) {
	a := newAPI(t)
	a.produce(t, strings.Repeat(`{"body":"a"},`, queue.DefaultPageSize)+`{"body":"a"}`)
	wantEqual(t, "default page", len(get[wire.MessageList](t, a, orders+"/messages").Messages), queue.DefaultPageSize)
	wantEqual(t, "page of 10.0", len(get[wire.MessageList](t, a, orders+"/messages?cursor=&limit=10.0").Messages), 10)
	a.SetTime(time.Date(2026, 12, 21, 10, 59, 59, 0, time.UTC))
	a.produce(t, `{"body":"early"}`)
	a.Advance(time.Second)
	a.produce(t, `{"body":"on time"}`)
	for _, from := range []string{"2026-12-21T12:00:00+01:00", "2026-12-21T12:00:00%2B01:00", "2026-12-21T11:00:00Z"} {
		wantEqual(t, from, peekPages(t, a, "from="+from), "on time")
	}
}

func TestDelayedMessageCanBeReadEditedAndCanceled(t *testing.T) {
	a := newAPI(t)
	a.ok(t, nil, "PATCH", orders, `{"delays":"allowed"}`)
	id := a.produce(t, `{"key":"c42","body":"{}","headers":{"kind":"new"},"delay":30,"ttl":90}`)[0].DelayedID
	got := get[wire.Message](t, a, orders+"/delayed/"+id)
	wantEqual(t, "message", got, wire.Message{
		DelayedID: id, Version: got.Version, Key: "c42", Body: new("{}"), Headers: map[string]string{"kind": "new"}, Size: new(int64(2)),
		CreatedAt: wire.Time(now), VisibleAt: wire.Time(now + 30_000), ExpiresAt: wire.Time(now + 90_000),
	})
	var edited wire.Message
	patch := `{"body":"new","headers":{},"delay":5,"if_version":"` + got.Version + `"}`
	a.ok(t, &edited, "PATCH", orders+"/delayed/"+id, patch)
	a.wantFailure(t, "PATCH", orders+"/delayed/"+id, patch, queue.CodePreconditionFailed, "if_version")
	a.wantFailure(t, "PATCH", orders+"/delayed/"+id, `{"body":"x","if_version":""}`, queue.CodeInvalidArgument, "if_version")
	path := orders + "/delayed/" + edited.DelayedID
	got = get[wire.Message](t, a, path)
	if *got.Body != "new" || len(got.Headers) != 0 || got.VisibleAt != wire.Time(now+5000) {
		t.Errorf("got %+v, want the new body, no headers and a delay of 5 s", got)
	}
	wantEqual(t, "status of DELETE", a.do(t, "DELETE", path, "").StatusCode, 204)
}
