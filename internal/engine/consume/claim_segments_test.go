package consume_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// replaceSegments seals parents and creates a successor for each range in one transaction, as a split or merge does.
// It returns the new map, which the service sees only after publish.
func (f *fixture) replaceSegments(m *topics.Map, ranges []queue.SlotRange, parents ...*record.Segment) *topics.Map {
	f.T.Helper()
	topic := *m.Topic
	topic.Epoch++
	next := &topics.Map{Name: m.Name, Topic: &topic, Subscriptions: m.Subscriptions}
	var ops []meta.Op
	put := func(r meta.Record) { ops = append(ops, meta.Put{Record: r, Version: meta.NewVersion(f.IDs)}) }
	var children []*record.Segment
	for _, r := range ranges {
		child := &record.Segment{Topic: m.ID(), ID: f.IDs.Segment(), Range: r, Epoch: topic.Epoch, Created: f.Millis()}
		for _, p := range parents {
			child.Predecessors = append(child.Predecessors, p.ID)
		}
		children = append(children, child)
		put(child)
		put(&record.Head{Segment: child.ID, Epoch: child.Epoch, Range: r})
	}
	for _, seg := range m.Segments {
		if slices.Contains(parents, seg) {
			sealed := *seg
			sealed.Sealed = f.Millis()
			for _, c := range children {
				sealed.Successors = append(sealed.Successors, c.ID)
			}
			put(&sealed)
			ops = append(ops, record.Seal{Segment: seg.ID, Epoch: seg.Epoch})
			seg = &sealed
		}
		next.Segments = append(next.Segments, seg)
	}
	next.Segments = append(next.Segments, children...)
	if _, err := f.bare.Transact(context.Background(), ops); err != nil {
		f.T.Fatal(err)
	}
	for _, seg := range next.Segments {
		if seg.Sealed == 0 {
			next.Open = append(next.Open, seg)
		}
	}
	slices.SortFunc(next.Open, func(a, b *record.Segment) int { return cmp.Compare(a.Range.Lo, b.Range.Lo) })
	return next
}

func (f *fixture) split(m *topics.Map, parent *record.Segment) *topics.Map {
	f.T.Helper()
	mid := (parent.Range.Lo + parent.Range.Hi) / 2
	return f.replaceSegments(m, []queue.SlotRange{{Lo: parent.Range.Lo, Hi: mid}, {Lo: mid, Hi: parent.Range.Hi}}, parent)
}

func (f *fixture) merge(m *topics.Map, a, b *record.Segment) *topics.Map {
	f.T.Helper()
	return f.replaceSegments(m, []queue.SlotRange{{Lo: a.Range.Lo, Hi: b.Range.Hi}}, a, b)
}

// publish makes the registry return m from now on.
func (f *fixture) publish(m *topics.Map) *topics.Map {
	f.registry.mu.Lock()
	defer f.registry.mu.Unlock()
	f.registry.maps[m.Name] = m
	return m
}

// send appends messages, whose bodies are separated by spaces, to the segments that own their keys.
func (f *fixture) send(m *topics.Map, list string) {
	f.T.Helper()
	parts := make(map[*record.Segment][]batch.Record)
	for body := range strings.FieldsSeq(list) {
		r := batch.Record{Key: keyOf(body), Body: []byte(body)}
		r.Slot = queue.SlotOf(r.Key)
		seg := m.Route(r.Slot)
		parts[seg] = append(parts[seg], r)
	}
	for _, seg := range m.Open {
		if recs := parts[seg]; len(recs) > 0 {
			slices.SortStableFunc(recs, func(a, b batch.Record) int { return cmp.Compare(a.Slot, b.Slot) })
			f.addRecords(seg, false, recs)
		}
	}
}

// keyIn returns a key whose slot is in r.
func keyIn(r queue.SlotRange) string {
	for i := 'a'; ; i++ {
		if r.Contains(queue.SlotOf([]byte(string(i)))) {
			return string(i)
		}
	}
}

// halves returns one key from each half of the slot ring.
func halves() (low, high string) {
	return keyIn(queue.SlotRange{Lo: 0, Hi: queue.Slots / 2}), keyIn(queue.SlotRange{Lo: queue.Slots / 2, Hi: queue.Slots})
}

// wantBodies claims everything that is available, and checks the bodies in any order.
func (f *fixture) wantBodies(what, want string) []received {
	f.T.Helper()
	got := f.claim("a", 100)
	var have []string
	for _, m := range got {
		have = append(have, m.body)
	}
	wanted := strings.Fields(want)
	slices.Sort(have)
	slices.Sort(wanted)
	if !slices.Equal(have, wanted) {
		f.T.Fatalf("%s: claimed %v, want %v", what, have, wanted)
	}
	return got
}

