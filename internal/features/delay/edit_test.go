package delay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestEditedMessageIsPromotedAsEdited(t *testing.T) {
	large := bytes.Repeat([]byte("0123456789abcdef"), 2*queue.InlinePayloadBytes/16)
	for _, c := range []struct {
		name    string
		edits   []Edit
		body    string
		headers map[string]string
		visible int // seconds from creation
	}{
		{name: "body", edits: []Edit{{Body: new([]byte("new"))}}, body: "new", headers: map[string]string{"kind": "test"}, visible: 60},
		{name: "empty body", edits: []Edit{{Body: new([]byte{})}}, headers: map[string]string{"kind": "test"}, visible: 60},
		{name: "large body", edits: []Edit{{Body: &large}}, body: string(large), headers: map[string]string{"kind": "test"}, visible: 60},
		{name: "headers", edits: []Edit{{Headers: &map[string]string{"a": "b"}}}, body: "a-1", headers: map[string]string{"a": "b"}, visible: 60},
		{name: "no headers", edits: []Edit{{Headers: &map[string]string{}}}, body: "a-1", visible: 60},
		{name: "later", edits: []Edit{{Delay: new(90 * time.Second)}}, body: "a-1", headers: map[string]string{"kind": "test"}, visible: 90},
		{name: "sooner", edits: []Edit{{Delay: new(20 * time.Second)}}, body: "a-1", headers: map[string]string{"kind": "test"}, visible: 20},
		{
			name: "in the past is now", edits: []Edit{{Delay: new(time.Duration(0))}}, body: "a-1", headers: map[string]string{"kind": "test"}, visible: 10,
		},
		{name: "the same", edits: []Edit{{Delay: new(60 * time.Second)}}, body: "a-1", headers: map[string]string{"kind": "test"}, visible: 60},
		{
			name: "all, then again", visible: 70, body: "two", headers: map[string]string{"n": "1"},
			edits: []Edit{
				{Body: new([]byte("one")), Headers: &map[string]string{"n": "1"}, Delay: new(80 * time.Second)},
				{Body: new([]byte("two"))},
				{Delay: new(30 * time.Second)},
				{Delay: new(70 * time.Second)},
			},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFixture(t, delayedTopic(2))
			start := f.stores.Millis()
			ids := f.put(t, entrySpec{visible: f.in(60), expires: f.in(500), slots: spread(3), name: "a"})
			f.stores.Advance(10 * time.Second)
			var got Message
			for _, e := range c.edits {
				var err error
				if got, err = f.Edit(t.Context(), topicName, ids[1], e); err != nil {
					t.Fatal(err)
				}
			}
			visible := start.Add(time.Duration(c.visible) * time.Second)
			check := func(m Message, bodyToo bool) {
				t.Helper()
				if m.ID != ids[1] || m.Visible != visible || m.Created != start || m.Expires != start.Add(500*time.Second) ||
					string(m.Key) != "a-1" || !maps.Equal(m.Headers, c.headers) || m.Size != int64(len(c.body)) || m.Err != nil {
					t.Errorf("got %+v; want the original id, key and times, visible at %v, headers %v", m, visible, c.headers)
				}
				if bodyToo && string(m.Body) != c.body {
					t.Errorf("got body %.20q, want %.20q", m.Body, c.body)
				}
			}
			check(got, false)
			read, err := f.Get(t.Context(), topicName, ids[1])
			if err != nil {
				t.Fatal(err)
			}
			check(read, true)
			if n := len(f.waiting(t)); n != 3 || f.redirects(t) != 1 || f.entries(t) != 2 {
				t.Errorf("got %d messages, %d redirects, %d entries; want 3, 1, 2", n, f.redirects(t), f.entries(t))
			}
			f.stores.Advance(visible.Sub(f.stores.Millis()))
			f.promote(t)
			i := slices.IndexFunc(f.contents(t), func(m promotedMessage) bool {
				return m.body == c.body && m.visible == visible && m.slot == spread(3)[1] && maps.Equal(m.headers, c.headers)
			})
			if i < 0 {
				t.Errorf("not promoted as edited: %v", f.contents(t))
			}
			_, err = f.Edit(t.Context(), topicName, ids[1], c.edits[0])
			teststore.WantCode(t, err, queue.CodeAlreadyPromoted)
			f.stores.Advance(2 * time.Minute)
			if _, _, err := f.PromoteAll(t.Context()); err != nil {
				t.Error(err)
			}
			if got := bodies(f.contents(t)); len(got) != 3 || f.redirects(t) != 0 || len(f.stored(t)) != 0 {
				t.Errorf("got messages %.40v, %d redirects, %d entries; want 3 messages and nothing else", got, f.redirects(t), len(f.stored(t)))
			}
		})
	}
}

