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

// evolve seals parents and makes a segment for each range in their place, in one transaction, as a split
// or merge does. It gives the new ones.
func (r *rig) evolve(t *testing.T, ranges []queue.SlotRange, parents ...*record.Segment) []*record.Segment {
	t.Helper()
	topic, _, err := meta.Fetch[*record.Topic](t.Context(), r.store, record.TopicKey(parents[0].Topic))
	if err != nil {
		t.Fatal(err)
	}
	next := *topic
	next.Epoch++
	now := queue.MillisOf(r.clock())
	var ops []meta.Op
	put := func(rec meta.Record) { ops = append(ops, meta.Put{Record: rec, Version: meta.NewVersion(r.ids)}) }
	put(&next)
	var children []*record.Segment
	for _, slots := range ranges {
		child := &record.Segment{Topic: next.ID, ID: r.ids.Segment(), Range: slots, Epoch: next.Epoch, Created: now}
		for _, p := range parents {
			child.Predecessors = append(child.Predecessors, p.ID)
		}
		children = append(children, child)
		put(child)
		put(&record.Head{Segment: child.ID, Epoch: child.Epoch, Range: slots})
	}
	for _, p := range parents {
		sealed := *p
		sealed.Sealed = now
		for _, c := range children {
			sealed.Successors = append(sealed.Successors, c.ID)
		}
		put(&sealed)
		ops = append(ops, record.Seal{Segment: p.ID, Epoch: p.Epoch})
	}
	if _, err := r.store.Transact(t.Context(), ops); err != nil {
		t.Fatal(err)
	}
	return children
}

func (r *rig) split(t *testing.T, p *record.Segment) (low, high *record.Segment) {
	t.Helper()
	mid := (p.Range.Lo + p.Range.Hi) / 2
	out := r.evolve(t, []queue.SlotRange{{Lo: p.Range.Lo, Hi: mid}, {Lo: mid, Hi: p.Range.Hi}}, p)
	return out[0], out[1]
}

func (r *rig) merge(t *testing.T, a, b *record.Segment) *record.Segment {
	t.Helper()
	return r.evolve(t, []queue.SlotRange{{Lo: a.Range.Lo, Hi: b.Range.Hi}}, a, b)[0]
}

// write appends n messages that become visible sec seconds after the rig's first time.
func (r *rig) write(t *testing.T, seg *record.Segment, sec, n int) {
	t.Helper()
	at := atSecond(sec)
	_, err := r.store.Apply(t.Context(), record.Append{Segment: seg.ID, Epoch: seg.Epoch, At: at, Refs: []record.Ref{{
		Kind: record.RefBatch, ID: record.RefID(r.ids.Nonce()), Object: "o", Count: uint32(n), Created: at,
	}}})
	if err != nil {
		t.Fatal(err)
	}
}

func atSecond(sec int) queue.Millis {
	return queue.Millis(1_700_000_000_000).Add(time.Duration(sec) * time.Second)
}

