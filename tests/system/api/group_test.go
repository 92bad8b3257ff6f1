package api

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func (fx *groupFixture) wantState(want string) {
	fx.T.Helper()
	if got := fx.state(); got != want {
		fx.T.Fatalf("the group is %q, want %q", got, want)
	}
}

func TestCheckpointsAreFenced(t *testing.T) {
	withGroupFixture(t, 1, func(_ *testing.T, fx *groupFixture) {
		fx.send(5)
		a := fx.join("a")
		fx.Must(fx.Readers.Checkpoint(fx.ctx, a.report(a.at(0, 2))))
		fx.Must(fx.Readers.Checkpoint(fx.ctx, a.report(a.at(0, 1))))
		teststore.WantCode(fx.T, fx.Readers.Checkpoint(fx.ctx, a.report(a.at(0, 6))), queue.CodeInvalidArgument)

		old := a.at(0, 4)
		a.heartbeat(a.releasing(a.at(0, 1))) // and reacquires the segment under a new lease
		teststore.WantCode(fx.T, fx.Readers.Checkpoint(fx.ctx, a.report(a.at(0, 3), old)), queue.CodeFenced)
		a.heartbeat(a.releasing(old))
		fx.wantState("1: a@2")

		b := fx.join("b")
		b.heartbeat(b.accusing())
		for range 2 {
			teststore.WantCode(fx.T, fx.Readers.Checkpoint(fx.ctx, a.report()), queue.CodeFenced)
			teststore.WantCode(fx.T, errOf(fx.Readers.Heartbeat(fx.ctx, a.report(a.at(0, 4)))), queue.CodeFenced)
			fx.Must(fx.Readers.Leave(fx.ctx, a.report(a.at(0, 4))))
			fx.join("a") // a new member with the same name
		}
		fx.wantState("2: b@2")
	})
}

// pausedAt returns the service of a process that runs meanwhile before each of its first times store calls named op.
func (fx *groupFixture) pausedAt(op string, times int, meanwhile func()) *readers.Service {
	plan := fault.NewPlan(fault.Options{Before: func(context.Context) { meanwhile() }}, fault.Rule{Op: op, Nth: 1, Times: times, Fault: fault.Delay})
	return fx.NewProcess(testsys.WithMeta(fault.Meta(fx.Records, plan))).Readers
}

func TestConcurrentGroupOperations(t *testing.T) {
	for name, race := range map[string]func(fx *groupFixture, a, b *manualMember){
		"a checkpoint saves its member": func(fx *groupFixture, a, b *manualMember) {
			s := fx.pausedAt("transact", 1, func() { fx.Must(fx.Readers.Checkpoint(fx.ctx, a.report(a.at(0, 3)))) })
			fx.Must(s.Heartbeat(fx.ctx, b.accusing()))
			fx.wantState("2: a@3")
		},
		"a checkpoint comes too late": func(fx *groupFixture, a, b *manualMember) {
			s := fx.pausedAt("put reader member", 1, func() { b.heartbeat(b.accusing()) })
			teststore.WantCode(fx.T, s.Checkpoint(fx.ctx, a.report(a.at(0, 3))), queue.CodeFenced)
			fx.wantState("1: b@0")
		},
		"two take a free segment": func(fx *groupFixture, a, b *manualMember) {
			c := fx.join("c")
			fx.Must(fx.Readers.Leave(fx.ctx, a.report()))
			fx.Must(fx.pausedAt("transact", 1, func() { c.heartbeat(c.report()) }).Heartbeat(fx.ctx, b.report()))
			fx.wantBalanced(2)
		},
		"a join before a delete": func(fx *groupFixture, _, _ *manualMember) {
			fx.Must(fx.pausedAt("transact", 1, func() { fx.join("c") }).Delete(fx.ctx, ordersTopic, groupName))
			fx.join("d")
			fx.wantState("1: d@0")
		},
		"a member that always loses still renews": func(fx *groupFixture, a, _ *manualMember) {
			s := fx.pausedAt("transact", 100, func() { fx.Must(fx.Readers.Leave(fx.ctx, fx.join("c").report())) })
			fx.Must(s.Heartbeat(fx.ctx, a.releasing(a.at(0, 3))))
			fx.wantState("2: a@3")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withGroupFixture(t, 1, func(_ *testing.T, fx *groupFixture) {
				fx.send(5)
				race(fx, fx.join("a"), fx.join("b"))
			})
		})
	}
}

