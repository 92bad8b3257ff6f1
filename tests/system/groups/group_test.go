package groups_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/readers"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

func (r *rig) is(want string) {
	r.t.Helper()
	if got := r.state(); got != want {
		r.t.Fatalf("the group is %q, want %q", got, want)
	}
}

func TestCheckpointsAreFenced(t *testing.T) {
	with(t, 1, func(_ *testing.T, r *rig) {
		r.send(5)
		a := r.join("a")
		r.must(r.Readers.Checkpoint(r.ctx, a.report(a.at(0, 2))))
		r.must(r.Readers.Checkpoint(r.ctx, a.report(a.at(0, 1))))
		r.refused(r.Readers.Checkpoint(r.ctx, a.report(a.at(0, 6))), queue.CodeInvalidArgument)

		old := a.at(0, 4)
		a.beat(a.releasing(a.at(0, 1))) // and takes it again, under a new lease
		r.refused(r.Readers.Checkpoint(r.ctx, a.report(a.at(0, 3), old)), queue.CodeFenced)
		a.beat(a.releasing(old))
		r.is("1: a@2")

		b := r.join("b")
		b.beat(b.accusing())
		for range 2 {
			r.refused(r.Readers.Checkpoint(r.ctx, a.report()), queue.CodeFenced)
			r.refused(errOf(r.Readers.Heartbeat(r.ctx, a.report(a.at(0, 4)))), queue.CodeFenced)
			r.must(r.Readers.Leave(r.ctx, a.report(a.at(0, 4))))
			r.join("a") // another of the same name
		}
		r.is("2: b@2")
	})
}

// overtaken is a process at which something happens before so many calls of that name.
func (r *rig) overtaken(op string, times int, by func()) *readers.Service {
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { by() }}, fault.Rule{Op: op, Nth: 1, Times: times, Fault: fault.Delay})
	return r.system(fault.Meta(r.store, plan)).Readers
}

func TestRaces(t *testing.T) {
	for name, race := range map[string]func(r *rig, a, b *caller){
		"a checkpoint saves its member": func(r *rig, a, b *caller) {
			s := r.overtaken("transact", 1, func() { r.must(r.Readers.Checkpoint(r.ctx, a.report(a.at(0, 3)))) })
			r.must(errOf(s.Heartbeat(r.ctx, b.accusing())))
			r.is("2: a@3")
		},
		"a checkpoint comes too late": func(r *rig, a, b *caller) {
			s := r.overtaken("put reader member", 1, func() { b.beat(b.accusing()) })
			r.refused(s.Checkpoint(r.ctx, a.report(a.at(0, 3))), queue.CodeFenced)
			r.is("1: b@0")
		},
		"two take a free segment": func(r *rig, a, b *caller) {
			c := r.join("c")
			r.must(r.Readers.Leave(r.ctx, a.report()))
			r.must(errOf(r.overtaken("transact", 1, func() { c.beat(c.report()) }).Heartbeat(r.ctx, b.report())))
			r.even(2)
		},
		"a join before a delete": func(r *rig, _, _ *caller) {
			r.must(r.overtaken("transact", 1, func() { r.join("c") }).Delete(r.ctx, orders, index))
			r.join("d")
			r.is("1: d@0")
		},
		"a member that always loses still renews": func(r *rig, a, _ *caller) {
			s := r.overtaken("transact", 100, func() { r.must(r.Readers.Leave(r.ctx, r.join("c").report())) })
			r.must(errOf(s.Heartbeat(r.ctx, a.releasing(a.at(0, 3)))))
			r.is("2: a@3")
		},
	} {
		t.Run(name, func(t *testing.T) {
			with(t, 1, func(_ *testing.T, r *rig) {
				r.send(5)
				race(r, r.join("a"), r.join("b"))
			})
		})
	}
}

func TestSuccessorsWait(t *testing.T) {
	with(t, 1, func(t *testing.T, r *rig) {
		r.send(5)
		a := r.join("a")
		r.split(0)
		r.merge(0)
		for _, step := range []struct {
			offset queue.Offset
			want   string
		}{{4, "1: a@4 @0 @0 @0"}, {5, "1: a@0 a@0 @0"}, {0, "1: a@0 @0"}, {0, "1: a@0"}, {0, "1: a@0"}} {
			a.beat(a.releasing(a.at(0, step.offset)))
			r.is(step.want)
		}
		stale := r.system(r.store)
		r.must(errOf(stale.Topics.Open(r.ctx, orders)))
		r.split(0)
		if got, err := stale.Readers.Heartbeat(r.ctx, a.releasing(a.at(0, 0))); err != nil || got.Sealed || len(got.Segments) != 2 {
			t.Errorf("with an old map: %+v, %v", got, err)
		}
	})
}

// TestArchiveIsNewerThanMap: a process finds later segments in the archive than its map has, and skips none of those between.
func TestArchiveIsNewerThanMap(t *testing.T) {
	with(t, 2, func(_ *testing.T, r *rig) {
		churn := func(times int) {
			for range times {
				r.split(0)
				r.merge(0)
				r.must(r.Topics.Archive(r.ctx, r.topic()))
			}
		}
		a := r.join("a")
		churn(3)
		stale := r.system(r.store)
		r.must(errOf(stale.Topics.Open(r.ctx, orders)))
		r.split(1)
		r.send(20)
		churn(100)
		r.must(stale.Readers.Leave(r.ctx, a.report()))
		r.must(r.start(orders, client.ReaderOptions{Group: index, StopAtEnd: true}, r.note).wait())
		r.complete(0)
	})
}

