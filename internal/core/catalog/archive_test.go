package catalog_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// archiver returns a process on store with the given Deps.KeepSealed.
func (f *fixture) archiver(store meta.Store, keepSealed int) process {
	return newProcess(catalog.Deps{Meta: store, IDs: f.IDs, Clock: f.Now, KeepSealed: keepSealed})
}

// createWithHistory creates the topic "t", and splits and merges its segment rounds times. Both halves of each split
// get one message. It returns the IDs of all segments.
func (f *fixture) createWithHistory(t *testing.T, rounds int) (all map[queue.SegmentID]bool) {
	t.Helper()
	f.create(t, "t", topics.Config{})
	m, err := f.Reload(t.Context(), "t")
	if err != nil {
		t.Fatal(err)
	}
	whole := m.Open[0]
	all = map[queue.SegmentID]bool{whole.ID: true}
	for i := range rounds {
		a, b := f.SplitSegment(whole)
		f.AppendRef(a, atSecond(i+1), 1)
		f.AppendRef(b, atSecond(i+1), 1)
		whole = f.MergeSegments(a, b)
		all[a.ID], all[b.ID], all[whole.ID] = true, true, true
	}
	return all
}

// Wherever the leader stops, no segment is lost or counted twice, and the next run continues.
func TestArchiveAtEachFault_Slow(t *testing.T) {
	const rounds = 40 // more than fit into one transaction
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		f := newFixture(t)
		all := f.createWithHistory(t, rounds)
		m, err := f.Reload(t.Context(), "t")
		if err != nil {
			t.Fatal(err)
		}
		_ = f.archiver(fault.Meta(f.Records, plan), 1).Archive(t.Context(), m)
		check := func(when string) *catalog.Map {
			t.Helper()
			s := f.archiver(f.Records, 1)
			st, err := s.topics.Status(t.Context(), "t")
			if err != nil {
				t.Fatal(err)
			}
			if n := len(st.Segments) + st.Archived; n != len(all) || st.Messages != 2*rounds {
				t.Errorf("%s: got %d segments and %d messages, want %d and %d", when, n, st.Messages, len(all), 2*rounds)
			}
			list, err := st.List(t.Context(), "", 0, false)
			if err != nil || len(list) != len(all) || slices.ContainsFunc(list, func(seg *record.Segment) bool { return !all[seg.ID] }) {
				t.Errorf("%s: List returned %d segments, %v; want all", when, len(list), err)
			}
			return st.Map
		}
		check("after the fault")
		plan.Release()
		m = check("after the late calls")
		if err := f.archiver(f.Records, 1).Archive(t.Context(), m); err != nil {
			t.Error(err)
		}
		m = check("after the next run")
		if len(m.Segments) > 2 {
			t.Errorf("%d sealed segments are not archived, want at most 1", len(m.Segments)-1)
		}
	}, append(fault.DefaultFaults(), fault.Throttle, fault.Late, fault.Repeat)...)
}

