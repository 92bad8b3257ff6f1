package logread_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
)

// searchAll returns the IDs on all pages of a search of "a", and how many messages each page has examined.
func searchAll(f *consumetest.Fixture, search logread.Search, limit int) (ids []queue.MessageID, examined []uint64) {
	f.T.Helper()
	req := logread.PeekRequest{Topic: "a", Search: &search, Limit: limit}
	for more := true; more; more = req.Cursor != "" {
		page, err := f.LogRead().Peek(f.T.Context(), req)
		if err != nil || len(examined) > 1000 {
			f.T.Fatalf("page %d: %v", len(examined), err)
		}
		for _, d := range page.Deliveries {
			ids = append(ids, queue.MessageID{Segment: d.Segment, Offset: d.Offset})
		}
		examined = append(examined, page.Examined)
		req.Cursor = page.Next
	}
	return ids, examined
}

func TestTextSearchMergesSegmentsAndExaminesEachMessageOnce(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 2, nil)
	var want []queue.MessageID
	for i := range 70 {
		seg := m.Segments[i%3%2]
		first := f.Add(seg, i%2 == 0, consumetest.Bodies("an Émail", "other", "émails")...)
		want = append(want, consumetest.MessageIDs(seg, first, first+2)...)
		f.Advance(time.Second)
	}
	slices.Reverse(want)
	for _, c := range []struct{ limit, budget int }{{1, 1000}, {1000, 1}, {3, 5}, {1000, 1000}} {
		got, examined := searchAll(f, logread.Search{Text: "éMAIL", Budget: c.budget}, c.limit)
		var total uint64
		for _, n := range examined {
			total += n
		}
		if !slices.Equal(got, want) || total != 210 || slices.Max(examined) > uint64(c.budget) {
			t.Errorf("%+v: examined %v and found %v, want %v", c, examined, got, want)
		}
	}
}

func TestNewestFirstReadsMoreSegmentsThanItMerges(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	for _, seg := range f.CreateTopic("a", 150, nil).Segments {
		f.Add(seg, false, consumetest.Numbered(2)...)
	}
	got, _ := searchAll(f, logread.Search{NewestFirst: true}, 17)
	distinct := make(map[queue.MessageID]bool)
	for _, id := range got {
		distinct[id] = true
	}
	if len(got) != 300 || len(distinct) != 300 {
		t.Errorf("got %d messages, %d of them distinct; want 300", len(got), len(distinct))
	}
}

func TestTextSearchPassesExpiredAndLostMessages(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	seg := f.CreateTopic("a", 1, nil).Segments[0]
	f.Add(seg, true, consumetest.Bodies("x", "x")...)
	f.AddPayload(seg, "x")
	f.Add(seg, false, consumetest.Message{Body: "x"}, consumetest.Message{Body: "x", TTL: time.Second})
	f.Add(seg, true, consumetest.Message{Body: "x", TTL: time.Second})
	f.DeleteFirstObject(seg)
	f.Advance(time.Minute)
	f.Restart()
	if got, _ := searchAll(f, logread.Search{Text: "x"}, 10); !slices.Equal(got, consumetest.MessageIDs(seg, 3, 2)) {
		t.Errorf("found %v, want the offsets 3 and 2", got)
	}
}

func TestNewestFirstCost(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	seg := f.CreateTopic("a", 1, nil).Segments[0]
	for range 10 {
		f.Add(seg, true, consumetest.Numbered(5)...)
	}
	f.Restart()
	f.WantOps("page", "get head 1, get object 2", func() {
		if _, err := f.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "a", Limit: 10, Search: &logread.Search{NewestFirst: true}}); err != nil {
			t.Error(err)
		}
	})
}

func TestTextSearchLimitsTheBytesOfABodyAndOfAPage(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	seg := f.CreateTopic("a", 1, nil).Segments[0]
	body := strings.Repeat(".", wire.MaxBodyBytes) + "x"
	for range 66 {
		f.AddPayload(seg, body)
	}
	if got, examined := searchAll(f, logread.Search{Text: "x"}, 100); len(got) > 0 || fmt.Sprint(examined) != "[64 2]" {
		t.Errorf("found %v and examined %v, want nothing in pages of 64 and 2", got, examined)
	}
}

func FuzzNewestFirstCursor(f *testing.F) {
	for _, cursor := range []string{"1", "1,", "1,0,0123456789abcdef-7", "1,0,x"} {
		f.Add(cursor)
	}
	f.Fuzz(func(t *testing.T, cursor string) {
		fx := consumetest.New(t, consumetest.Options{})
		fx.Add(fx.CreateTopic("a", 1, nil).Segments[0], false, consumetest.Numbered(2)...)
		_, err := fx.LogRead().Peek(t.Context(), logread.PeekRequest{Topic: "a", Cursor: cursor, Search: &logread.Search{NewestFirst: true}})
		if err != nil && !queue.Is(err, queue.KindInvalid) {
			t.Error(err)
		}
	})
}
