package metatest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// all reads a range page by page, and returns the sort keys.
func (s store) all(q meta.Range) (sks []string) {
	s.t.Helper()
	for {
		page, err := s.Query(s.t.Context(), q)
		if err != nil {
			s.t.Fatal(err)
		}
		for _, item := range page.Items {
			if key := item.Record.Key(); key.PK != q.PK {
				s.t.Errorf("a record of partition %q", key.PK)
			}
			sks = append(sks, item.Record.Key().SK)
		}
		if !page.More {
			return sks
		}
		if len(page.Items) == 0 || len(page.Items) > q.Limit {
			s.t.Fatalf("a page of %d items, and more to come", len(page.Items))
		}
		if last := sks[len(sks)-1]; q.Reverse {
			q.To = last
		} else {
			q.From = meta.After(last)
		}
	}
}

func testQuery(t *testing.T, h Harness) {
	s := open(t, h)
	// Partitions whose keys are prefixes of each other must stay separate.
	for _, topic := range []queue.TopicID{"t", "ta", "t0", "tt"} {
		for _, id := range []queue.SegmentID{"b", "a", "d", "c", "ab"} {
			s.must(meta.Put{Record: &record.Segment{Topic: topic, ID: id}, Version: 1})
		}
	}
	for _, tc := range []struct {
		name     string
		from, to string
		want     string
	}{
		{"all", "", "", "a ab b c d"},
		{"from", "segment/b", "", "b c d"},
		{"to is outside", "", "segment/c", "a ab b"},
		{"both", "segment/ab", "segment/d", "ab b c"},
		{"between keys", "segment/aa", "segment/cc", "ab b c"},
		{"after", meta.After("segment/a"), "", "ab b c d"},
		{"empty", "segment/c", "segment/c", ""},
		{"crossed", "segment/d", "segment/a", ""},
		{"above all", "segmentz", "", ""},
		{"prefix", record.SegmentPrefix, record.SegmentPrefixEnd, "a ab b c d"},
	} {
		for _, limit := range []int{1, 2, 3, 5, meta.MaxQueryLimit} {
			for _, reverse := range []bool{false, true} {
				t.Run(fmt.Sprintf("%s/limit %d/reverse %v", tc.name, limit, reverse), func(t *testing.T) {
					s := store{s.Store, t}
					got := s.all(meta.Range{PK: record.TopicPK("t"), From: tc.from, To: tc.to, Limit: limit, Reverse: reverse})
					want := strings.Fields(tc.want)
					if reverse {
						slices.Reverse(want)
					}
					for i := range got {
						got[i] = strings.TrimPrefix(got[i], record.SegmentPrefix)
					}
					if !slices.Equal(got, want) {
						t.Errorf("got %v, want %v", got, want)
					}
				})
			}
		}
	}
	if got := s.all(meta.Range{PK: record.TopicPK("none"), Limit: 5}); len(got) != 0 {
		t.Errorf("a missing partition has records %v", got)
	}
}

