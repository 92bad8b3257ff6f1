package readers_test

import (
	"context"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture is a system with the topic "t", which starts with one segment.
type fixture struct{ *testsys.System }

func withTopic(t *testing.T, cfg topics.Config, test func(f *fixture)) {
	testsys.Simulate(t, system.Deps{KeepSealed: 1}, func(s *testsys.System) {
		s.CreateTopic("t", cfg)
		test(&fixture{s})
	})
}

// produce sends n messages of 25,000 bytes, each in its own request.
func (f *fixture) produce(n int) {
	for range n {
		f.Send("t", produce.Message{Body: make([]byte, 25_000)})
	}
}

func (f *fixture) truncate(before queue.Offset) {
	f.Must(f.Topics.Truncate(f.T.Context(), "t", topics.Start{Kind: topics.StartOffset, Message: queue.MessageID{Offset: before}}))
}

// compactAfter lets d pass, running the compactor along the way.
func (f *fixture) compactAfter(d time.Duration) {
	for range 3 {
		time.Sleep(d / 3)
		f.Must(f.Compact.Run(f.T.Context()))
	}
}

func (f *fixture) status() readers.Status {
	st, err := f.Readers.Status(f.T.Context(), "t", "g")
	f.Must(err)
	return st
}

func (f *fixture) wantDropped(when string, want uint64) {
	f.T.Helper()
	if st := f.status(); st.DroppedUnread != want || st.RemovedSegments != 0 {
		f.T.Errorf("%s: %d dropped and %d segments removed, want %d and 0", when, st.DroppedUnread, st.RemovedSegments, want)
	}
}

// member is a member of the group "g".
type member struct {
	readers.Assignment
	f    *fixture
	name string
}

func (f *fixture) join(name string) *member {
	a, err := f.Readers.Join(f.T.Context(), readers.JoinRequest{Topic: "t", Group: "g", Member: name, Lease: time.Minute})
	f.Must(err)
	return &member{a, f, name}
}

// at returns a report with a checkpoint at offset in the member's first segment.
func (m *member) at(offset queue.Offset) readers.Report {
	position := m.Segments[0].SegmentLease
	position.Offset = offset
	return readers.Report{
		Topic: readers.Topic{Name: "t", ID: m.Topic}, Group: "g", Member: m.name, Epoch: m.Epoch, Positions: []record.SegmentLease{position},
	}
}

// read reads the member's first segment, and returns the report that a client would send afterwards.
func (m *member) read(from queue.Offset) (_ readers.Report, dropped uint64) {
	id := m.Segments[0].Segment
	page, err := m.f.LogRead.Records(m.f.T.Context(), logread.RecordsRequest{Topic: "t", Segment: id, Offset: from, Limit: 1000})
	m.f.Must(err)
	report := m.at(page.Next)
	report.DroppedBefore = map[queue.SegmentID]queue.Offset{id: from + queue.Offset(page.Dropped)}
	return report, page.Dropped
}

// Each case starts with 60 messages, of which the group has read 10, and then produces 40 more that are not dropped.
func TestDroppedMessagesAreCounted(t *testing.T) {
	age := topics.Config{Retention: topics.Retention{Age: 6 * time.Hour}}
	for name, c := range map[string]struct {
		cfg  topics.Config
		drop func(f *fixture)
		want uint64
	}{
		"truncation":          {topics.Config{}, func(f *fixture) { f.truncate(60); f.produce(40) }, 50},
		"purge":               {topics.Config{}, func(f *fixture) { f.Must(f.Delay.Purge(f.T.Context(), "t")); f.produce(40) }, 50},
		"age by the clock":    {age, func(f *fixture) { time.Sleep(6 * time.Hour); f.produce(40) }, 50},
		"age, compacted":      {age, func(f *fixture) { f.compactAfter(9 * time.Hour); f.produce(40) }, 50},
		"bytes":               {topics.Config{Retention: topics.Retention{Bytes: 40 * 25_000}}, func(f *fixture) { f.produce(40); f.compactAfter(3 * time.Hour) }, 50},
		"ttl":                 {topics.Config{DefaultTTL: time.Hour}, func(f *fixture) { time.Sleep(time.Hour); f.produce(40) }, 0},
		"ttl, compacted":      {topics.Config{DefaultTTL: time.Hour}, func(f *fixture) { f.compactAfter(9 * time.Hour); f.produce(40) }, 0},
		"behind a checkpoint": {topics.Config{}, func(f *fixture) { f.truncate(10); f.produce(40) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withTopic(t, c.cfg, func(f *fixture) {
				f.produce(60)
				m := f.join("a")
				f.Must(f.Readers.Checkpoint(f.T.Context(), m.at(10)))
				c.drop(f)
				f.wantDropped("before the read", c.want)
				report, dropped := m.read(10)
				if dropped != c.want {
					f.T.Errorf("the read reports %d dropped, want %d", dropped, c.want)
				}
				f.Must(f.Readers.Checkpoint(f.T.Context(), report))
				f.wantDropped("after the checkpoint", c.want)
			})
		})
	}
}

// If the client reports no dropped messages, the count comes from the heads. A repeated request adds nothing to it.
func TestEveryKindOfCheckpointCountsOnce(t *testing.T) {
	for name, store := range map[string]func(*fixture, readers.Report){
		"checkpoint": func(f *fixture, report readers.Report) { f.Must(f.Readers.Checkpoint(f.T.Context(), report)) },
		"heartbeat":  func(f *fixture, report readers.Report) { f.Must(f.Readers.Heartbeat(f.T.Context(), report)) },
		"leave":      func(f *fixture, report readers.Report) { f.Must(f.Readers.Leave(f.T.Context(), report)) },
		"release": func(f *fixture, report readers.Report) {
			report.Positions, report.Release = nil, report.Positions
			f.Must(f.Readers.Heartbeat(f.T.Context(), report))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTopic(t, topics.Config{}, func(f *fixture) {
				f.produce(30)
				m := f.join("a")
				f.truncate(20)
				store(f, m.at(25))
				store(f, m.at(25))
				f.wantDropped("after the first truncation", 20)
				f.truncate(28)
				f.wantDropped("after the second", 23)
			})
		})
	}
}