// noDeleteStore fails the test on a delete, like the store of a process without that permission.
type noDeleteStore struct {
	meta.Store
	t *testing.T
}

func (p noDeleteStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if _, ok := op.(meta.Delete); ok {
			p.t.Errorf("an edit deletes %v", op.Target())
		}
	}
	return p.Store.Transact(ctx, ops)
}

// On AWS, edits run in a function that may not delete. The entries that an edit leaves behind hold no message, do not
// count as the next due time, and are deleted when they are due.
func TestEditDeletesNothing(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	id := f.put(t, entrySpec{visible: f.in(60), name: "a"})[0]
	s := f.serviceOn(noDeleteStore{f.stores.Records, t}, f.stores.Objects)
	for _, e := range []Edit{
		{Delay: new(20 * time.Second)},
		{Body: new([]byte("b")), Delay: new(30 * time.Second)},
		{Delay: new(10 * time.Second)},
		{Delay: new(50 * time.Second), Headers: &map[string]string{"h": "1"}},
	} {
		if _, err := s.Edit(t.Context(), topicName, id, e); err != nil {
			t.Fatal(err)
		}
	}
	if n, _, err := f.Count(t.Context(), topicName, 10); err != nil || n != 1 || len(f.stored(t)) != 5 {
		t.Errorf("got %d messages in %d entries, %v; want 1 in 5", n, len(f.stored(t)), err)
	}
	f.stores.Advance(15 * time.Second)
	if n, next := f.promote(t); n != 0 || next != f.in(35) {
		t.Errorf("promoted %d, next %v; want 0, %v", n, next, f.in(35))
	}
	if m, err := f.Get(t.Context(), topicName, id); err != nil || string(m.Body) != "b" || len(f.stored(t)) != 4 {
		t.Errorf("got %+v, %v, and %d entries; want body b and 4 entries", m, err, len(f.stored(t)))
	}
	f.stores.Advance(40 * time.Second)
	if n, next := f.promote(t); n != 1 || next != 0 {
		t.Errorf("promoted %d, next %v; want 1, 0", n, next)
	}
	teststore.WantCode(t, f.Cancel(t.Context(), topicName, id, ""), queue.CodeAlreadyPromoted)
	f.stores.Advance(2 * time.Minute)
	if _, _, err := f.PromoteAll(t.Context()); err != nil {
		t.Error(err)
	}
	if got := bodies(f.contents(t)); !slices.Equal(got, []string{"b"}) || len(f.stored(t)) != 0 || f.redirects(t) != 0 {
		t.Errorf("got messages %v, %d entries, %d redirects; want only message b", got, len(f.stored(t)), f.redirects(t))
	}
}