func TestFullGroup(t *testing.T) {
	with(t, 1, func(t *testing.T, r *rig) {
		r.crowd(queue.MaxGroupMembers)
		r.refused(errOf(r.Readers.Join(r.ctx, joinOf("a"))), queue.CodeInvalidArgument)
		pass(3 * lease)
		a := r.join("a")
		for range 3 {
			a.beat(a.accusing())
		}
		if r.is("1: a@0"); r.groupRecords() != 2 {
			t.Errorf("%d records", r.groupRecords())
		}
	})
}

func TestListAndRemoval(t *testing.T) {
	with(t, 1, func(t *testing.T, r *rig) {
		names := []string{"a", "a-b", "a.b", "a0", "b"}
		for _, name := range names {
			req := joinOf("m")
			req.Group = name
			if a, err := r.Readers.Join(r.ctx, req); err != nil || len(a.Segments) != 1 {
				t.Fatal(a, err)
			}
		}
		r.must(r.sdk.DeleteReaderGroup(r.ctx, orders, "a"))
		var got []string
		for cursor, more := "", true; more; more = cursor != "" {
			page, next, err := r.Readers.List(r.ctx, orders, cursor, 3)
			r.must(err)
			for _, g := range page {
				got = append(got, g.Name)
			}
			cursor = next
		}
		if !slices.Equal(got, names[1:]) || r.groupRecords() != 8 {
			t.Errorf("groups %q with %d records", got, r.groupRecords())
		}
		r.must(r.Topics.Delete(r.ctx, orders))
		r.compact(4)
		if r.groupRecords() != 0 {
			t.Errorf("%d records have outlived their topic", r.groupRecords())
		}
	})
}

func (r *rig) compact(hours int) {
	for range hours {
		pass(time.Hour)
		r.must(errOf(r.Compact.Run(r.ctx)))
	}
}

func TestInvalidCalls(t *testing.T) {
	with(t, 1, func(_ *testing.T, r *rig) {
		f, err := r.Readers.Follow(r.ctx, readers.FollowRequest{Topic: orders})
		r.must(err)
		for _, cursor := range []string{"x", ".", f.Cursor[1:], f.Cursor[:len(f.Cursor)-4], f.Cursor + "!"} {
			r.refused(errOf(r.Readers.Follow(r.ctx, readers.FollowRequest{Topic: orders, Cursor: cursor})), queue.CodeInvalidArgument)
		}
		for _, err := range []error{
			errOf(r.Readers.Join(r.ctx, joinOf("a/b"))),
			errOf(r.Readers.Join(r.ctx, readers.JoinRequest{Topic: orders, Group: index, Member: "a"})),
			errOf(r.Readers.Poll(r.ctx, readers.Topic{Name: orders}, nil, 0)),
			errOf(r.Readers.Poll(r.ctx, readers.Topic{Name: orders, ID: f.Topic}, nil, time.Hour)),
			errOf(client.NewReader(r.sdk, orders, client.ReaderOptions{Group: "a b"})),
			errOf(client.NewReader(r.sdk, orders, client.ReaderOptions{Parallelism: -1})),
		} {
			r.refused(err, queue.CodeInvalidArgument)
		}
	})
}

// TestLongHistory: a group goes through archived segments in order, with a small record. SPILLWAY_READER_HISTORY is
// their number.
func TestLongHistory(t *testing.T) {
	const wide = 125
	segments, _ := strconv.ParseUint(os.Getenv("SPILLWAY_READER_HISTORY"), 10, 32)
	epochs := queue.Epoch(max(segments, 10_000) / wide)
	with(t, wide, func(t *testing.T, r *rig) {
		m := r.topic()
		put := func(rec meta.Record) { r.must(errOf(r.store.Apply(r.ctx, meta.Put{Record: rec, Version: 1}))) }
		id := func(epoch queue.Epoch, i int) queue.SegmentID {
			return queue.SegmentID(fmt.Sprintf("%08d%08d", epoch, i))
		}
		for epoch := queue.Epoch(1); epoch <= epochs; epoch++ {
			for i, seg := range m.Open {
				put(&record.ArchivedSegment{Segment: record.Segment{Topic: m.ID(), ID: id(epoch, i), Range: seg.Range, Epoch: epoch, Sealed: 1}})
				put(&record.Head{Segment: id(epoch, i), Range: seg.Range, Epoch: epoch, Sealed: true})
			}
		}
		for i, seg := range m.Open {
			put(&record.Segment{Topic: m.ID(), ID: seg.ID, Range: seg.Range, Epoch: epochs + 1, Predecessors: []queue.SegmentID{id(epochs, i)}})
		}
		topic := *m.Topic
		topic.Epoch = epochs + 1
		put(&topic)

		a := r.join("a")
		if !r.status().Partial {
			t.Error("the status claims to have all segments")
		}
		for epoch := queue.Epoch(1); epoch <= epochs; epoch++ {
			var last []record.SegmentLease
			for i := range wide {
				if last = append(last, a.at(i, 0)); len(a.Segments) != wide || last[i].Segment != id(epoch, i) {
					t.Fatalf("in epoch %d: %v", epoch, a.Segments)
				}
			}
			a.beat(a.releasing(last...))
			if item, err := r.store.Get(r.ctx, record.ReaderGroupKey(m.ID(), index)); err != nil || item.Size > 10<<10 {
				t.Fatalf("a record of %d bytes, %v", item.Size, err)
			}
		}
		if got := r.cost(r.beating(a.report())); got != readGroup+putMember || r.state() != "1:"+strings.Repeat(" a@0", wide) {
			t.Errorf("at the end a heartbeat costs %q, and the group is %q", got, r.state())
		}
	})
}