func TestSuccessorsWaitForTheirPredecessors(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		fx.send(5)
		a := fx.join("a")
		fx.split(0)
		fx.merge(0)
		for _, step := range []struct {
			offset queue.Offset
			want   string
		}{{4, "1: a@4 @0 @0 @0"}, {5, "1: a@0 a@0 @0"}, {0, "1: a@0 @0"}, {0, "1: a@0"}, {0, "1: a@0"}} {
			a.heartbeat(a.releasing(a.at(0, step.offset)))
			fx.wantState(step.want)
		}
		stale := fx.NewProcess()
		fx.Must(stale.Catalog.Open(fx.ctx, ordersTopic))
		fx.split(0)
		if got, err := stale.Readers.Heartbeat(fx.ctx, a.releasing(a.at(0, 0))); err != nil || got.Sealed || len(got.Segments) != 2 {
			t.Errorf("heartbeat with a stale map: got %+v, %v; want the two successors", got, err)
		}
	})
}

// The archive has segments that are newer than the process's cached map. The group must not skip those in between.
func TestStaleMapSkipsNoArchivedSegments(t *testing.T) {
	withGroupFixture(t, 2, func(_ *testing.T, fx *groupFixture) {
		churn := func(times int) {
			for range times {
				fx.split(0)
				fx.merge(0)
				fx.Must(fx.Catalog.Archive(fx.ctx, fx.Topic(ordersTopic)))
			}
		}
		a := fx.join("a")
		churn(3)
		stale := fx.NewProcess()
		fx.Must(stale.Catalog.Open(fx.ctx, ordersTopic))
		fx.split(1)
		fx.send(20)
		churn(100)
		fx.Must(stale.Readers.Leave(fx.ctx, a.report()))
		fx.Must(fx.start(ordersTopic, client.ReaderOptions{Group: groupName, StopAtEnd: true}, fx.record).wait())
		fx.wantAllRead(0)
	})
}

func TestFullGroupAdmitsMembersAfterOthersExpire(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		fx.joinMembers(queue.MaxGroupMembers)
		teststore.WantCode(fx.T, errOf(fx.Readers.Join(fx.ctx, joinRequest("a"))), queue.CodeInvalidArgument)
		advance(3 * lease)
		a := fx.join("a")
		for range 3 {
			a.heartbeat(a.accusing())
		}
		fx.wantState("1: a@0")
		if fx.groupRecords() != 2 {
			t.Errorf("got %d group and member records, want 2", fx.groupRecords())
		}
	})
}

func TestGroupListAndRemoval(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		names := []string{"a", "a-b", "a.b", "a0", "b"}
		for _, name := range names {
			req := joinRequest("m")
			req.Group = name
			if a, err := fx.Readers.Join(fx.ctx, req); err != nil || len(a.Segments) != 1 {
				t.Fatalf("Join = %+v, %v; want one segment", a, err)
			}
		}
		fx.Must(fx.sdk.DeleteReaderGroup(fx.ctx, ordersTopic, "a"))
		var got []string
		for cursor, more := "", true; more; more = cursor != "" {
			page, next, err := fx.Readers.List(fx.ctx, ordersTopic, cursor, 3)
			fx.Must(err)
			for _, g := range page {
				got = append(got, g.Name)
			}
			cursor = next
		}
		if !slices.Equal(got, names[1:]) || fx.groupRecords() != 8 {
			t.Errorf("got groups %q with %d records, want %q with 8", got, fx.groupRecords(), names[1:])
		}
		fx.Must(fx.Topics.Delete(fx.ctx, ordersTopic))
		fx.compactHours(4)
		if fx.groupRecords() != 0 {
			t.Errorf("%d records have outlived their topic", fx.groupRecords())
		}
	})
}

