package readers_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/readers"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// rig is a system with the topic "t", which has one segment at first.
type rig struct {
	*system.System
	t *testing.T
}

func withTopic(t *testing.T, cfg topics.Config, test func(r *rig)) {
	synctest.Test(t, func(t *testing.T) {
		ids := queue.NewIDs(rand.NewChaCha8([32]byte{1}))
		objects := memblob.New(t, time.Now, memblob.Options{IDs: ids})
		r := &rig{system.New(system.Deps{Meta: memmeta.New(t), Blob: objects, IDs: ids, KeepSealed: 1}), t}
		r.ok(r.Topics.Create(t.Context(), "t", cfg))
		test(r)
	})
}

// ok takes the results of a call, of which the last is its error.
func (r *rig) ok(results ...any) {
	r.t.Helper()
	if err, _ := results[len(results)-1].(error); err != nil {
		r.t.Fatal(err)
	}
}

// produce makes a call for each of n messages of 25,000 bytes.
func (r *rig) produce(n int) {
	for range n {
		r.ok(r.Produce.Produce(r.t.Context(), produce.Request{Topic: "t", Messages: []produce.Message{{Body: make([]byte, 25_000)}}}))
	}
}

func (r *rig) truncate(before queue.Offset) {
	r.ok(r.Topics.Truncate(r.t.Context(), "t", topics.Start{Kind: topics.StartOffset, Message: queue.MessageID{Offset: before}}))
}

// compactAfter lets time pass, and the compactor work.
func (r *rig) compactAfter(d time.Duration) {
	for range 3 {
		time.Sleep(d / 3)
		r.ok(r.Compact.Run(r.t.Context()))
	}
}

func (r *rig) status() readers.Status {
	st, err := r.Readers.Status(r.t.Context(), "t", "g")
	r.ok(err)
	return st
}

func (r *rig) hasDropped(when string, want uint64) {
	r.t.Helper()
	if st := r.status(); st.DroppedUnread != want || st.RemovedSegments != 0 {
		r.t.Errorf("%s: %d dropped and %d segments removed, want %d and 0", when, st.DroppedUnread, st.RemovedSegments, want)
	}
}

// member is a member of the group "g".
type member struct {
	readers.Assignment
	r    *rig
	name string
}

func (r *rig) join(name string) *member {
	a, err := r.Readers.Join(r.t.Context(), readers.JoinRequest{Topic: "t", Group: "g", Member: name, Lease: time.Minute})
	r.ok(err)
	return &member{a, r, name}
}

// at is a report with a position in the member's first segment.
func (m *member) at(offset queue.Offset) readers.Report {
	position := m.Segments[0].SegmentLease
	position.Offset = offset
	return readers.Report{
		Topic: readers.Topic{Name: "t", ID: m.Topic}, Group: "g", Member: m.name, Epoch: m.Epoch, Positions: []record.SegmentLease{position},
	}
}

// read reads the member's first segment, and returns the report that a client would make of that.
func (m *member) read(from queue.Offset) (_ readers.Report, dropped uint64) {
	id := m.Segments[0].Segment
	page, err := m.r.Consume.Records(m.r.t.Context(), consume.RecordsRequest{Topic: "t", Segment: id, Offset: from, Limit: 1000})
	m.r.ok(err)
	report := m.at(page.Next)
	report.DroppedBefore = map[queue.SegmentID]queue.Offset{id: from + queue.Offset(page.Dropped)}
	return report, page.Dropped
}

