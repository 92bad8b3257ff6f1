package topics

import (
	"fmt"
	"slices"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// keeping is a service that archives all but a few passed segments.
func (r *rig) keeping(store meta.Store, few int) *Service {
	return New(Deps{Meta: store, IDs: r.ids, Clock: r.clock, KeepSealed: few})
}

// sealed makes a topic whose segments were split and merged, with one message in each.
func (r *rig) sealed(t *testing.T, rounds int) (all map[queue.SegmentID]bool) {
	t.Helper()
	r.create(t, "t", Config{})
	m, err := r.Reload(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	whole := m.Open[0]
	all = map[queue.SegmentID]bool{whole.ID: true}
	for i := range rounds {
		a, b := r.split(t, whole)
		r.write(t, a, i+1, 1)
		r.write(t, b, i+1, 1)
		whole = r.merge(t, a, b)
		all[a.ID], all[b.ID], all[whole.ID] = true, true, true
	}
	return all
}

// TestArchiveAtEachFault: wherever the leader stops, no segment is lost or counted twice, and the next run goes on.
func TestArchiveAtEachFault(t *testing.T) {
	const rounds = 40 // more than fit into one transaction
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		r := newRig(t)
		all := r.sealed(t, rounds)
		m, err := r.Reload(t.Context(), "t")
		if err != nil {
			t.Fatal(err)
		}
		_ = r.keeping(fault.Meta(r.store, plan), 1).Archive(t.Context(), m)
		check := func(when string) *Map {
			t.Helper()
			s := r.keeping(r.store, 1)
			st, err := s.Status(t.Context(), "t")
			if err != nil {
				t.Fatal(err)
			}
			if n := len(st.Segments) + st.Archived; n != len(all) || st.Messages != 2*rounds {
				t.Errorf("%s: %d segments, %d messages", when, n, st.Messages)
			}
			list, err := st.List(t.Context(), "", 0, false)
			if err != nil || len(list) != len(all) || slices.ContainsFunc(list, func(seg *record.Segment) bool { return !all[seg.ID] }) {
				t.Errorf("%s: %d segments are listed, %v", when, len(list), err)
			}
			return st.Map
		}
		check("after the fault")
		plan.Release()
		m = check("after what was late")
		if err := r.keeping(r.store, 1).Archive(t.Context(), m); err != nil {
			t.Error(err)
		}
		if m = check("at last"); len(m.Segments) > 2 {
			t.Errorf("%d segments are not archived", len(m.Segments)-1)
		}
	}, everyFault()...)
}