func TestNewReadersHaveMissedNothing(t *testing.T) {
	age := topics.Config{Retention: topics.Retention{Age: 6 * time.Hour}}
	for name, c := range map[string]struct {
		cfg  topics.Config
		drop func(f *fixture)
	}{
		"truncation":       {topics.Config{}, func(f *fixture) { f.truncate(40) }},
		"age by the clock": {age, func(*fixture) { time.Sleep(6 * time.Hour) }},
		"retention that was turned off": {age, func(f *fixture) {
			f.compactAfter(9 * time.Hour)
			f.Must(f.Topics.Update(f.T.Context(), "t", wire.TopicPatch{Retention: &wire.Retention{Age: new(0.0)}}))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withTopic(t, c.cfg, func(f *fixture) {
				f.produce(40)
				time.Sleep(time.Second)
				c.drop(f)
				f.produce(5)
				alone, err := f.Readers.Follow(f.T.Context(), readers.FollowRequest{Topic: "t"})
				f.Must(err)
				if inGroup := f.join("a").Segments[0].Offset; inGroup != 40 || alone.Segments[0].Offset != 40 {
					f.T.Errorf("a group starts at %d and a reader without one at %d, want 40", inGroup, alone.Segments[0].Offset)
				}
				f.wantDropped("a new group", 0)
			})
		})
	}
}

// split splits the first open segment.
func (f *fixture) split() {
	f.Must(f.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: "t", Segment: f.Topic("t").Open[0].ID}))
}

func TestRemovedSegmentIsCounted(t *testing.T) {
	withTopic(t, topics.Config{Retention: topics.Retention{Age: time.Hour}}, func(f *fixture) {
		f.produce(5)
		m := f.join("a")
		for range 4 {
			f.split()
		}
		for range 4 {
			f.Must(f.Catalog.Archive(f.T.Context(), f.Topic("t")))
			f.compactAfter(4 * 24 * time.Hour)
		}
		before := f.status().RemovedSegments
		report := m.at(0)
		report.Positions, report.Release = nil, report.Positions
		f.Must(f.Readers.Heartbeat(f.T.Context(), report))
		if after := f.status().RemovedSegments; before != 1 || after != 1 {
			f.T.Errorf("%d segments count as removed before the member has passed the first one, and %d after; want 1", before, after)
		}
	})
}