// Each case has 60 messages, of which the group has read 10, and leaves the 40 that come after them.
func TestDroppedMessagesAreCounted(t *testing.T) {
	age := topics.Config{Retention: topics.Retention{Age: 6 * time.Hour}}
	for name, c := range map[string]struct {
		cfg  topics.Config
		drop func(r *rig)
		want uint64
	}{
		"truncation":          {topics.Config{}, func(r *rig) { r.truncate(60); r.produce(40) }, 50},
		"purge":               {topics.Config{}, func(r *rig) { r.ok(r.Delay.Purge(r.t.Context(), "t")); r.produce(40) }, 50},
		"age by the clock":    {age, func(r *rig) { time.Sleep(6 * time.Hour); r.produce(40) }, 50},
		"age, compacted":      {age, func(r *rig) { r.compactAfter(9 * time.Hour); r.produce(40) }, 50},
		"bytes":               {topics.Config{Retention: topics.Retention{Bytes: 40 * 25_000}}, func(r *rig) { r.produce(40); r.compactAfter(3 * time.Hour) }, 50},
		"ttl":                 {topics.Config{DefaultTTL: time.Hour}, func(r *rig) { time.Sleep(time.Hour); r.produce(40) }, 0},
		"ttl, compacted":      {topics.Config{DefaultTTL: time.Hour}, func(r *rig) { r.compactAfter(9 * time.Hour); r.produce(40) }, 0},
		"behind a checkpoint": {topics.Config{}, func(r *rig) { r.truncate(10); r.produce(40) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withTopic(t, c.cfg, func(r *rig) {
				r.produce(60)
				m := r.join("a")
				r.ok(r.Readers.Checkpoint(r.t.Context(), m.at(10)))
				c.drop(r)
				r.hasDropped("before the read", c.want)
				report, dropped := m.read(10)
				if dropped != c.want {
					r.t.Errorf("the read reports %d dropped, want %d", dropped, c.want)
				}
				r.ok(r.Readers.Checkpoint(r.t.Context(), report))
				r.hasDropped("after the checkpoint", c.want)
			})
		})
	}
}

// A client that reports nothing is counted by the heads, and a repeated call counts nothing more.
func TestEveryKindOfCheckpointCountsOnce(t *testing.T) {
	for name, store := range map[string]func(*rig, readers.Report){
		"checkpoint": func(r *rig, report readers.Report) { r.ok(r.Readers.Checkpoint(r.t.Context(), report)) },
		"heartbeat":  func(r *rig, report readers.Report) { r.ok(r.Readers.Heartbeat(r.t.Context(), report)) },
		"leave":      func(r *rig, report readers.Report) { r.ok(r.Readers.Leave(r.t.Context(), report)) },
		"release": func(r *rig, report readers.Report) {
			report.Positions, report.Release = nil, report.Positions
			r.ok(r.Readers.Heartbeat(r.t.Context(), report))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTopic(t, topics.Config{}, func(r *rig) {
				r.produce(30)
				m := r.join("a")
				r.truncate(20)
				store(r, m.at(25))
				store(r, m.at(25))
				r.hasDropped("after the first truncation", 20)
				r.truncate(28)
				r.hasDropped("after the second", 23)
			})
		})
	}
}

func TestNewReadersHaveMissedNothing(t *testing.T) {
	age := topics.Config{Retention: topics.Retention{Age: 6 * time.Hour}}
	for name, c := range map[string]struct {
		cfg  topics.Config
		drop func(r *rig)
	}{
		"truncation":       {topics.Config{}, func(r *rig) { r.truncate(40) }},
		"age by the clock": {age, func(*rig) { time.Sleep(6 * time.Hour) }},
		"retention that was turned off": {age, func(r *rig) {
			r.compactAfter(9 * time.Hour)
			r.ok(r.Topics.Update(r.t.Context(), "t", wire.TopicPatch{Retention: &wire.Retention{Age: new(0.0)}}))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withTopic(t, c.cfg, func(r *rig) {
				r.produce(40)
				time.Sleep(time.Second)
				c.drop(r)
				r.produce(5)
				alone, err := r.Readers.Follow(r.t.Context(), readers.FollowRequest{Topic: "t"})
				r.ok(err)
				if inGroup := r.join("a").Segments[0].Offset; inGroup != 40 || alone.Segments[0].Offset != 40 {
					r.t.Errorf("a group starts at %d and a reader without one at %d, want 40", inGroup, alone.Segments[0].Offset)
				}
				r.hasDropped("a new group", 0)
			})
		})
	}
}