func TestInvalidEditIsRejected(t *testing.T) {
	f := newFixture(t, topics.Config{DefaultDelay: time.Second, MaxDelay: time.Minute, MaxMessageBytes: 4})
	ids := f.put(t, entrySpec{visible: f.in(60), slots: spread(2), name: "a"})
	for _, c := range []struct {
		name, field string
		code        queue.Code
		edit        Edit
	}{
		{"nothing", "body", queue.CodeInvalidArgument, Edit{}},
		{"body too large", "body", queue.CodeTooLarge, Edit{Body: new([]byte("12345"))}},
		{"headers", "headers", queue.CodeInvalidArgument, Edit{Headers: &map[string]string{"": "x"}}},
		{"delay too long", "delay", queue.CodeInvalidArgument, Edit{Delay: new(time.Minute + time.Millisecond)}},
		{"negative delay", "delay", queue.CodeInvalidArgument, Edit{Delay: new(-1 * time.Second)}},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := f.Edit(t.Context(), topicName, ids[0], c.edit)
			teststore.WantCode(t, err, c.code)
			var e *queue.Error
			errors.As(err, &e)
			if e == nil || e.Field != c.field {
				t.Errorf("%v, want field %s", err, c.field)
			}
		})
	}
	if n := f.redirects(t); n != 0 {
		t.Errorf("a rejected edit moved a message")
	}
}

func TestUnknownIDsAreRejected(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	ids := f.put(t, entrySpec{visible: f.in(60), slots: spread(2), name: "a"})
	id := ids[0]
	if _, err := f.Edit(t.Context(), topicName, id, Edit{Delay: new(90 * time.Second)}); err != nil {
		t.Fatal(err)
	}
	moved, _ := f.stored(t)[1].Record.(*record.Delayed)
	for name, c := range map[string]struct {
		id   queue.DelayedID
		code queue.Code
	}{
		"past the end":           {queue.DelayedID{Visible: id.Visible, Entry: id.Entry, Index: 2}, queue.CodeDelayedNotFound},
		"other entry":            {queue.DelayedID{Visible: id.Visible, Entry: f.IDs.Entry()}, queue.CodeDelayedNotFound},
		"other time":             {queue.DelayedID{Visible: id.Visible + 1, Entry: id.Entry}, queue.CodeDelayedNotFound},
		"visible before":         {queue.DelayedID{Visible: f.in(-1), Entry: id.Entry}, queue.CodeAlreadyPromoted},
		"position after an edit": {queue.DelayedID{Visible: moved.Visible, Entry: moved.ID}, queue.CodeDelayedNotFound},
	} {
		_, err := f.Get(t.Context(), topicName, c.id)
		if queue.CodeOf(err) != c.code {
			t.Errorf("%s: %v, want %s", name, err, c.code)
		}
		teststore.WantCode(t, f.Cancel(t.Context(), topicName, c.id, ""), c.code)
	}
	_, err := f.Get(t.Context(), "none", id)
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
}

func TestCancelledMessagesAreNotPromoted(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	ids := f.put(t, entrySpec{visible: f.in(60), slots: spread(4), name: "a"})
	if _, err := f.Edit(t.Context(), topicName, ids[1], Edit{Delay: new(90 * time.Second)}); err != nil {
		t.Fatal(err)
	}
	for _, id := range ids[:3] {
		if err := f.Cancel(t.Context(), topicName, id, ""); err != nil {
			t.Fatal(err)
		}
		teststore.WantCode(t, f.Cancel(t.Context(), topicName, id, ""), queue.CodeDelayedNotFound)
	}
	if got := bodiesOf(f.waiting(t)); !slices.Equal(got, []string{"a-3"}) || f.redirects(t) != 0 {
		t.Errorf("got waiting %v and %d redirects, want a-3 and none", got, f.redirects(t))
	}
	f.stores.Advance(2 * time.Minute)
	f.promote(t)
	if got := bodies(f.contents(t)); !slices.Equal(got, []string{"a-3"}) {
		t.Errorf("promoted %v, want a-3", got)
	}
	for _, id := range ids {
		teststore.WantCode(t, f.Cancel(t.Context(), topicName, id, ""), queue.CodeAlreadyPromoted)
	}
}