func TestSuccessorsWaitForTheirPredecessor(t *testing.T) {
	withTopic(t, topics.Config{}, func(f *fixture) {
		f.produce(5)
		f.split()
		m := f.join("a")
		first := m.Segments[0].Segment
		for _, c := range []struct {
			offset   queue.Offset
			finished bool
		}{{4, false}, {5, true}} {
			report := m.at(c.offset)
			report.Positions, report.Release = nil, report.Positions
			var err error
			m.Assignment, err = f.Readers.Heartbeat(f.T.Context(), report)
			f.Must(err)
			holdsFirst := slices.ContainsFunc(m.Segments, func(g readers.Grant) bool { return g.Segment == first })
			if holdsFirst == c.finished || (len(m.Segments) > 1) != c.finished {
				f.T.Fatalf("after a release at %d the member holds %+v; want the successors instead of the first segment: %v",
					c.offset, m.Segments, c.finished)
			}
		}
	})
}

func TestReplacedMemberIsFenced(t *testing.T) {
	withTopic(t, topics.Config{}, func(f *fixture) {
		f.produce(9)
		a := f.join("a")
		f.Must(f.Readers.Checkpoint(f.T.Context(), a.at(3)))
		b := f.join("b")
		if len(b.Segments) != 0 {
			f.T.Fatalf("the second member got %+v, want nothing while the first is alive", b.Segments)
		}
		expired := readers.Report{Topic: readers.Topic{Name: "t", ID: b.Topic}, Group: "g", Member: "b", Epoch: b.Epoch}
		expired.Expired = map[string]meta.Version{"a": b.Members[0].Beat}
		got, err := f.Readers.Heartbeat(f.T.Context(), expired)
		if err != nil || len(got.Segments) != 1 || got.Segments[0].Offset != 3 {
			f.T.Fatalf("after the first member has expired: got %+v, %v; want its segment at offset 3", got.Segments, err)
		}
		if err := f.Readers.Checkpoint(f.T.Context(), a.at(9)); !queue.Is(err, queue.KindFenced) {
			f.T.Errorf("checkpoint of the replaced member: got %v, want Fenced", err)
		}
	})
}

func TestCheckpointOnlyGrowsWithinItsSegment(t *testing.T) {
	withTopic(t, topics.Config{}, func(f *fixture) {
		f.produce(9)
		m := f.join("a")
		f.Must(f.Readers.Checkpoint(f.T.Context(), m.at(5)))
		f.Must(f.Readers.Checkpoint(f.T.Context(), m.at(2)))
		if err := f.Readers.Checkpoint(f.T.Context(), m.at(10)); !queue.Is(err, queue.KindInvalid) {
			f.T.Errorf("checkpoint past the end: got %v, want Invalid", err)
		}
		if seg := f.status().Segments[0]; seg.Offset != 5 || seg.End != 9 {
			f.T.Errorf("the status has %+v, want 5 of 9", seg)
		}
	})
}

// failingStore executes its first transaction, fails the condition of the second, and is unavailable for all later ones.
type failingStore struct {
	meta.Store
	transactions int
}

func (s *failingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	s.transactions++
	switch s.transactions {
	case 1:
		return s.Store.Transact(ctx, ops)
	case 2:
		return nil, meta.FailCondition(ops[0], nil, meta.ReasonVersion)
	}
	return nil, &queue.Error{Kind: queue.KindUnavailable}
}

func TestPartlyDeletedGroupIsAnUnknownOutcome(t *testing.T) {
	withTopic(t, topics.Config{}, func(f *fixture) {
		for i := range meta.MaxTransactOps {
			f.join("m" + strconv.Itoa(i))
		}
		err := f.NewProcess(testsys.WithMeta(&failingStore{Store: f.Meta})).Readers.Delete(f.T.Context(), "t", "g")
		teststore.WantCode(t, err, queue.CodeOutcomeUnknown)
	})
}