// TestStartsOverAHistory: root is split into a and b (b stays empty), these merge into c, that is split
// into d and e.
func TestStartsOverAHistory(t *testing.T) {
	r := newRig(t)
	r.create(t, "t", Config{})
	m, err := r.Reload(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	root := m.Open[0]
	r.write(t, root, 1, 2)
	a, b := r.split(t, root)
	r.write(t, a, 5, 2)
	c := r.merge(t, a, b)
	r.write(t, c, 9, 3)
	d, e := r.split(t, c)
	r.write(t, d, 12, 4)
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
		{"the first's time: what is empty after it is not drained before it", at(1), map[string]queue.Offset{"root": 0, "a": 0, "b": 0, "c": 0, "d": 0, "e": 0}, ""},
		{"a time in the second", at(2), map[string]queue.Offset{"root": 2, "a": 0, "b": 0, "c": 0, "d": 0, "e": 0}, "root b"},
		{"a time in the third", at(6), map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 0, "d": 0, "e": 0}, "root a b"},
		{"a time after all", at(99), map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 3, "d": 4, "e": 0}, "root a b c"},
		{"a cut in the third", cut(map[queue.SegmentID]queue.Offset{c.ID: 1}), map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 1}, "root a b"},
		{"a cut in one of the second", cut(map[queue.SegmentID]queue.Offset{a.ID: 1}), map[string]queue.Offset{"root": 2, "a": 1}, "root b"},
		{"a cut in one of the last", cut(map[queue.SegmentID]queue.Offset{d.ID: 1}), map[string]queue.Offset{"root": 2, "a": 2, "b": 0, "c": 3, "d": 1}, "root a b c"},
		{"a cut with an ancestor", cut(map[queue.SegmentID]queue.Offset{d.ID: 1, root.ID: 1}), map[string]queue.Offset{"root": 1, "a": 2, "b": 0, "c": 3, "d": 1}, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			sub, _, err := r.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{Ordering: record.OrderingKey}, tc.start)
			if err != nil {
				t.Fatal(err)
			}
			check := func(what string, sub *record.Subscription) {
				t.Helper()
				for id, name := range names {
					from, passes := r.from(t, sub, id)
					if from != tc.cut[name] || passes && !slices.Contains(strings.Fields(tc.drained), name) {
						t.Errorf("%s: begins in %s at %d, passes it %v; want %d, drained %q", what, name, from, passes, tc.cut[name], tc.drained)
					}
				}
			}
			check("create", sub)
			moved, err := r.Seek(t.Context(), "t", "s", Start{})
			if err != nil || moved.Drained != nil || moved.Cut != nil {
				t.Errorf("seek to the earliest: %+v, %v", moved, err)
			}
			if moved, err = r.Seek(t.Context(), "t", "s", tc.start); err != nil {
				t.Fatal(err)
			}
			check("seek", moved)
			if err := r.DeleteSubscription(t.Context(), "t", "s"); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// from is where a subscription begins in a segment, and whether it passes it.
func (r *rig) from(t *testing.T, sub *record.Subscription, id queue.SegmentID) (queue.Offset, bool) {
	t.Helper()
	seg, _, err := meta.Fetch[*record.Segment](t.Context(), r.store, (&record.Segment{Topic: sub.Topic, ID: id}).Key())
	if err != nil {
		t.Fatal(err)
	}
	head, _, err := meta.Fetch[*record.Head](t.Context(), r.store, record.HeadKey(id))
	if err != nil {
		t.Fatal(err)
	}
	return sub.StartOffset(seg, head), sub.StartsAfter(seg)
}

// between runs a step once, before the first read of a head.
type between struct {
	meta.Store
	once sync.Once
	step func()
}

func (b *between) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if keys[0].SK == "head" {
		b.once.Do(b.step)
	}
	return b.Store.GetAll(ctx, keys)
}

// TestChangeWhileASubscriptionStarts: a split after the map was read and before the heads are. What was
// there before the call is not read, what comes after it is.
func TestChangeWhileASubscriptionStarts(t *testing.T) {
	for _, diffs := range []string{"create", "seek"} {
		t.Run(diffs, func(t *testing.T) {
			r := newRig(t)
			r.create(t, "t", Config{})
			m, err := r.Reload(t.Context(), "t")
			if err != nil {
				t.Fatal(err)
			}
			root := m.Open[0]
			r.write(t, root, 1, 5)
			var low, high *record.Segment
			s := New(Deps{IDs: r.ids, Clock: r.clock, Meta: &between{Store: r.store, step: func() {
				r.write(t, root, 2, 1)
				low, high = r.split(t, root)
				r.write(t, high, 3, 1)
			}}})
			var sub *record.Subscription
			if diffs == "create" {
				sub, _, err = s.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{}, Start{Kind: StartLatest})
			} else {
				if _, _, err := s.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{}, Start{}); err != nil {
					t.Fatal(err)
				}
				sub, err = s.Seek(t.Context(), "t", "s", Start{Kind: StartLatest})
			}
			if err != nil {
				t.Fatal(err)
			}
			if off, _ := r.from(t, sub, root.ID); off < 5 {
				t.Errorf("root is read from %d: what was there before comes", off)
			}
			r.write(t, low, 4, 1)
			r.write(t, high, 4, 1)
			inLow, _ := r.from(t, sub, low.ID)
			inHigh, _ := r.from(t, sub, high.ID)
			if inLow > 0 || inHigh > 1 {
				t.Errorf("what comes after the call is passed over: %+v", sub)
			}
			if diffs == "create" && inHigh != 1 {
				t.Error("the creation did not look again")
			}
		})
	}
}

