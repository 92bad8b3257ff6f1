package consume_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// replaceSegments seals parents and creates a successor for each range in one transaction, as a split or merge does.
// It returns the new map, which the service sees only after publish.
func replaceSegments(f *consumetest.Fixture, m *catalog.Map, ranges []queue.SlotRange, parents ...*record.Segment) *catalog.Map {
	f.T.Helper()
	topic := *m.Topic
	topic.Epoch++
	next := &catalog.Map{Name: m.Name, Topic: &topic, Subscriptions: m.Subscriptions}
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
	if _, err := f.Bare.Transact(context.Background(), ops); err != nil {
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

func splitSegment(f *consumetest.Fixture, m *catalog.Map, parent *record.Segment) *catalog.Map {
	f.T.Helper()
	mid := (parent.Range.Lo + parent.Range.Hi) / 2
	return replaceSegments(f, m, []queue.SlotRange{{Lo: parent.Range.Lo, Hi: mid}, {Lo: mid, Hi: parent.Range.Hi}}, parent)
}

func mergeSegments(f *consumetest.Fixture, m *catalog.Map, a, b *record.Segment) *catalog.Map {
	f.T.Helper()
	return replaceSegments(f, m, []queue.SlotRange{{Lo: a.Range.Lo, Hi: b.Range.Hi}}, a, b)
}

// publish makes the registry return m from now on.
func publish(f *consumetest.Fixture, m *catalog.Map) *catalog.Map {
	f.Registry.Mu.Lock()
	defer f.Registry.Mu.Unlock()
	f.Registry.Maps[m.Name] = m
	return m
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
func wantBodies(f *consumetest.Fixture, what, want string) []consumetest.Received {
	f.T.Helper()
	got := f.Claim("a", 100)
	var have []string
	for _, m := range got {
		have = append(have, m.Body)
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
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateOrdered(nil)
	low, high := halves()
	f.Send(m, low+"1 "+high+"1")
	got := wantBodies(f, "before the split", low+"1 "+high+"1")
	m = publish(f, splitSegment(f, m, m.Open[0]))
	f.Send(m, low+"2 "+high+"2")
	wantBodies(f, "while the predecessor has some in flight", "")
	f.Ack("a", pick(got, low+"1"))
	wantBodies(f, "while it has one in flight, of whichever key", "")
	f.Ack("a", pick(got, high+"1"))
	wantBodies(f, "in the pass that finds it drained", low+"2 "+high+"2")
}

func TestMergedSegmentWaitsForBothPredecessors(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateOrdered(nil)
	low, high := halves()
	m = splitSegment(f, m, m.Open[0])
	publish(f, m)
	f.Send(m, low+"1 "+high+"1 "+high+"2")
	got := wantBodies(f, "of both", low+"1 "+high+"1 "+high+"2")
	m = publish(f, mergeSegments(f, m, m.Open[0], m.Open[1]))
	f.Send(m, low+"2 "+high+"3")
	f.Ack("a", pick(got, low+"1"))
	wantBodies(f, "one predecessor is drained", "")
	f.Release("a", pick(got, high+"1"), consume.ReleaseOptions{})
	f.Ack("a", pick(got, high+"2"))
	again := wantBodies(f, "a retry of the other", high+"1")
	wantBodies(f, "and while that is in flight", "")
	f.Ack("a", again)
	wantBodies(f, "both are drained", low+"2 "+high+"3")
}

// A split is followed at once by a merge. The last segment must not open while the first has messages in flight,
// whichever of the segments the map contains.
func TestMergeOfFreshlySplitSegments(t *testing.T) {
	without := func(m *catalog.Map, gone ...*record.Segment) *catalog.Map {
		part := *m
		part.Segments = slices.DeleteFunc(slices.Clone(m.Segments), func(s *record.Segment) bool { return slices.Contains(gone, s) })
		return &part
	}
	f := consumetest.New(t, consumetest.Options{})
	first, _ := f.CreateOrdered(nil)
	low, high := halves()
	f.Send(first, low+"1 "+high+"1")
	got := wantBodies(f, "before", low+"1 "+high+"1")
	split := splitSegment(f, first, first.Open[0])
	merged := mergeSegments(f, split, split.Open[0], split.Open[1])
	f.Send(merged, low+"2 "+high+"2")
	for _, order := range []func(a, b *record.Segment) int{
		func(a, b *record.Segment) int { return cmp.Compare(a.ID, b.ID) },
		func(a, b *record.Segment) int { return cmp.Compare(b.ID, a.ID) },
	} {
		shuffled := *merged
		shuffled.Segments = slices.SortedFunc(slices.Values(merged.Segments), order)
		publish(f, &shuffled)
		wantBodies(f, "the first has some in flight", "")
	}
	publish(f, without(merged, merged.Segments[1], merged.Segments[2]))
	f.Restart()
	wantBodies(f, "a map that lacks the two between", "")
	publish(f, without(merged, merged.Segments[2]))
	wantBodies(f, "a map that lacks one between", "")
	publish(f, merged)
	f.Ack("a", pick(got, low+"1"))
	wantBodies(f, "one is in flight", "")
	f.Ack("a", pick(got, high+"1"))
	wantBodies(f, "all three are drained in one pass", low+"2 "+high+"2")
}

func TestPredecessorsRemovedByRetentionDoNotBlock(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, root := f.CreateOrdered(nil)
	low, high := halves()
	m = splitSegment(f, m, root)
	if _, err := f.Bare.Apply(t.Context(), meta.Delete{Key: root.Key(), Kind: meta.KindSegment}); err != nil {
		t.Fatal(err)
	}
	m.Segments = m.Segments[1:]
	publish(f, m)
	f.Send(m, low+"1 "+high+"1")
	wantBodies(f, "both children", low+"1 "+high+"1")
	teststore.WantOps(t, "the removed segment is not looked up again", f.Count(func() { f.Claim("a", 1) }), "get cursor 2, get head 2")
}

func TestSuccessorsOpenAtOnceWithoutOrdering(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", 1, nil)
	low, high := halves()
	f.Send(m, low+"1 "+high+"1")
	wantBodies(f, "before the split", low+"1 "+high+"1")
	m = publish(f, splitSegment(f, m, m.Open[0]))
	f.Send(m, low+"2 "+high+"2")
	wantBodies(f, "at once", low+"2 "+high+"2")
}

// One subscription opens a successor while another has not started on the predecessor. It also counts if another
// process drains the predecessor.
func TestSuccessorsOpenPerSubscription(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, _ := f.CreateOrdered(nil)
	other := *m.Subscriptions["sub"]
	other.Name, other.ID = "other", f.IDs.Subscription()
	m.Subscriptions["other"] = &other
	low, high := halves()
	f.Send(m, low+"1 "+high+"1")
	m = publish(f, splitSegment(f, m, m.Open[0]))
	f.Send(m, low+"2 "+high+"2")
	ours := f.Service
	got := wantBodies(f, "the predecessor", low+"1 "+high+"1")
	f.UseBareProcess()
	f.Ack("a", got)
	f.Service = ours
	wantBodies(f, "drained by another process", low+"2 "+high+"2")
	if got := f.ClaimWith(consume.ClaimRequest{Topic: "a", Subscription: "other", MaxMessages: 1}); len(got) != 1 || !strings.HasSuffix(got[0].Body, "1") {
		t.Errorf("the other subscription got %v, want one message of the predecessor", got)
	}
	if got := f.ClaimWith(consume.ClaimRequest{Topic: "a", Subscription: "other"}); len(got) != 1 || !strings.HasSuffix(got[0].Body, "1") {
		t.Errorf("the other subscription got %v, want one message of the predecessor", got)
	}
}

func TestStaleMapIsRefreshedAtTheSeal(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	old, _ := f.CreateOrdered(nil)
	low, high := halves()
	f.Send(old, low+"1 "+high+"1")
	got := wantBodies(f, "before", low+"1 "+high+"1")
	m := splitSegment(f, old, old.Open[0])
	f.Send(m, low+"2 "+high+"2")
	wantBodies(f, "in flight", "")
	f.Ack("a", got)
	f.Registry.OnReload = func() { f.Registry.Maps["a"] = m }
	wantBodies(f, "after the claim finds the seal", low+"2 "+high+"2")
}

func TestSubscriptionThatStartsAfterASplitDoesNotWait(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, root := f.CreateOrdered(nil)
	low, high := halves()
	f.Send(m, low+"1 "+high+"1")
	m = publish(f, splitSegment(f, m, root))
	f.Send(m, low+"2 "+high+"2 "+high+"3")
	m.Subscriptions["sub"].Cut = map[queue.SegmentID]queue.Offset{root.ID: 2, m.Open[1].ID: 1}
	wantBodies(f, "from the cut", low+"2 "+high+"3")
}

// splitAndMerge splits and merges the topic n times, with one message before each round.
func splitAndMerge(f *consumetest.Fixture, m *catalog.Map, n int) *catalog.Map {
	f.T.Helper()
	for i := range n {
		f.Send(m, fmt.Sprintf("k%d", i))
		m = splitSegment(f, m, m.Open[0])
		m = mergeSegments(f, m, m.Open[0], m.Open[1])
	}
	return publish(f, m)
}

// storedSubscription reads the record of "sub".
func storedSubscription(f *consumetest.Fixture, m *catalog.Map) *record.Subscription {
	f.T.Helper()
	sub, _, err := meta.Fetch[*record.Subscription](f.T.Context(), f.Bare, record.SubscriptionKey(m.ID(), "sub"))
	if err != nil {
		f.T.Fatal(err)
	}
	return sub
}

// drainAll claims and acknowledges until a claim is empty, and returns the number of messages.
func drainAll(f *consumetest.Fixture) (n int) {
	f.T.Helper()
	for {
		got := f.Claim("a", 1000)
		if len(got) == 0 {
			return n
		}
		n += len(got)
		f.Ack("a", got)
	}
}

// With 201 drained segments, a new process reads only the open one.
func TestDrainedSegmentsCostNothing(t *testing.T) {
	for _, ordering := range []record.Ordering{record.OrderingNone, record.OrderingKey} {
		t.Run("ordering "+string(ordering), func(t *testing.T) {
			f := consumetest.New(t, consumetest.Options{})
			m, _ := f.CreateOrdered(func(s *record.Subscription) { s.Ordering = ordering })
			f.Put(m.Subscriptions["sub"])
			m = splitAndMerge(f, m, 67)
			if n := drainAll(f); n != 67 {
				t.Fatalf("drained %d messages, want 67", n)
			}
			sub := storedSubscription(f, m)
			if len(sub.Drained) != 201 || len(m.Segments) != 202 {
				t.Fatalf("%d of %d segments are recorded as drained, want 201 of 202", len(sub.Drained), len(m.Segments))
			}
			m.Subscriptions["sub"] = sub
			f.Restart()
			teststore.WantOps(t, "first claim of a new process", f.Count(func() { f.Claim("a", 10) }), "get 1, get head 1")
		})
	}
}

// A claim opens the successors of all segments that it finds drained, even though the cache evicts some of them before
// the claim ends.
func TestClaimOpensSuccessorsDespiteCacheEviction(t *testing.T) {
	const others, merges, each = 19, 15, 40 // others * MaxDrained + merges * each exceeds the cache's 20,000 entries
	f := consumetest.New(t, consumetest.Options{})
	m := f.CreateTopic("a", merges*each, func(_ *record.Topic, s *record.Subscription) { s.Ordering = record.OrderingKey })
	for parents := range slices.Chunk(m.Open, each) {
		m = replaceSegments(f, m, []queue.SlotRange{{Lo: parents[0].Range.Lo, Hi: parents[each-1].Range.Hi}}, parents...)
	}
	publish(f, m)
	want := ""
	for _, seg := range m.Open {
		want += keyIn(seg.Range) + "1 "
	}
	f.Send(m, want)
	for i := range others {
		name := fmt.Sprint("other", i)
		f.CreateTopic(name, 1, func(_ *record.Topic, s *record.Subscription) {
			for range record.MaxDrained {
				s.Drained = append(s.Drained, f.IDs.Segment())
			}
		})
		f.Claim(name, 1)
	}
	wantBodies(f, "behind all that is drained", want)
}

// Segments that the topic no longer has leave the list, and nothing is added to a subscription that has a new ID.
func TestDrainedListIsPrunedAndFollowsTheSubscriptionID(t *testing.T) {
	f := consumetest.New(t, consumetest.Options{})
	m, root := f.CreateOrdered(nil)
	f.Put(m.Subscriptions["sub"])
	m = splitAndMerge(f, m, 1)
	moved := *m.Subscriptions["sub"]
	moved.ID = f.IDs.Subscription()
	f.Put(&moved)
	drainAll(f)
	if got := storedSubscription(f, m).Drained; got != nil {
		t.Errorf("Drained = %v for a subscription with a new ID, want none", got)
	}
	gone := *m.Subscriptions["sub"]
	gone.Drained = []queue.SegmentID{f.IDs.Segment()}
	f.Put(&gone)
	f.Restart()
	drainAll(f)
	if got := storedSubscription(f, m).Drained; len(got) != 3 || got[0] != root.ID {
		t.Errorf("Drained = %v, want 3 segments, starting with %s", got, root.ID)
	}
}

// Each store call of a claim that drains a predecessor and opens its successor fails in turn. Ordering holds, and
// nothing is lost.
func TestFaultsWhileASuccessorOpens(t *testing.T) {
	consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := consumetest.New(t, consumetest.Options{Plan: plan})
		m, _ := f.CreateOrdered(nil)
		f.Put(m.Subscriptions["sub"])
		low, high := halves()
		f.Send(m, low+"0 "+high+"0 "+low+"1")
		m = publish(f, splitSegment(f, m, m.Open[0]))
		f.Send(m, low+"2 "+high+"1")
		seen := &orderChecker{f: f, m: m, places: make(map[string]consumetest.Received)}
		for round := range 16 {
			if round == 4 {
				f.UseBareProcess()
			}
			if round >= 4 {
				f.Advance(2 * queue.DefaultVisibilityTimeout)
			}
			got, err := f.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 2})
			ms := consumetest.Messages(t, got.Deliveries)
			if err != nil && (len(ms) > 0 || round >= 4) {
				t.Errorf("got %d messages and the error %v, want errors only during faults and without messages", len(ms), err)
			}
			seen.claimed(ms)
			if len(ms) == 0 {
				continue
			}
			errs, err := f.Service.Ack(t.Context(), "a", "sub", consumetest.Receipts(ms))
			if round >= 4 {
				f.WantNoErrors("ack", errs, err)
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
	f *consumetest.Fixture
	m *catalog.Map
	// places holds the messages that were delivered so far, by body.
	places map[string]consumetest.Received
}

func (o *orderChecker) done(body string) bool {
	at, ok := o.places[body]
	if !ok {
		return false
	}
	cur := o.f.Cursor(o.m, o.m.Segment(at.Segment))
	return cur != nil && cur.IsDone(at.Offset)
}

func (o *orderChecker) claimed(ms []consumetest.Received) {
	o.f.T.Helper()
	here := make(map[string]bool)
	for _, m := range ms {
		here[m.Body] = true
		o.places[m.Body] = m
	}
	for _, m := range ms {
		key := string(consumetest.KeyOf(m.Body))
		for i := range int(m.Body[len(key)] - '0') {
			if before := fmt.Sprintf("%s%d", key, i); !here[before] && !o.done(before) {
				o.f.T.Errorf("%s was delivered before %s was done", m.Body, before)
			}
		}
	}
}