// split splits the first open segment.
func (r *rig) split() {
	m, err := r.Topics.Reload(r.t.Context(), "t")
	r.ok(err)
	r.ok(r.Scale.Split(r.t.Context(), scale.SplitRequest{Topic: "t", Segment: m.Open[0].ID}))
}

func TestRemovedSegmentIsCounted(t *testing.T) {
	withTopic(t, topics.Config{Retention: topics.Retention{Age: time.Hour}}, func(r *rig) {
		r.produce(5)
		m := r.join("a")
		for range 4 {
			r.split()
		}
		for range 4 {
			topic, err := r.Topics.Reload(r.t.Context(), "t")
			r.ok(err)
			r.ok(r.Topics.Archive(r.t.Context(), topic))
			r.compactAfter(4 * 24 * time.Hour)
		}
		before := r.status().RemovedSegments
		report := m.at(0)
		report.Positions, report.Release = nil, report.Positions
		r.ok(r.Readers.Heartbeat(r.t.Context(), report))
		if after := r.status().RemovedSegments; before != 1 || after != 1 {
			r.t.Errorf("%d segments count as removed before the member has passed the first one, and %d after; want 1", before, after)
		}
	})
}

func TestSuccessorsWaitForTheirPredecessor(t *testing.T) {
	withTopic(t, topics.Config{}, func(r *rig) {
		r.produce(5)
		r.split()
		m := r.join("a")
		first := m.Segments[0].Segment
		for _, c := range []struct {
			offset   queue.Offset
			finished bool
		}{{4, false}, {5, true}} {
			report := m.at(c.offset)
			report.Positions, report.Release = nil, report.Positions
			var err error
			m.Assignment, err = r.Readers.Heartbeat(r.t.Context(), report)
			r.ok(err)
			holdsFirst := slices.ContainsFunc(m.Segments, func(g readers.Grant) bool { return g.Segment == first })
			if holdsFirst == c.finished || (len(m.Segments) > 1) != c.finished {
				r.t.Fatalf("after a release at %d the member holds %+v", c.offset, m.Segments)
			}
		}
	})
}

func TestReplacedMemberIsFenced(t *testing.T) {
	withTopic(t, topics.Config{}, func(r *rig) {
		r.produce(9)
		a := r.join("a")
		r.ok(r.Readers.Checkpoint(r.t.Context(), a.at(3)))
		b := r.join("b")
		if len(b.Segments) != 0 {
			r.t.Fatalf("the second member got %+v from a live one", b.Segments)
		}
		expired := readers.Report{Topic: readers.Topic{Name: "t", ID: b.Topic}, Group: "g", Member: "b", Epoch: b.Epoch}
		expired.Expired = map[string]meta.Version{"a": b.Members[0].Beat}
		got, err := r.Readers.Heartbeat(r.t.Context(), expired)
		if err != nil || len(got.Segments) != 1 || got.Segments[0].Offset != 3 {
			r.t.Fatalf("after the first member has expired: %+v, %v", got.Segments, err)
		}
		if err := r.Readers.Checkpoint(r.t.Context(), a.at(9)); !queue.Is(err, queue.KindFenced) {
			r.t.Errorf("a checkpoint of the replaced member: %v", err)
		}
	})
}

func TestCheckpointOnlyGrowsWithinItsSegment(t *testing.T) {
	withTopic(t, topics.Config{}, func(r *rig) {
		r.produce(9)
		m := r.join("a")
		r.ok(r.Readers.Checkpoint(r.t.Context(), m.at(5)))
		r.ok(r.Readers.Checkpoint(r.t.Context(), m.at(2)))
		if err := r.Readers.Checkpoint(r.t.Context(), m.at(10)); !queue.Is(err, queue.KindInvalid) {
			r.t.Errorf("a checkpoint past the end: %v", err)
		}
		if seg := r.status().Segments[0]; seg.Offset != 5 || seg.End != 9 {
			r.t.Errorf("the status has %+v, want 5 of 9", seg)
		}
	})
}