func TestSuccessorsOpenOnceThePredecessorIsDrained(t *testing.T) {
	f := newFixture(t, options{})
	m, _ := f.createOrdered(nil)
	low, high := halves()
	f.send(m, low+"1 "+high+"1")
	got := f.wantBodies("before the split", low+"1 "+high+"1")
	m = f.publish(f.split(m, m.Open[0]))
	f.send(m, low+"2 "+high+"2")
	f.wantBodies("while the predecessor has some in flight", "")
	f.ack("a", pick(got, low+"1"))
	f.wantBodies("while it has one in flight, of whichever key", "")
	f.ack("a", pick(got, high+"1"))
	f.wantBodies("in the pass that finds it drained", low+"2 "+high+"2")
}

func TestMergedSegmentWaitsForBothPredecessors(t *testing.T) {
	f := newFixture(t, options{})
	m, _ := f.createOrdered(nil)
	low, high := halves()
	m = f.split(m, m.Open[0])
	f.publish(m)
	f.send(m, low+"1 "+high+"1 "+high+"2")
	got := f.wantBodies("of both", low+"1 "+high+"1 "+high+"2")
	m = f.publish(f.merge(m, m.Open[0], m.Open[1]))
	f.send(m, low+"2 "+high+"3")
	f.ack("a", pick(got, low+"1"))
	f.wantBodies("one predecessor is drained", "")
	f.release("a", pick(got, high+"1"), consume.ReleaseOptions{})
	f.ack("a", pick(got, high+"2"))
	again := f.wantBodies("a retry of the other", high+"1")
	f.wantBodies("and while that is in flight", "")
	f.ack("a", again)
	f.wantBodies("both are drained", low+"2 "+high+"3")
}

// A split is followed at once by a merge. The last segment must not open while the first has messages in flight,
// whichever of the segments the map contains.
func TestMergeOfFreshlySplitSegments(t *testing.T) {
	without := func(m *topics.Map, gone ...*record.Segment) *topics.Map {
		part := *m
		part.Segments = slices.DeleteFunc(slices.Clone(m.Segments), func(s *record.Segment) bool { return slices.Contains(gone, s) })
		return &part
	}
	f := newFixture(t, options{})
	first, _ := f.createOrdered(nil)
	low, high := halves()
	f.send(first, low+"1 "+high+"1")
	got := f.wantBodies("before", low+"1 "+high+"1")
	split := f.split(first, first.Open[0])
	merged := f.merge(split, split.Open[0], split.Open[1])
	f.send(merged, low+"2 "+high+"2")
	for _, order := range []func(a, b *record.Segment) int{
		func(a, b *record.Segment) int { return cmp.Compare(a.ID, b.ID) },
		func(a, b *record.Segment) int { return cmp.Compare(b.ID, a.ID) },
	} {
		shuffled := *merged
		shuffled.Segments = slices.SortedFunc(slices.Values(merged.Segments), order)
		f.publish(&shuffled)
		f.wantBodies("the first has some in flight", "")
	}
	f.publish(without(merged, merged.Segments[1], merged.Segments[2]))
	f.restart()
	f.wantBodies("a map that lacks the two between", "")
	f.publish(without(merged, merged.Segments[2]))
	f.wantBodies("a map that lacks one between", "")
	f.publish(merged)
	f.ack("a", pick(got, low+"1"))
	f.wantBodies("one is in flight", "")
	f.ack("a", pick(got, high+"1"))
	f.wantBodies("all three are drained in one pass", low+"2 "+high+"2")
}

func TestPredecessorsRemovedByRetentionDoNotBlock(t *testing.T) {
	f := newFixture(t, options{})
	m, root := f.createOrdered(nil)
	low, high := halves()
	m = f.split(m, root)
	if _, err := f.bare.Apply(t.Context(), meta.Delete{Key: root.Key(), Kind: meta.KindSegment}); err != nil {
		t.Fatal(err)
	}
	m.Segments = m.Segments[1:]
	f.publish(m)
	f.send(m, low+"1 "+high+"1")
	f.wantBodies("both children", low+"1 "+high+"1")
	teststore.WantOps(t, "the removed segment is not looked up again", f.Count(func() { f.claim("a", 1) }), "get cursor 2, get head 2")
}

func TestSuccessorsOpenAtOnceWithoutOrdering(t *testing.T) {
	f := newFixture(t, options{})
	m := f.createTopic("a", 1, nil)
	low, high := halves()
	f.send(m, low+"1 "+high+"1")
	f.wantBodies("before the split", low+"1 "+high+"1")
	m = f.publish(f.split(m, m.Open[0]))
	f.send(m, low+"2 "+high+"2")
	f.wantBodies("at once", low+"2 "+high+"2")
}

