package topics

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func atSecond(sec int) queue.Millis {
	return startTime.Add(time.Duration(sec) * time.Second)
}

// The segment root is split into a and b (which stays empty). These are merged into c, which is split into d and e.
func TestStartResolvesAcrossSplitsAndMerges(t *testing.T) {
	f := newFixture(t)
	f.create(t, "t", Config{})
	m, err := f.catalog.Reload(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	root := m.Open[0]
	f.AppendRef(root, atSecond(1), 2)
	a, b := f.SplitSegment(root)
	f.AppendRef(a, atSecond(5), 2)
	c := f.MergeSegments(a, b)
	f.AppendRef(c, atSecond(9), 3)
	d, e := f.SplitSegment(c)
	f.AppendRef(d, atSecond(12), 4)
	names := map[queue.SegmentID]string{root.ID: "root", a.ID: "a", b.ID: "b", c.ID: "c", d.ID: "d", e.ID: "e"}
	at := func(sec int) Start { return Start{Kind: StartTime, Time: atSecond(sec)} }
	cut := func(c map[queue.SegmentID]queue.Offset) Start { return Start{Kind: StartCut, Cut: c} }
	for _, tc := range []struct {
		name    string
		start   Start
		cut     map[string]queue.Offset
		drained string
	}{
		{"earliest", Start{}, map[string]queue.Offset{}, ""},
		{"latest", Start{Kind: StartLatest}, map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 3, "d": 4, "e": 0}, "root a b c"},
		{
			"the first message's time drains no later empty segment", at(1),
			map[string]queue.Offset{"root": 0, "a": 0, "b": 0, "c": 0, "d": 0, "e": 0},
			"",
		},
		{"a time in the second generation", at(2), map[string]queue.Offset{"root": 2, "a": 0, "b": 0, "c": 0, "d": 0, "e": 0}, "root b"},
		{"a time in the third generation", at(6), map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 0, "d": 0, "e": 0}, "root a b"},
		{"a time after all", at(99), map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 3, "d": 4, "e": 0}, "root a b c"},
		{
			"a cut in the third generation", cut(map[queue.SegmentID]queue.Offset{c.ID: 1}),
			map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 1},
			"root a b",
		},
		{
			"a cut in one segment of the second generation", cut(map[queue.SegmentID]queue.Offset{a.ID: 1}),
			map[string]queue.Offset{"root": 2, "a": 1},
			"root b",
		},
		{
			"a cut in one segment of the last generation", cut(map[queue.SegmentID]queue.Offset{d.ID: 1}),
			map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 3, "d": 1},
			"root a b c",
		},
		{
			"a cut with an ancestor", cut(map[queue.SegmentID]queue.Offset{d.ID: 1, root.ID: 1}),
			map[string]queue.Offset{"root": 1, "a": 2, "b": 0, "c": 3, "d": 1},
			"",
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			sub, _, err := f.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{Ordering: record.OrderingKey}, tc.start)
			if err != nil {
				t.Fatal(err)
			}
			check := func(what string, sub *record.Subscription) {
				t.Helper()
				for id, name := range names {
					from, passes := f.startIn(t, sub, id)
					if from != tc.cut[name] || passes && !slices.Contains(strings.Fields(tc.drained), name) {
						t.Errorf("%s: starts in %s at %d, skips it: %v; want %d, drained %q",
							what, name, from, passes, tc.cut[name], tc.drained)
					}
				}
			}
			check("create", sub)
			moved, err := f.Seek(t.Context(), "t", "s", Start{})
			if err != nil || moved.Drained != nil || moved.Cut != nil {
				t.Errorf("seek to earliest = %+v, %v; want no cut and nothing drained", moved, err)
			}
			if moved, err = f.Seek(t.Context(), "t", "s", tc.start); err != nil {
				t.Fatal(err)
			}
			check("seek", moved)
			if err := f.DeleteSubscription(t.Context(), "t", "s"); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// startIn returns the offset at which a subscription starts in a segment, and whether it skips the segment entirely.
