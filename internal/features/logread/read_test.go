package logread_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestPeek(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 2, nil)
	f.Add(m.Open[0], false, consumetest.Numbered(3)...)
	f.Advance(time.Minute)
	from := f.Millis()
	f.Add(m.Open[0], false, consumetest.Message{Body: "x"}, consumetest.Message{Body: "gone", TTL: time.Second})
	f.Add(m.Open[1], false, consumetest.Numbered(2)...)
	f.Advance(time.Minute)
	f.Claim("a", 100) // makes no difference
	first, second := m.Open[0].ID, m.Open[1].ID
	for _, tc := range []struct {
		name string
		req  logread.PeekRequest
		want string
	}{
		{name: "all", req: logread.PeekRequest{}, want: "0.0 0.1 0.2 0.3 1.0 1.1"},
		{name: "in small pages", req: logread.PeekRequest{Limit: 1}, want: "0.0 0.1 0.2 0.3 1.0 1.1"},
		{name: "in pages of two", req: logread.PeekRequest{Limit: 2}, want: "0.0 0.1 0.2 0.3 1.0 1.1"},
		{name: "in pages that end with a segment", req: logread.PeekRequest{Limit: 4}, want: "0.0 0.1 0.2 0.3 1.0 1.1"},
		{name: "one segment", req: logread.PeekRequest{Segment: first}, want: "0.0 0.1 0.2 0.3"},
		{name: "from an offset", req: logread.PeekRequest{Segment: first, Offset: 2}, want: "0.2 0.3"},
		{name: "the other segment", req: logread.PeekRequest{Segment: second, Offset: 1}, want: "1.1"},
		{name: "past the end", req: logread.PeekRequest{Segment: second, Offset: 10}, want: ""},
		{name: "from a time", req: logread.PeekRequest{From: from}, want: "0.3 1.0 1.1"},
		{name: "from a time, in small pages", req: logread.PeekRequest{From: from, Limit: 1}, want: "0.3 1.0 1.1"},
		{name: "from a future time", req: logread.PeekRequest{From: from + 10}, want: ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tc.req.Topic = "a"
			var got []string
			s := f.Count(func() { got = f.PeekAll(tc.req) })
			if have := strings.Join(got, " "); have != tc.want {
				t.Errorf("got %q, want %q", have, tc.want)
			}
			if n := s.Total().WriteUnits; n != 0 {
				t.Errorf("a peek used %d write units, want 0", n)
			}
		})
	}
	for name, tc := range map[string]struct {
		req  logread.PeekRequest
		code queue.Code
	}{
		"limit":  {req: logread.PeekRequest{Topic: "a", Limit: queue.MaxPageSize + 1}, code: queue.CodeInvalidArgument},
		"cursor": {req: logread.PeekRequest{Topic: "a", Cursor: "x"}, code: queue.CodeInvalidArgument},
		"foreign cursor": {
			req:  logread.PeekRequest{Topic: "a", Cursor: string(f.IDs.Segment()) + "-1"},
			code: queue.CodeInvalidArgument,
		},
		"foreign segment": {req: logread.PeekRequest{Topic: "a", Segment: f.IDs.Segment()}, code: queue.CodeSegmentNotFound},
		"topic":           {req: logread.PeekRequest{Topic: "b"}, code: queue.CodeTopicNotFound},
	} {
		if _, err := f.LogRead().Peek(t.Context(), tc.req); queue.CodeOf(err) != tc.code {
			t.Errorf("%s: got %v, want code %s", name, err, tc.code)
		}
	}
}

func TestPeekFromATimeInPages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	const n = 5*queue.RollRefs + 3
	var times []queue.Millis
	for range n {
		times = append(times, f.Millis())
		f.Add(m.Open[0], false, consumetest.Numbered(1)...)
		f.Advance(time.Second)
	}
	for i := 0; i < n; i += 7 {
		for _, from := range []queue.Millis{times[i], times[i] - 1, times[i] + 1} {
			got, err := f.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "a", From: from, Limit: 1})
			if err != nil {
				t.Fatal(err)
			}
			want := queue.Offset(i)
			if from > times[i] {
				want++
			}
			if want == n {
				continue
			}
			if ms := consumetest.Messages(t, got.Deliveries); len(ms) != 1 || ms[0].Offset != want {
				t.Errorf("from %d: got %v, want %d", i, ms, want)
			}
		}
	}
}