func TestCancellingLastMessageDeletesEntry(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	for _, id := range f.put(t, entrySpec{visible: f.in(60), slots: spread(3), name: "a"}) {
		if err := f.Cancel(t.Context(), topicName, id, ""); err != nil {
			t.Fatal(err)
		}
	}
	if n := f.entries(t); n != 0 {
		t.Errorf("%d entries left", n)
	}
}

// A message that is edited to be visible sooner leaves a tombstone from its promotion until its original visible time.
// Without it, a late edit would report that the message never existed.
func TestEarlyPromotionLeavesTombstone(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	ids := f.put(t, entrySpec{visible: f.in(60), name: "a"})
	if _, err := f.Edit(t.Context(), topicName, ids[0], Edit{Delay: new(time.Second)}); err != nil {
		t.Fatal(err)
	}
	f.stores.Advance(time.Second)
	f.promote(t)
	for range 2 {
		teststore.WantCode(t, f.Cancel(t.Context(), topicName, ids[0], ""), queue.CodeAlreadyPromoted)
		if _, _, err := f.PromoteAll(t.Context()); err != nil {
			t.Fatal(err)
		}
		if n := f.redirects(t); n != 1 {
			t.Errorf("got %d redirects before the original visible time, want 1", n)
		}
	}
	f.stores.Advance(time.Minute)
	if _, _, err := f.PromoteAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	if n := f.redirects(t); n != 0 {
		t.Errorf("%d tombstones left", n)
	}
	teststore.WantCode(t, f.Cancel(t.Context(), topicName, ids[0], ""), queue.CodeAlreadyPromoted)
}

// putReference puts an entry whose message is an uploaded object.
func (f *fixture) putReference(t teststore.TB, data string) queue.DelayedID {
	t.Helper()
	headers, _ := batch.MakeHeaders(map[string]string{"kind": "test"})
	d := &record.Delayed{
		Topic: f.open(t).ID(), Visible: f.in(60), ID: f.IDs.Entry(), Slots: []queue.Slot{5}, Sizes: []uint32{uint32(len(data))},
		Ref: record.Ref{
			Kind: record.RefPayload, ID: f.IDs.Nonce(), Object: f.object(t, data), Len: int64(len(data)), Count: 1,
			CRC: blob.CRC32C([]byte(data)), HasCRC: true, Created: f.stores.Millis(), Visible: f.in(60), Bytes: int64(len(data)),
			MinExpires: f.in(100), MaxExpires: f.in(100), Slot: 5, Key: []byte("k"), Headers: headers,
		},
	}
	f.putEntry(t, d)
	return queue.DelayedID{Visible: d.Visible, Entry: d.ID}
}

func TestEditOfUploadedBody(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	start := f.stores.Millis()
	id := f.putReference(t, "uploaded")
	before := f.stores.Meter.Snapshot()
	got, err := f.Edit(t.Context(), topicName, id, Edit{Headers: &map[string]string{"a": "b"}})
	if err != nil || got.Headers["a"] != "b" || got.Size != 8 {
		t.Fatal(got, err)
	}
	if n := f.stores.Meter.Snapshot().Sub(before).Row("get object").Ops; n != 0 {
		t.Errorf("new headers cost %d reads of the body, want 0", n)
	}
	if got, err = f.Get(t.Context(), topicName, id); err != nil || string(got.Body) != "uploaded" {
		t.Fatal(got, err)
	}
	if _, err = f.Edit(t.Context(), topicName, id, Edit{Body: new([]byte("typed"))}); err != nil {
		t.Fatal(err)
	}
	got, err = f.Get(t.Context(), topicName, id)
	if err != nil || string(got.Body) != "typed" || got.Headers["a"] != "b" || string(got.Key) != "k" ||
		got.Expires != start.Add(100*time.Second) || got.Slot != 5 {
		t.Errorf("got %+v, %v; want the new body and everything else unchanged", got, err)
	}
	f.stores.Advance(time.Minute)
	f.promote(t)
	if got := f.contents(t); len(got) != 1 || got[0].body != "typed" || got[0].slot != 5 {
		t.Errorf("got %+v, want the new body in slot 5", got)
	}
}