// A segment is not archived until every subscription has passed it. A subscription that is created later finds it in
// the archive.
func TestArchiveNeedsAllSubscriptions(t *testing.T) {
	f := newFixture(t)
	all := f.createWithHistory(t, 20)
	s := f.archiver(f.Records, 1)
	sub, _, err := s.topics.CreateSubscription(t.Context(), "t", "s", topics.SubscriptionConfig{}, topics.Start{})
	if err != nil {
		t.Fatal(err)
	}
	archive := func() *catalog.Map {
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
		t.Fatalf("%d of %d segments are left, want none archived", len(m.Segments), len(all))
	}
	// The segments have equal creation times and random IDs, so the open one may be at any index.
	kept := m.Segments[slices.IndexFunc(m.Segments, func(seg *record.Segment) bool { return seg.Sealed != 0 })].ID
	next, err := m.MarkDrained(t.Context(), sub, func(id queue.SegmentID) bool { return m.Segment(id).Sealed != 0 && id != kept })
	if err != nil {
		t.Fatal(err)
	}
	if _, named := next.Cut[kept]; !named || next.StartsAfter(m.Segment(kept)) || next.StartsAfter(m.Open[0]) || len(next.Cut) != 2 {
		t.Errorf("MarkDrained = %+v, want a cut that names the unfinished and the open segment", next)
	}
	f.Must(f.Records.Apply(t.Context(), meta.Put{Record: next, Version: 1}))
	m = archive()
	if m.Segment(kept) == nil || len(m.Segments) != 2 {
		t.Errorf("%d segments are left, want the unfinished and the open one", len(m.Segments))
	}
	if view, _, err := m.ViewFor(t.Context(), m.Subscriptions["s"]); view != m || err != nil {
		t.Errorf("the subscription reads archived segments: %v", err)
	}
	late, _, err := s.topics.CreateSubscription(t.Context(), "t", "late", topics.SubscriptionConfig{}, topics.Start{})
	if err != nil {
		t.Fatal(err)
	}
	if view, _, err := m.ViewFor(t.Context(), late); err != nil || len(view.Segments) != len(all) {
		t.Errorf("a new subscription reads %d of %d segments, %v", len(view.Segments), len(all), err)
	}
}

// A start time finds all later messages in archived segments, even if the writers' clocks were ahead of the clock that
// sealed the segments.
func TestStartTimeFindsArchivedMessages(t *testing.T) {
	const rounds = 20
	f := newFixture(t)
	f.createWithHistory(t, rounds) // all in second 0
	s := f.archiver(f.Records, 1)
	m, err := s.Reload(t.Context(), "t")
	if err == nil {
		err = s.Archive(t.Context(), m)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, sec := range []int{1, rounds / 2, rounds, rounds + 1} {
		sub, _, err := s.topics.CreateSubscription(t.Context(), "t", fmt.Sprint("from", sec), topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartTime, Time: atSecond(sec)})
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
		remaining := 0
		for _, seg := range view.Segments {
			head, _, err := meta.Fetch[*record.Head](t.Context(), f.Records, record.HeadKey(seg.ID))
			if err != nil {
				t.Fatal(err)
			}
			remaining += int(head.Next - sub.StartOffset(seg, head))
		}
		if want := 2 * (rounds + 1 - sec); remaining != want {
			t.Errorf("from second %d there are %d messages, want %d", sec, remaining, want)
		}
	}
}

// Loading a Map, a view and a status takes as many store calls with 100,000 archived segments as with a hundred, and no
// extra calls without any.
func TestStoreCallsDoNotGrowWithTheArchive_Slow(t *testing.T) {
	storeCalls := func(archived int) string {
		f := newFixture(t)
		put := func(rec meta.Record) {
			f.Must(f.Records.Apply(t.Context(), meta.Put{Record: rec, Version: 1}))
		}
		st := f.create(t, "t", topics.Config{})
		open := *st.Open[0]
		if archived > 0 {
			sum := &record.Archive{Topic: st.ID(), Segments: archived}
			for i := range archived {
				seg := record.Segment{Topic: st.ID(), ID: queue.SegmentID(fmt.Sprintf("%016d",
					i)), Range: queue.Ring(), Epoch: queue.Epoch(i + 1), Sealed: 1}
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
		before := f.Meter.Snapshot()
		m, err := f.Reload(t.Context(), "t")
		if err == nil {
			_, _, err = m.ViewFor(t.Context(), sub)
		}
		loaded := f.Meter.Snapshot()
		if err == nil {
			_, err = f.topics.Status(t.Context(), "t")
		}
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf("load %d, status %d", loaded.Sub(before).Calls(), f.Meter.Snapshot().Sub(loaded).Calls())
	}
	for archived, want := range map[int]string{0: "load 2, status 3", 100: "load 2, status 7", 100_000: "load 2, status 7"} {
		if got := storeCalls(archived); got != want {
			t.Errorf("%d archived: %s, want %s", archived, got, want)
		}
	}
}

func atSecond(sec int) queue.Millis { return startTime.Add(time.Duration(sec) * time.Second) }