func TestMessageReadsOneByID(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	for range 2 * queue.RollRefs {
		f.Add(seg, false, consumetest.Numbered(2)...)
	}
	last := f.Add(seg, false, consumetest.Message{Body: "keep"}, consumetest.Message{Body: "gone", TTL: time.Minute})
	f.Truncate(seg, 3)
	f.Advance(time.Minute)
	for _, tc := range []struct {
		name string
		id   queue.MessageID
		body string
		code queue.Code
	}{
		{name: "in a page", id: queue.MessageID{Segment: seg.ID, Offset: 3}, body: "m1", code: ""},
		{name: "in the tail", id: queue.MessageID{Segment: seg.ID, Offset: last}, body: "keep", code: ""},
		{name: "truncated", id: queue.MessageID{Segment: seg.ID, Offset: 2}, code: queue.CodeMessageNotFound},
		{name: "expired", id: queue.MessageID{Segment: seg.ID, Offset: last + 1}, code: queue.CodeMessageNotFound},
		{name: "not yet appended", id: queue.MessageID{Segment: seg.ID, Offset: last + 2}, code: queue.CodeMessageNotFound},
		{name: "of another topic", id: queue.MessageID{Segment: f.IDs.Segment()}, code: queue.CodeMessageNotFound},
	} {
		t.Run(tc.name, func(t *testing.T) {
			d, err := f.LogRead().Message(t.Context(), "a", tc.id)
			if tc.code != "" {
				teststore.WantCode(t, err, tc.code)
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			ms := consumetest.Messages(t, []logview.Delivery{d})
			if len(ms) != 1 || ms[0].Offset != tc.id.Offset || ms[0].Body != tc.body || ms[0].Segment != seg.ID {
				t.Errorf("got %+v, want message %s with body %q", ms, tc.id, tc.body)
			}
		})
	}
	_, err := f.LogRead().Message(t.Context(), "x", queue.MessageID{Segment: seg.ID})
	teststore.WantCode(t, err, queue.CodeTopicNotFound)
}

func TestRecordsReadsASegmentAsALog(t *testing.T) {
	f, damage := consumetest.NewWithDamage(t)
	m := f.CreateTopic("a", 1, nil)
	seg := m.Open[0]
	f.Add(seg, false, consumetest.Numbered(3)...)
	f.Add(seg, false, consumetest.Message{Body: "gone", TTL: time.Second}, consumetest.Message{Body: "gone", TTL: time.Second})
	f.Add(seg, true, consumetest.Numbered(2)...) // 5, 6
	f.Advance(time.Second)
	read := func(from queue.Offset, limit int) (logread.Records, []consumetest.Received) {
		t.Helper()
		got, err := f.LogRead().Records(t.Context(), logread.RecordsRequest{Topic: "a", Segment: seg.ID, Offset: from, Limit: limit})
		if err != nil {
			t.Fatal(err)
		}
		return got, consumetest.Messages(t, got.Deliveries)
	}
	got, ms := read(0, 2)
	consumetest.WantOffsets(t, "first", ms, 0, 1)
	if got.Next != 2 || got.End {
		t.Errorf("Next = %d and End = %v, want 2 and false", got.Next, got.End)
	}
	got, ms = read(2, 10)
	consumetest.WantOffsets(t, "past what expired", ms, 2, 5, 6)
	if got.Next != 7 || got.End {
		t.Errorf("Next = %d and End = %v, want 7 and false", got.Next, got.End)
	}
	got, ms = read(7, 10)
	if len(ms) != 0 || got.Next != 7 {
		t.Errorf("at the end: got %v and Next %d, want nothing and 7", ms, got.Next)
	}
	_, err := f.LogRead().Records(t.Context(), logread.RecordsRequest{Topic: "a", Segment: seg.ID, Offset: 8})
	teststore.WantCode(t, err, queue.CodeInvalidArgument)
	f.Truncate(seg, 2)
	_, ms = read(0, 1)
	if len(ms) != 1 || ms[0].Offset != 2 {
		t.Errorf("read from a truncated offset: got %v, want message 2", ms)
	}
	f.Add(seg, true, consumetest.Numbered(2)...)
	damage[f.ObjectOf(seg, 7)] = consumetest.Gone
	got, ms = read(2, 10)
	if len(ms) != 3 || got.Next != 7 {
		t.Errorf("before a damaged message: got %v and Next %d, want 3 messages and 7", ms, got.Next)
	}
	_, err = f.LogRead().Records(t.Context(), logread.RecordsRequest{Topic: "a", Segment: seg.ID, Offset: 7})
	teststore.WantCode(t, err, queue.CodeCorrupt)
}

func TestRecordsOfASealedSegment(t *testing.T) {
	for _, n := range []int{0, 3} {
		f := consumetest.New(t, consumetest.Options{})
		m := f.CreateTopic("a", 1, nil)
		seg := m.Open[0]
		if n > 0 {
			f.Add(seg, false, consumetest.Numbered(n)...)
		}
		if _, err := f.Bare.Apply(t.Context(), record.Seal{Segment: seg.ID, Epoch: 1}); err != nil {
			t.Fatal(err)
		}
		after := *seg
		after.Sealed, after.Successors = 1, []queue.SegmentID{f.IDs.Segment(), f.IDs.Segment()}
		f.Registry.OnReload = func() {
			next := *m
			next.Segments = []*record.Segment{&after}
			f.Registry.Maps["a"] = &next
		}
		got, err := f.LogRead().Records(t.Context(), logread.RecordsRequest{Topic: "a", Segment: seg.ID, Wait: queue.MaxWait})
		if err != nil {
			t.Fatal(err)
		}
		if !got.End || !slices.Equal(got.Successors, after.Successors) || got.Next != queue.Offset(n) {
			t.Errorf("got %+v, want End at offset %d and the successors %v", got, n, after.Successors)
		}
	}
}

func TestRecordsWaitsForAMessage(t *testing.T) {
	consumetest.InBubble(t, func(t *testing.T, f *consumetest.Fixture) {
		m := f.CreateTopic("a", 1, nil)
		req := logread.RecordsRequest{Topic: "a", Segment: m.Open[0].ID, Wait: queue.MaxWait}
		s := f.Count(func() {
			if got, err := f.LogRead().Records(t.Context(), req); err != nil || len(got.Deliveries) != 0 {
				t.Errorf("got %v, %v; want no messages", got, err)
			}
		})
		teststore.WantOps(t, "20 s without a message", s, "get head 43")
		start := time.Now()
		go func() {
			time.Sleep(time.Second / 3)
			f.Add(m.Open[0], false, consumetest.Numbered(1)...)
			f.Hub.Signal(m.ID())
		}()
		got, err := f.LogRead().Records(t.Context(), req)
		if err != nil || len(got.Deliveries) != 1 || time.Since(start) != time.Second/3 {
			t.Errorf("got %v, %v after %v; want one message after a third of a second", got, err, time.Since(start))
		}
	})
}