func testGetAll(t *testing.T, h Harness) {
	s := open(t, h)
	var keys []meta.Key
	for i := range meta.MaxGetKeys {
		rec := &record.Segment{Topic: queue.TopicID(fmt.Sprintf("t%d", i%7)), ID: queue.SegmentID(fmt.Sprintf("s%d", i))}
		keys = append(keys, rec.Key())
		if i%3 != 0 {
			s.must(meta.Put{Record: rec, Version: meta.Version(i + 1)})
		}
	}
	s.must(putHead(newHead()))
	keys[9] = record.HeadKey(segID)
	items, err := s.GetAll(t.Context(), keys)
	if err != nil || len(items) != len(keys) {
		t.Fatalf("%d items, %v", len(items), err)
	}
	for i := range items {
		if single, err := s.Get(t.Context(), keys[i]); err == nil {
			s.sameItem("result", &items[i], &single)
		} else if items[i].Record != nil {
			t.Errorf("key %d: found %+v, want no record", i, items[i].Record)
		}
	}
	for name, keys := range map[string][]meta.Key{
		"none": nil, "too many": append(keys, record.HeadKey("more")), "one twice": {keys[1], keys[2], keys[1]},
		"malformed": {keys[1], {PK: "a", SK: ""}},
	} {
		if _, err := s.GetAll(t.Context(), keys); !queue.Is(err, queue.KindInvalid) {
			t.Errorf("%s: %v, want KindInvalid", name, err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := s.GetAll(ctx, keys); !queue.Is(err, queue.KindCanceled) {
		t.Errorf("canceled: %v, want KindCanceled", err)
	}
}

// testQueryPages reads more bytes than a store returns in one page.
func testQueryPages(t *testing.T, h Harness) {
	s := open(t, h)
	const records = 20
	for i := range records {
		s.must(meta.Put{Record: &record.Subscription{
			Topic: topID, Name: fmt.Sprintf("s%02d", i), SubscriptionConfig: record.SubscriptionConfig{DeadLetterTopic: strings.Repeat("x", 300<<10)},
		}, Version: 1})
	}
	for _, reverse := range []bool{false, true} {
		if got := s.all(meta.Range{PK: record.TopicPK(topID), Limit: records, Reverse: reverse}); len(got) != records {
			t.Errorf("reverse %v: got %d records", reverse, len(got))
		}
	}
}

// testQueryHelpers checks that the ranges of package record match its keys.
func testQueryHelpers(t *testing.T, h Harness) {
	s := open(t, h)
	s.must(putHead(newHead()))
	for _, first := range []queue.Offset{0, 9, 10, 255, 256, 1 << 40} {
		s.must(meta.Put{Record: &record.RefPage{Segment: segID, First: first, Refs: []record.Ref{ref(uint64(first), 1)}}, Version: 1})
	}
	for off, want := range map[queue.Offset]queue.Offset{0: 0, 8: 0, 9: 9, 10: 10, 254: 10, 256: 256, 1 << 41: 1 << 40} {
		page, err := s.Query(t.Context(), record.PageAt(segID, off))
		if err != nil || len(page.Items) != 1 || page.Items[0].Record.(*record.RefPage).First != want {
			t.Errorf("the page at %d is %+v, %v; want the one at %d", off, page, err, want)
		}
	}
	if got := s.all(record.PagesFrom(segID, 10, 2)); len(got) != 4 {
		t.Errorf("pages from 10: got %v, want 4", got)
	}
	for _, visible := range []queue.Millis{1, 999, 1000, 1 << 44} {
		s.must(meta.Put{Record: &record.Delayed{Topic: topID, Visible: visible, ID: "e", Ref: ref(1, 1)}, Version: 1})
	}
	due := s.all(meta.Range{PK: record.DelayedPK(topID, 0), To: record.DelayedSK(1000, ""), Limit: 10})
	if len(due) != 2 {
		t.Errorf("entries visible before 1000: got %v, want 2", due)
	}
	if rest := s.all(meta.Range{PK: record.DelayedPK(topID, 0), From: record.DelayedSK(1000, ""), To: record.DelayedEnd, Limit: 10}); len(rest) != 2 {
		t.Errorf("entries visible at 1000 or later: got %v, want 2", rest)
	}
}

// testScan checks that a scan returns every record once, for any page size, and that each partition except those of
// payloads is contiguous and in order. It does not apply to wrappers, which are not Scanners.
func testScan(t *testing.T, h Harness) {
	s := open(t, h)
	scanner, ok := s.Store.(meta.Scanner)
	if !ok {
		return
	}
	want := make(map[meta.Key]bool)
	for i := range 30 {
		recs := []meta.Record{
			&record.Segment{Topic: queue.TopicID(fmt.Sprint(i % 4)), ID: queue.SegmentID(fmt.Sprintf("%03d", i))},
			&record.Payload{ID: record.PayloadID(queue.Millis(i), "x"), Data: []byte{1}},
			&record.Name{Name: fmt.Sprint(i)},
		}
		for _, r := range recs {
			s.must(meta.Put{Record: r, Version: 1})
			want[r.Key()] = true
		}
	}
	for _, limit := range []int{1, 7, meta.MaxQueryLimit} {
		seen, ended := make(map[meta.Key]bool), make(map[string]bool)
		var last meta.Key
		for more := true; more; {
			var found []meta.Scanned
			var err error
			if found, more, err = scanner.Scan(t.Context(), last, limit); err != nil || len(found) > limit || len(found) == 0 && more {
				t.Fatalf("%d records, more %v, %v", len(found), more, err)
			}
			for _, r := range found {
				switch {
				case r.Err != nil || r.Record.Key() != r.Key || !want[r.Key] || seen[r.Key]:
					t.Errorf("found %+v, seen before: %v", r, seen[r.Key])
				case r.Record.Kind() == meta.KindPayload: // in any order
				case ended[r.Key.PK] || r.Key.PK == last.PK && r.Key.SK <= last.SK:
					t.Errorf("%s comes after %s", r.Key, last)
				case r.Key.PK != last.PK:
					ended[last.PK] = true
				}
				seen[r.Key], last = true, r.Key
			}
		}
		if len(seen) != len(want) {
			t.Errorf("limit %d: got %d records, want %d", limit, len(seen), len(want))
		}
	}
}