// One subscription opens a successor while another has not started on the predecessor. It also counts if another
// process drains the predecessor.
func TestSuccessorsOpenPerSubscription(t *testing.T) {
	f := newFixture(t, options{})
	m, _ := f.createOrdered(nil)
	other := *m.Subscriptions["sub"]
	other.Name, other.ID = "other", f.IDs.Subscription()
	m.Subscriptions["other"] = &other
	low, high := halves()
	f.send(m, low+"1 "+high+"1")
	m = f.publish(f.split(m, m.Open[0]))
	f.send(m, low+"2 "+high+"2")
	ours := f.svc
	got := f.wantBodies("the predecessor", low+"1 "+high+"1")
	f.useBareProcess()
	f.ack("a", got)
	f.svc = ours
	f.wantBodies("drained by another process", low+"2 "+high+"2")
	if got := f.claimWith(consume.ClaimRequest{Topic: "a", Subscription: "other", MaxMessages: 1}); len(got) != 1 || !strings.HasSuffix(got[0].body, "1") {
		t.Errorf("the other subscription got %v, want one message of the predecessor", got)
	}
	if got := f.claimWith(consume.ClaimRequest{Topic: "a", Subscription: "other"}); len(got) != 1 || !strings.HasSuffix(got[0].body, "1") {
		t.Errorf("the other subscription got %v, want one message of the predecessor", got)
	}
}

func TestStaleMapIsRefreshedAtTheSeal(t *testing.T) {
	f := newFixture(t, options{})
	old, _ := f.createOrdered(nil)
	low, high := halves()
	f.send(old, low+"1 "+high+"1")
	got := f.wantBodies("before", low+"1 "+high+"1")
	m := f.split(old, old.Open[0])
	f.send(m, low+"2 "+high+"2")
	f.wantBodies("in flight", "")
	f.ack("a", got)
	f.registry.onReload = func() { f.registry.maps["a"] = m }
	f.wantBodies("after the claim finds the seal", low+"2 "+high+"2")
}

func TestSubscriptionThatStartsAfterASplitDoesNotWait(t *testing.T) {
	f := newFixture(t, options{})
	m, root := f.createOrdered(nil)
	low, high := halves()
	f.send(m, low+"1 "+high+"1")
	m = f.publish(f.split(m, root))
	f.send(m, low+"2 "+high+"2 "+high+"3")
	m.Subscriptions["sub"].Cut = map[queue.SegmentID]queue.Offset{root.ID: 2, m.Open[1].ID: 1}
	f.wantBodies("from the cut", low+"2 "+high+"3")
}

// splitAndMerge splits and merges the topic n times, with one message before each round.
func (f *fixture) splitAndMerge(m *topics.Map, n int) *topics.Map {
	f.T.Helper()
	for i := range n {
		f.send(m, fmt.Sprintf("k%d", i))
		m = f.split(m, m.Open[0])
		m = f.merge(m, m.Open[0], m.Open[1])
	}
	return f.publish(m)
}

// storedSubscription reads the record of "sub".
func (f *fixture) storedSubscription(m *topics.Map) *record.Subscription {
	f.T.Helper()
	sub, _, err := meta.Fetch[*record.Subscription](f.T.Context(), f.bare, record.SubscriptionKey(m.ID(), "sub"))
	if err != nil {
		f.T.Fatal(err)
	}
	return sub
}

// drainAll claims and acknowledges until a claim is empty, and returns the number of messages.
func (f *fixture) drainAll() (n int) {
	f.T.Helper()
	for {
		got := f.claim("a", 1000)
		if len(got) == 0 {
			return n
		}
		n += len(got)
		f.ack("a", got)
	}
}

// With 201 drained segments, a new process reads only the open one.
func TestDrainedSegmentsCostNothing(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		t.Run("ordering "+string(ordering), func(t *testing.T) {
			f := newFixture(t, options{})
			m, _ := f.createOrdered(func(s *record.Subscription) { s.Ordering = ordering })
			f.put(m.Subscriptions["sub"])
			m = f.splitAndMerge(m, 67)
			if n := f.drainAll(); n != 67 {
				t.Fatalf("drained %d messages, want 67", n)
			}
			sub := f.storedSubscription(m)
			if len(sub.Drained) != 201 || len(m.Segments) != 202 {
				t.Fatalf("%d of %d segments are recorded as drained, want 201 of 202", len(sub.Drained), len(m.Segments))
			}
			m.Subscriptions["sub"] = sub
			f.restart()
			teststore.WantOps(t, "first claim of a new process", f.Count(func() { f.claim("a", 10) }), "get 1, get head 1")
		})
	}
}