func (f *fixture) startIn(t *testing.T, sub *record.Subscription, id queue.SegmentID) (queue.Offset, bool) {
	t.Helper()
	seg, _, err := meta.Fetch[*record.Segment](t.Context(), f.Records, (&record.Segment{Topic: sub.Topic, ID: id}).Key())
	if err != nil {
		t.Fatal(err)
	}
	head, _, err := meta.Fetch[*record.Head](t.Context(), f.Records, record.HeadKey(id))
	if err != nil {
		t.Fatal(err)
	}
	return sub.StartOffset(seg, head), sub.StartsAfter(seg)
}

// beforeHeadRead runs step once, before the first read of a head.
type beforeHeadRead struct {
	meta.Store
	once sync.Once
	step func()
}

func (b *beforeHeadRead) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if keys[0].SK == "head" {
		b.once.Do(b.step)
	}
	return b.Store.GetAll(ctx, keys)
}

// A split happens after the Map was read and before the heads are. Messages from before the call must be skipped, and
// messages from after it must be read.
func TestStartSurvivesAConcurrentSplit(t *testing.T) {
	for _, verb := range []string{"create", "seek"} {
		t.Run(verb, func(t *testing.T) {
			f := newFixture(t)
			f.create(t, "t", Config{})
			m, err := f.catalog.Reload(t.Context(), "t")
			if err != nil {
				t.Fatal(err)
			}
			root := m.Open[0]
			f.AppendRef(root, atSecond(1), 5)
			var low, high *record.Segment
			s := newService(Deps{IDs: f.IDs, Clock: f.Now, Meta: &beforeHeadRead{Store: f.Records, step: func() {
				f.AppendRef(root, atSecond(2), 1)
				low, high = f.SplitSegment(root)
				f.AppendRef(high, atSecond(3), 1)
			}}})
			var sub *record.Subscription
			if verb == "create" {
				sub, _, err = s.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{}, Start{Kind: StartLatest})
			} else {
				f.Must(s.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{}, Start{}))
				sub, err = s.Seek(t.Context(), "t", "s", Start{Kind: StartLatest})
			}
			if err != nil {
				t.Fatal(err)
			}
			if off, _ := f.startIn(t, sub, root.ID); off < 5 {
				t.Errorf("root is read from %d, want at least 5", off)
			}
			f.AppendRef(low, atSecond(4), 1)
			f.AppendRef(high, atSecond(4), 1)
			inLow, _ := f.startIn(t, sub, low.ID)
			inHigh, _ := f.startIn(t, sub, high.ID)
			if inLow > 0 || inHigh > 1 {
				t.Errorf("messages from after the call are skipped: %+v", sub)
			}
			if verb == "create" && inHigh != 1 {
				t.Error("the creation did not reload the Map after the split")
			}
		})
	}
}

// tornQuery hides segments from the first query.
type tornQuery struct {
	meta.Store
	hide []queue.SegmentID
}

func (q *tornQuery) Query(ctx context.Context, r meta.Range) (meta.Page, error) {
	page, err := q.Store.Query(ctx, r)
	hide := q.hide
	q.hide = nil
	page.Items = slices.DeleteFunc(slices.Clone(page.Items), func(it meta.Item) bool {
		seg, ok := it.Record.(*record.Segment)
		return ok && slices.Contains(hide, seg.ID)
	})
	return page, err
}