// TestArchiveNeedsAllSubscriptions: a segment stays where it is while a subscription has not passed it, and one that comes
// later finds it in the archive.
func TestArchiveNeedsAllSubscriptions(t *testing.T) {
	r := newRig(t)
	all := r.sealed(t, 20)
	s := r.keeping(r.store, 1)
	sub, _, err := s.CreateSubscription(t.Context(), "t", "s", SubscriptionConfig{}, Start{})
	if err != nil {
		t.Fatal(err)
	}
	archive := func() *Map {
		t.Helper()
		m, err := s.Reload(t.Context(), "t")
		if err == nil {
			err = s.Archive(t.Context(), m)
		}
		if err == nil {
			m, err = s.Reload(t.Context(), "t")
		}
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	m := archive()
	if len(m.Segments) != len(all) {
		t.Fatalf("%d of %d segments are left", len(m.Segments), len(all))
	}
	kept := m.Segments[7].ID
	next, err := m.MarkDrained(t.Context(), sub, func(id queue.SegmentID) bool { return m.Segment(id).Sealed != 0 && id != kept })
	if err != nil {
		t.Fatal(err)
	}
	if _, named := next.Cut[kept]; !named || next.StartsAfter(m.Segment(kept)) || next.StartsAfter(m.Open[0]) || len(next.Cut) != 2 {
		t.Errorf("moved on to %+v", next)
	}
	if _, err := r.store.Apply(t.Context(), meta.Put{Record: next, Version: 1}); err != nil {
		t.Fatal(err)
	}
	if m = archive(); m.Segment(kept) == nil || len(m.Segments) != 2 {
		t.Errorf("%d segments are left", len(m.Segments))
	}
	if view, _, err := m.ViewFor(t.Context(), m.Subscriptions["s"]); view != m || err != nil {
		t.Errorf("the subscription reads archived segments: %v", err)
	}
	late, _, err := s.CreateSubscription(t.Context(), "t", "late", SubscriptionConfig{}, Start{})
	if err != nil {
		t.Fatal(err)
	}
	if view, _, err := m.ViewFor(t.Context(), late); err != nil || len(view.Segments) != len(all) {
		t.Errorf("a new subscription reads %d of %d segments, %v", len(view.Segments), len(all), err)
	}
}

// TestStartInTheArchive: a start at a time finds all messages from then on in archived segments, though the clock of their writers
// was ahead of the one by which they were sealed.
func TestStartInTheArchive(t *testing.T) {
	const rounds = 20
	r := newRig(t)
	r.sealed(t, rounds) // all in second 0
	s := r.keeping(r.store, 1)
	m, err := s.Reload(t.Context(), "t")
	if err == nil {
		err = s.Archive(t.Context(), m)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, sec := range []int{1, rounds / 2, rounds, rounds + 1} {
		sub, _, err := s.CreateSubscription(t.Context(), "t", fmt.Sprint("from", sec), SubscriptionConfig{}, Start{Kind: StartTime, Time: atSecond(sec)})
		if err != nil {
			t.Fatal(err)
		}
		if m, err = s.Reload(t.Context(), "t"); err != nil || m.HasAllSegments() {
			t.Fatal("nothing is archived", err)
		}
		view, sub, err := m.ViewFor(t.Context(), sub)
		if err != nil {
			t.Fatal(err)
		}
		left := 0
		for _, seg := range view.Segments {
			head, _, err := meta.Fetch[*record.Head](t.Context(), r.store, record.HeadKey(seg.ID))
			if err != nil {
				t.Fatal(err)
			}
			left += int(head.Next - sub.StartOffset(seg, head))
		}
		if want := 2 * (rounds + 1 - sec); left != want {
			t.Errorf("from second %d there are %d messages, want %d", sec, left, want)
		}
	}
}

// TestArchivedSegmentsCostNothing: a map, a status and a subscription's view of them take as many store calls over 100,000
// archived segments as over a hundred; without any they take no more than they ever did.
func TestArchivedSegmentsCostNothing(t *testing.T) {
	spent := func(archived int) string {
		r := newRig(t)
		put := func(rec meta.Record) {
			if _, err := r.store.Apply(t.Context(), meta.Put{Record: rec, Version: 1}); err != nil {
				t.Fatal(err)
			}
		}
		st := r.create(t, "t", Config{})
		open := *st.Open[0]
		if archived > 0 {
			sum := &record.Archive{Topic: st.ID(), Segments: archived}
			for i := range archived {
				seg := record.Segment{Topic: st.ID(), ID: queue.SegmentID(fmt.Sprintf("%016d", i)), Range: queue.Ring(), Epoch: queue.Epoch(i + 1), Sealed: 1}
				put(&record.ArchivedSegment{Segment: seg})
				open.Predecessors = []queue.SegmentID{seg.ID}
			}
			topic := *st.Topic
			open.Epoch, topic.Epoch = queue.Epoch(archived+1), queue.Epoch(archived+1)
			put(sum)
			put(&open)
			put(&topic)
		}
		sub := &record.Subscription{Topic: st.ID(), Name: "s", ID: "s", Behind: queue.Epoch(archived)}
		before := r.meter.Snapshot()
		m, err := r.Reload(t.Context(), "t")
		if err == nil {
			_, _, err = m.ViewFor(t.Context(), sub)
		}
		loaded := r.meter.Snapshot()
		if err == nil {
			_, err = r.Status(t.Context(), "t")
		}
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf("load %d, status %d", loaded.Sub(before).Calls(), r.meter.Snapshot().Sub(loaded).Calls())
	}
	for archived, want := range map[int]string{0: "load 2, status 3", 100: "load 2, status 7", 100_000: "load 2, status 7"} {
		if got := spent(archived); got != want {
			t.Errorf("%d archived: %s, want %s", archived, got, want)
		}
	}
}