// A claim opens the successors of all segments that it finds drained, even though the cache evicts some of them before
// the claim ends.
func TestClaimOpensSuccessorsDespiteCacheEviction(t *testing.T) {
	const others, merges, each = 19, 15, 40 // others * MaxDrained + merges * each exceeds the cache's 20,000 entries
	f := newFixture(t, options{})
	m := f.createTopic("a", merges*each, func(_ *record.Topic, s *record.Subscription) { s.Ordering = record.OrderingKey })
	for parents := range slices.Chunk(m.Open, each) {
		m = f.replaceSegments(m, []queue.SlotRange{{Lo: parents[0].Range.Lo, Hi: parents[each-1].Range.Hi}}, parents...)
	}
	f.publish(m)
	want := ""
	for _, seg := range m.Open {
		want += keyIn(seg.Range) + "1 "
	}
	f.send(m, want)
	for i := range others {
		name := fmt.Sprint("other", i)
		f.createTopic(name, 1, func(_ *record.Topic, s *record.Subscription) {
			for range record.MaxDrained {
				s.Drained = append(s.Drained, f.IDs.Segment())
			}
		})
		f.claim(name, 1)
	}
	f.wantBodies("behind all that is drained", want)
}

// Segments that the topic no longer has leave the list, and nothing is added to a subscription that has a new ID.
func TestDrainedListIsPrunedAndFollowsTheSubscriptionID(t *testing.T) {
	f := newFixture(t, options{})
	m, root := f.createOrdered(nil)
	f.put(m.Subscriptions["sub"])
	m = f.splitAndMerge(m, 1)
	moved := *m.Subscriptions["sub"]
	moved.ID = f.IDs.Subscription()
	f.put(&moved)
	f.drainAll()
	if got := f.storedSubscription(m).Drained; got != nil {
		t.Errorf("Drained = %v for a subscription with a new ID, want none", got)
	}
	gone := *m.Subscriptions["sub"]
	gone.Drained = []queue.SegmentID{f.IDs.Segment()}
	f.put(&gone)
	f.restart()
	f.drainAll()
	if got := f.storedSubscription(m).Drained; len(got) != 3 || got[0] != root.ID {
		t.Errorf("Drained = %v, want 3 segments, starting with %s", got, root.ID)
	}
}

// Each store call of a claim that drains a predecessor and opens its successor fails in turn. Ordering holds, and
// nothing is lost.
func TestFaultsWhileASuccessorOpens(t *testing.T) {
	eachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t, options{plan: plan})
		m, _ := f.createOrdered(nil)
		f.put(m.Subscriptions["sub"])
		low, high := halves()
		f.send(m, low+"0 "+high+"0 "+low+"1")
		m = f.publish(f.split(m, m.Open[0]))
		f.send(m, low+"2 "+high+"1")
		seen := &orderChecker{f: f, m: m, places: make(map[string]received)}
		for round := range 16 {
			if round == 4 {
				f.useBareProcess()
			}
			if round >= 4 {
				f.Advance(2 * queue.DefaultVisibilityTimeout)
			}
			got, err := f.svc.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 2})
			ms := messages(t, got.Deliveries)
			if err != nil && (len(ms) > 0 || round >= 4) {
				t.Errorf("got %d messages and the error %v, want errors only during faults and without messages", len(ms), err)
			}
			seen.claimed(ms)
			if len(ms) == 0 {
				continue
			}
			errs, err := f.svc.Ack(t.Context(), "a", "sub", receipts(ms))
			if round >= 4 {
				f.wantNoErrors("ack", errs, err)
			}
		}
		for body := range seen.places {
			if !seen.done(body) {
				t.Errorf("%s is not done", body)
			}
		}
		if len(seen.places) != 5 {
			t.Errorf("received %v, want 5 messages", seen.places)
		}
	})
}

// orderChecker checks that a message is delivered only if all earlier ones of its key are done or in the same
// response.
type orderChecker struct {
	f *fixture
	m *topics.Map
	// places holds the messages that were delivered so far, by body.
	places map[string]received
}

func (o *orderChecker) done(body string) bool {
	at, ok := o.places[body]
	if !ok {
		return false
	}
	cur := o.f.cursor(o.m, o.m.Segment(at.seg))
	return cur != nil && cur.IsDone(at.off)
}

func (o *orderChecker) claimed(ms []received) {
	o.f.T.Helper()
	here := make(map[string]bool)
	for _, m := range ms {
		here[m.body] = true
		o.places[m.body] = m
	}
	for _, m := range ms {
		key := string(keyOf(m.body))
		for i := range int(m.body[len(key)] - '0') {
			if before := fmt.Sprintf("%s%d", key, i); !here[before] && !o.done(before) {
				o.f.T.Errorf("%s was delivered before %s was done", m.body, before)
			}
		}
	}
}