// A Map's records are not read as a snapshot. A Map that lacks two segments that were split off and merged again still
// tiles the ring, but must not be used to resolve a start.
func TestStartDetectsATornMap(t *testing.T) {
	f := newFixture(t)
	f.create(t, "t", Config{})
	m, err := f.catalog.Reload(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	a, b := f.SplitSegment(m.Open[0])
	f.AppendRef(a, atSecond(1), 3)
	f.MergeSegments(a, b)
	for _, verb := range []string{"create", "seek"} {
		q := &tornQuery{Store: f.Records}
		s := f.serviceOn(q)
		q.hide = []queue.SegmentID{a.ID, b.ID}
		var sub *record.Subscription
		if verb == "create" {
			sub, _, err = s.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{}, Start{Kind: StartLatest})
		} else {
			sub, err = s.Seek(t.Context(), "t", "s", Start{Kind: StartLatest})
		}
		if err != nil {
			t.Fatal(err)
		}
		if off, _ := f.startIn(t, sub, a.ID); off != 3 {
			t.Errorf("%s: got %+v, want a start at offset 3 of the hidden segment", verb, sub)
		}
	}
	// A segment that was removed does not count as a torn read.
	f.Must(f.Records.Apply(t.Context(), meta.Delete{Key: m.Open[0].Key(), Kind: meta.KindSegment}))
	if _, err := f.Seek(t.Context(), "t", "s", Start{Kind: StartLatest}); err != nil {
		t.Error(err)
	}
}

// A topic may have had more segments than a record can list. A start at any time names only a few of them, and is
// correct for all.
func TestStartStaysSmallOverALongHistory_Slow(t *testing.T) {
	const rounds, each = 500, 40 // 450 KB if every segment were named
	f := newFixture(t)
	f.create(t, "t", Config{})
	m, err := f.catalog.Reload(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	whole := m.Open[0]
	made := make(map[queue.SegmentID]int)
	for i := range rounds {
		parts := f.ReplaceSegments(queue.Tile(each), whole)
		f.AppendRef(parts[i%each], atSecond(2*i+1), 2)
		whole = f.ReplaceSegments([]queue.SlotRange{{Lo: 0, Hi: queue.Slots}}, parts...)[0]
		f.AppendRef(whole, atSecond(2*i+2), 3)
		made[parts[i%each].ID], made[whole.ID] = 2*i+1, 2*i+2
	}
	for _, sec := range []int{1, rounds, 2 * rounds, 2*rounds + 1} {
		name := fmt.Sprint("from", sec)
		sub, _, err := f.CreateSubscription(t.Context(), "t", name, SubscriptionConfig{}, Start{Kind: StartTime, Time: atSecond(sec)})
		if err != nil {
			t.Fatal(err)
		}
		if len(sub.Cut) > 2*each {
			t.Errorf("from second %d: the cut names %d segments, want at most two generations", sec, len(sub.Cut))
		}
		for id, at := range made {
			if from, _ := f.startIn(t, sub, id); (from == 0) != (at >= sec) {
				t.Fatalf("from second %d: the segment written in second %d is read from offset %d", sec, at, from)
			}
		}
	}
}

// If a segment was sealed after the Map was read, the Map may lack its successors but include later descendants of
// other segments. The missing segments must be read from their first message.
func TestCutNeverSkipsUnseenSegments(t *testing.T) {
	segment := func(id queue.SegmentID, made queue.Epoch) *record.Segment {
		return &record.Segment{ID: id, Epoch: made}
	}
	begins := []record.Point{{Segment: segment("parent", 2), Mark: record.Mark{Offset: 5}, Passed: true, NewlySealed: true}}
	for i := range queue.Epoch(9) {
		begins = append(begins, record.Point{Segment: segment(queue.SegmentID(fmt.Sprint("other", i)), 4+i), Mark: record.Mark{Offset: 5}, Passed: true})
	}
	cut := record.CutOf(begins, 0)
	sub := &record.Subscription{Cut: cut.Offsets(), Behind: cut.Behind}
	if sub.StartsAfter(segment("unseen", 3)) {
		t.Errorf("a successor that the Map lacks is skipped: %+v", sub)
	}
	for _, b := range begins {
		if from := sub.StartOffset(b.Segment, &record.Head{Next: 5}); from != 5 {
			t.Errorf("%s is read from %d, want 5", b.ID, from)
		}
	}
}