func TestListPages(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	var want []string
	for i := range 5 {
		f.put(t, entrySpec{visible: f.in(60 + i), slots: spread(5), name: fmt.Sprint(i)})
		for j := range 5 {
			want = append(want, fmt.Sprintf("%d-%d", i, j))
		}
	}
	for _, limit := range []int{1, 2, 5, 7, 24, 25, 26} {
		var got []string
		for cursor := ""; ; {
			page, next, err := f.List(t.Context(), topicName, ListOptions{Cursor: cursor, Limit: limit})
			if err != nil {
				t.Fatal(err)
			}
			for _, m := range page {
				got = append(got, string(m.Key))
				if m.Body != nil {
					t.Error("got a body that was not requested")
				}
			}
			cursor = next
			if cursor == "" {
				break
			}
			if len(page) != limit {
				t.Errorf("got a page of %d, want %d", len(page), limit)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("limit %d: got %v, want %v", limit, got, want)
		}
	}
	if n, more, err := f.Count(t.Context(), topicName, 7); n != 7 || !more || err != nil {
		t.Errorf("Count = %d, %v, %v; want 7, true", n, more, err)
	}
	for _, l := range []ListOptions{{Limit: 0}, {Limit: queue.MaxPageSize + 1}, {Limit: 1, Cursor: "x"}} {
		_, _, err := f.List(t.Context(), topicName, l)
		teststore.WantCode(t, err, queue.CodeInvalidArgument)
	}
}

func TestListBoundsBodies(t *testing.T) {
	f := newFixture(t, topics.Config{DefaultDelay: time.Minute, MaxMessageBytes: queue.MaxInlineMessageBytes})
	for i := range 4 {
		ids := f.put(t, entrySpec{visible: f.in(60), name: fmt.Sprint(i)})
		body := []byte(strings.Repeat("x", queue.DefaultClaimBytes/2+1))
		if _, err := f.Edit(t.Context(), topicName, ids[0], Edit{Body: &body}); err != nil {
			t.Fatal(err)
		}
	}
	page, next, err := f.List(t.Context(), topicName, ListOptions{Limit: 100, Bodies: true})
	if err != nil || len(page) != 2 || next == "" {
		t.Errorf("got %d messages, cursor %q, %v; want 2 and a cursor", len(page), next, err)
	}
}

// One message whose bytes are lost does not hide the others.
func TestListWithMissingObject(t *testing.T) {
	f := newFixture(t, delayedTopic(1))
	id := f.putReference(t, "lost")
	lost := f.put(t, entrySpec{visible: f.in(60), name: "lost"})
	f.put(t, entrySpec{visible: f.in(61), name: "kept"})
	for _, d := range []queue.DelayedID{id, lost[0]} {
		e, _, err := record.FetchDelayed(t.Context(), f.stores.Records, f.open(t).ID(), d.Visible, d.Entry)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.stores.Objects.Delete(t.Context(), e.Ref.Object); err != nil {
			t.Fatal(err)
		}
	}
	got, _, err := f.List(t.Context(), topicName, ListOptions{Limit: 10, Bodies: true})
	if err != nil || len(got) != 3 {
		t.Fatal(got, err)
	}
	if got[0].Err == nil || got[1].Err == nil || got[2].Err != nil || string(got[2].Body) != "kept-0" {
		t.Errorf("got %+v, want two errors and then kept-0", got)
	}
	_, err = f.Get(t.Context(), topicName, lost[0])
	if !queue.Is(err, queue.KindNotFound) {
		t.Errorf("Get: got %v, want NotFound", err)
	}
}