func (fx *groupFixture) compactHours(hours int) {
	for range hours {
		advance(time.Hour)
		fx.Must(fx.Compact.Run(fx.ctx))
	}
}

func TestInvalidReaderRequestsAreRejected(t *testing.T) {
	withGroupFixture(t, 1, func(_ *testing.T, fx *groupFixture) {
		f, err := fx.Readers.Follow(fx.ctx, readers.FollowRequest{Topic: ordersTopic})
		fx.Must(err)
		for _, cursor := range []string{"x", ".", f.Cursor[1:], f.Cursor[:len(f.Cursor)-4], f.Cursor + "!"} {
			teststore.WantCode(fx.T, errOf(fx.Readers.Follow(fx.ctx, readers.FollowRequest{Topic: ordersTopic, Cursor: cursor})),
				queue.CodeInvalidArgument)
		}
		for _, err := range []error{
			errOf(fx.Readers.Join(fx.ctx, joinRequest("a/b"))),
			errOf(fx.Readers.Join(fx.ctx, readers.JoinRequest{Topic: ordersTopic, Group: groupName, Member: "a"})),
			errOf(fx.Readers.Poll(fx.ctx, readers.Topic{Name: ordersTopic}, nil, 0)),
			errOf(fx.Readers.Poll(fx.ctx, readers.Topic{Name: ordersTopic, ID: f.Topic}, nil, time.Hour)),
			errOf(client.NewReader(fx.sdk, ordersTopic, client.ReaderOptions{Group: "a b"})),
			errOf(client.NewReader(fx.sdk, ordersTopic, client.ReaderOptions{Parallelism: -1})),
		} {
			teststore.WantCode(fx.T, err, queue.CodeInvalidArgument)
		}
	})
}

// A group reads through archived segments in order, while its record stays small. SPILLWAY_READER_HISTORY sets the
// number of segments.
func TestGroupReadsThroughLongHistory_Slow(t *testing.T) {
	const wide = 125
	segments, _ := strconv.ParseUint(os.Getenv("SPILLWAY_READER_HISTORY"), 10, 32)
	epochs := queue.Epoch(max(segments, 10_000) / wide)
	withGroupFixture(t, wide, func(t *testing.T, fx *groupFixture) {
		m := fx.Topic(ordersTopic)
		put := func(rec meta.Record) { fx.Must(fx.Records.Apply(fx.ctx, meta.Put{Record: rec, Version: 1})) }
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

		a := fx.join("a")
		if !fx.groupStatus().Partial {
			t.Error("the status claims to have all segments")
		}
		for epoch := queue.Epoch(1); epoch <= epochs; epoch++ {
			var last []record.SegmentLease
			for i := range wide {
				last = append(last, a.at(i, 0))
				if len(a.Segments) != wide || last[i].Segment != id(epoch, i) {
					t.Fatalf("got segments %[2]v, want all of epoch %[1]d in order", epoch, a.Segments)
				}
			}
			a.heartbeat(a.releasing(last...))
			if item, err := fx.Records.Get(fx.ctx, record.ReaderGroupKey(m.ID(), groupName)); err != nil || item.Size > 10<<10 {
				t.Fatalf("got a group record of %d bytes, %v; want at most 10 KiB", item.Size, err)
			}
		}
		if got := fx.storeCalls(fx.heartbeatOp(a.report())); got != readGroup+putMember || fx.state() != "1:"+strings.Repeat(" a@0", wide) {
			t.Errorf("at the end a heartbeat costs %q, and the group is %q", got, fx.state())
		}
	})
}