// torn hides segments from the first query.
type torn struct {
	meta.Store
	hide []queue.SegmentID
}

func (q *torn) Query(ctx context.Context, r meta.Range) (meta.Page, error) {
	page, err := q.Store.Query(ctx, r)
	hide := q.hide
	q.hide = nil
	page.Items = slices.DeleteFunc(slices.Clone(page.Items), func(it meta.Item) bool {
		seg, ok := it.Record.(*record.Segment)
		return ok && slices.Contains(hide, seg.ID)
	})
	return page, err
}

// TestStartByAMapReadInHalves: the map's records are not read at one instant. One that lacks two segments
// which were split off and merged in between tiles the ring all the same, and must not be gone by.
func TestStartByAMapReadInHalves(t *testing.T) {
	r := newRig(t)
	r.create(t, "t", Config{})
	m, err := r.Reload(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	a, b := r.split(t, m.Open[0])
	r.write(t, a, 1, 3)
	r.merge(t, a, b)
	for _, diffs := range []string{"create", "seek"} {
		q := &torn{Store: r.store}
		s := New(Deps{Meta: q, IDs: r.ids, Clock: r.clock})
		q.hide = []queue.SegmentID{a.ID, b.ID}
		var sub *record.Subscription
		if diffs == "create" {
			sub, _, err = s.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{}, Start{Kind: StartLatest})
		} else {
			sub, err = s.Seek(t.Context(), "t", "s", Start{Kind: StartLatest})
		}
		if err != nil {
			t.Fatal(err)
		}
		if off, _ := r.from(t, sub, a.ID); off != 3 {
			t.Errorf("%s: %+v", diffs, sub)
		}
	}
	// What was removed is no reason to look again.
	if _, err := r.store.Apply(t.Context(), meta.Delete{Key: m.Open[0].Key(), Kind: meta.KindSegment}); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Seek(t.Context(), "t", "s", Start{Kind: StartLatest}); err != nil {
		t.Error(err)
	}
}

// TestStartOverALongHistory: a topic may have had more segments than a record can name. A start at its end, or at any
// time, names few of them, and is right in all.
func TestStartOverALongHistory(t *testing.T) {
	const rounds, each = 500, 40 // 450 KB, were each segment named
	r := newRig(t)
	r.create(t, "t", Config{})
	m, err := r.Reload(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	whole := m.Open[0]
	made := make(map[queue.SegmentID]int)
	for i := range rounds {
		parts := r.evolve(t, queue.Tile(each), whole)
		r.write(t, parts[i%each], 2*i+1, 2)
		whole = r.evolve(t, []queue.SlotRange{{Lo: 0, Hi: queue.Slots}}, parts...)[0]
		r.write(t, whole, 2*i+2, 3)
		made[parts[i%each].ID], made[whole.ID] = 2*i+1, 2*i+2
	}
	for _, sec := range []int{1, rounds, 2 * rounds, 2*rounds + 1} {
		name := fmt.Sprint("from", sec)
		sub, _, err := r.CreateSubscription(t.Context(), "t", name, SubscriptionConfig{}, Start{Kind: StartTime, Time: atSecond(sec)})
		if err != nil {
			t.Fatal(err)
		}
		if len(sub.Cut) > 2*each {
			t.Errorf("from second %d: %d segments are named", sec, len(sub.Cut))
		}
		for id, at := range made {
			if from, _ := r.from(t, sub, id); (from == 0) != (at >= sec) {
				t.Fatalf("from second %d: what was written in second %d is read from %d", sec, at, from)
			}
		}
	}
}

// TestNothingUnseenLiesBehind: where a segment was sealed after the map was read, the map may lack what succeeds it, and
// have what was made later of others: what it lacks is read from its first message.
func TestNothingUnseenLiesBehind(t *testing.T) {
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
		t.Errorf("a successor that the map lacks lies behind: %+v", sub)
	}
	for _, b := range begins {
		if from := sub.StartOffset(b.Segment, &record.Head{Next: 5}); from != 5 {
			t.Errorf("%s is read from %d", b.ID, from)
		}
	}
}
