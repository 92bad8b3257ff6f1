package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// These tests run the SDK's Reader against the whole API.

// aloneAndInGroup runs test twice: with a standalone reader and with a member of a group.
func aloneAndInGroup(t *testing.T, segments int, test func(*testing.T, *groupFixture, client.ReaderOptions)) {
	t.Helper()
	for _, group := range []string{"", groupName} {
		t.Run(cmp.Or(group, "alone"), func(t *testing.T) {
			withGroupFixture(t, segments, func(t *testing.T, fx *groupFixture) { test(t, fx, client.ReaderOptions{Group: group}) })
		})
	}
}

// Members join and leave, at times more of them than there are segments, and no message is read twice.
func TestMembersShareEvenly(t *testing.T) {
	withGroupFixture(t, 7, func(_ *testing.T, fx *groupFixture) {
		var members []*runningReader
		for len(members) < 9 {
			members = append(members, fx.member())
			fx.send(30)
			advance(lease)
			fx.wantBalanced(len(members))
		}
		for ; len(members) > 1; members = members[1:] {
			fx.Must(members[0].stop())
			fx.send(30)
			advance(lease / 2)
			fx.wantBalanced(len(members) - 1)
		}
		fx.wantAllRead(0)
	})
}

func TestDeadMembersAreReplaced(t *testing.T) {
	for phase := range time.Duration(10) {
		withGroupFixture(t, 12, func(_ *testing.T, fx *groupFixture) {
			var members []*runningReader
			for range 4 {
				members = append(members, fx.member())
				advance(phase * lease / 37)
			}
			fx.send(40)
			advance(2*lease + phase*lease/40)
			members[0].kill()
			members[2].kill()
			fx.send(40)
			advance(lease*3/4 - time.Millisecond)
			fx.wantBalanced(4)
			advance(lease * 5 / 4)
			fx.wantBalanced(2)
			fx.wantAllRead(0)
		})
	}
}

// A reader with StopAtEnd waits for the segments of a dead member, and rereads the messages after its last checkpoint.
func TestRestartAfterKill(t *testing.T) {
	withGroupFixture(t, 1, func(_ *testing.T, fx *groupFixture) {
		fx.send(100)
		p := fx.start(ordersTopic, client.ReaderOptions{Group: groupName}, func(ctx context.Context, m *client.Received) error {
			time.Sleep(99 * time.Millisecond)
			return fx.record(ctx, m)
		})
		advance(2300 * time.Millisecond)
		p.kill()
		fx.Must(fx.start(ordersTopic, client.ReaderOptions{Group: groupName, StopAtEnd: true}, fx.record).wait())
		fx.wantAllRead(4)
		fx.wantState("0: @100")
	})
}

// A member that cannot reach any server stops before another one gets its segment. It discards the messages that it had
// fetched, and later rejoins.
func TestDisconnectedMemberStops(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		fx.send(5)
		causes := make(chan error, 5)
		a := fx.start(ordersTopic, client.ReaderOptions{Group: groupName}, func(ctx context.Context, _ *client.Received) error {
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return nil
		})
		fx.member()
		a.cutOff.Store(true)
		advance(lease - time.Millisecond)
		if len(causes) != 1 || !errors.Is(<-causes, client.ErrLeaseLost) {
			t.Fatal("the handler was not canceled with ErrLeaseLost before the lease expired")
		}
		advance(lease)
		fx.wantBalanced(1)
		a.cutOff.Store(false)
		advance(lease)
		fx.wantBalanced(2)
		fx.wantAllRead(0)
		if len(causes) != 0 {
			t.Error("the member handled messages without a lease")
		}
	})
}

// A member keeps its lease while its handler runs, even during a handover or a stop.
func TestSlowHandlerKeepsItsLease(t *testing.T) {
	withGroupFixture(t, 2, func(_ *testing.T, fx *groupFixture) {
		fx.send(20)
		slow := fx.start(ordersTopic, client.ReaderOptions{Group: groupName, Parallelism: 2}, func(ctx context.Context, m *client.Received) error {
			time.Sleep(5 * lease)
			return fx.record(ctx, m)
		})
		fx.member()
		advance(6 * lease)
		fx.wantBalanced(2)
		fx.Must(slow.stop())
		advance(lease)
		fx.wantAllRead(0)
	})
}

func TestFailingHandlerStopsReaderAtLastFlush(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		fx.send(5)
		broken := errors.New("broken")
		fail := func(_ context.Context, m *client.Received) error {
			return map[queue.Offset]error{3: broken}[m.ID.Offset]
		}
		for _, c := range []struct {
			flush func() error
			want  string
		}{{func() error { return broken }, "0: @0"}, {nil, "0: @3"}, {func() error { return nil }, "0: @3"}} {
			if err := fx.start(ordersTopic, client.ReaderOptions{Group: groupName, Flush: c.flush}, fail).wait(); !errors.Is(err, broken) {
				t.Fatal(err)
			}
			fx.wantState(c.want)
		}
	})
}

// After an outage, the first member that reaches a server must not evict the others.
//
// An outage counts as two heartbeat intervals, or half a lease, against the other members, and a member retries at least
// once per interval. So a member is safe if it is cut off for less than a quarter of a lease longer than the first one.
func TestMembersSurviveOutage(t *testing.T) {
	withGroupFixture(t, 4, func(t *testing.T, fx *groupFixture) {
		fx.member()
		advance(time.Second)
		later := fx.member()
		advance(lease)
		before := fx.state()
		for i := range time.Duration(8) {
			fx.down.Store(true)
			advance((3 + i) * lease)
			fx.restartServers()
			later.cutOff.Store(true)
			fx.down.Store(false)
			advance(lease/4 - time.Millisecond)
			later.cutOff.Store(false)
			advance(lease + i*lease/9)
			fx.wantState(before)
		}
		fx.send(20)
		advance(lease)
		fx.wantAllRead(0)
		fx.down.Store(true)
		if err := fx.start(ordersTopic, client.ReaderOptions{OutageTimeout: lease}, fx.record).wait(); !errors.Is(err, errNetwork) {
			t.Error(err)
		}
	})
}

func TestDeletedGroupStaysDeleted(t *testing.T) {
	withGroupFixture(t, 1, func(_ *testing.T, fx *groupFixture) {
		fx.send(5)
		p := fx.member() // its next request is a checkpoint
		fx.Must(fx.Readers.Delete(fx.ctx, ordersTopic, groupName))
		teststore.WantCode(fx.T, p.wait(), queue.CodeGroupNotFound)
		fx.wantState("none")
	})
}

// addHistory sends messages between splits and merges, and archives the sealed segments.
func (fx *groupFixture) addHistory() {
	for range 3 {
		fx.split(0)
		fx.send(10)
		fx.merge(0)
		fx.send(10)
	}
	fx.Must(fx.Catalog.Archive(fx.ctx, fx.Topic(ordersTopic)))
	advance(time.Second)
}

func TestStartPositions(t *testing.T) {
	for _, kind := range []string{client.Earliest, client.Latest, "time", "cut"} {
		t.Run(kind, func(t *testing.T) {
			aloneAndInGroup(t, 1, func(t *testing.T, fx *groupFixture, o client.ReaderOptions) {
				fx.addHistory()
				fx.read = maps.Clone(fx.sent)
				now, segment := queue.MillisOf(time.Now()), fx.Topic(ordersTopic).Open[0].ID
				fx.send(10)
				fx.addHistory()
				switch kind {
				case client.Earliest:
					clear(fx.read)
				case client.Latest:
					o.Start.Word, fx.read = kind, maps.Clone(fx.sent)
				case "time":
					o.Start.Time = wire.Time(now)
				default:
					o.Start.Cut = map[queue.SegmentID]queue.Offset{segment: 10}
				}
				fx.start(ordersTopic, o, fx.record)
				fx.addHistory()
				advance(lease)
				fx.wantAllRead(0)
				if o.Group == "" && fx.groupRecords() > 0 {
					t.Error("a standalone reader has stored group records")
				}
			})
		})
	}
}

// Segments before a start cut stay skipped, even if hundreds of segments of other slots are listed before them.
func TestStartCutBeyondFirstSegmentWindow(t *testing.T) {
	withGroupFixture(t, 2, func(_ *testing.T, fx *groupFixture) {
		fx.send(10)
		for range 150 {
			fx.split(1)
			fx.merge(1)
			fx.Must(fx.Catalog.Archive(fx.ctx, fx.Topic(ordersTopic)))
		}
		fx.addHistory()
		cut := fx.Topic(ordersTopic).Open[0]
		skipped := 0
		o := client.ReaderOptions{Start: client.Position{Cut: map[queue.SegmentID]queue.Offset{cut.ID: 0}}, StopAtEnd: true}
		fx.Must(fx.start(ordersTopic, o, func(_ context.Context, m *client.Received) error {
			if seg, err := fx.Topic(ordersTopic).Find(fx.ctx, m.ID.Segment); err != nil || seg.Sealed != 0 && seg.Range.Lo < cut.Range.Hi {
				skipped++
			}
			return nil
		}).wait())
		if skipped > 0 {
			fx.T.Errorf("%d messages before the cut were read", skipped)
		}
	})
}

// The reader continues at the topic's new start, although its segment and several successors have been removed.
func TestReaderContinuesAfterRetentionOvertakesIt(t *testing.T) {
	aloneAndInGroup(t, 1, func(t *testing.T, fx *groupFixture, o client.ReaderOptions) {
		fx.Must(fx.Topics.Update(fx.ctx, ordersTopic, wire.TopicPatch{Retention: &wire.Retention{Age: new(time.Hour.Seconds())}}))
		fx.send(10)
		o.Lease, o.CheckpointInterval = time.Hour, time.Hour
		first := fx.Topic(ordersTopic).Open[0].ID
		held, resume := context.WithCancel(fx.ctx)
		defer resume()
		fx.start(ordersTopic, o, func(ctx context.Context, m *client.Received) error {
			<-held.Done()
			if m.ID.Segment == first {
				return nil
			}
			return fx.record(ctx, m)
		})
		fx.addHistory()
		fx.compactHours(9 * 24)
		if seg, err := fx.Topic(ordersTopic).Find(fx.ctx, first); seg != nil || err != nil {
			t.Fatalf("the segment is still there: %v", err)
		}
		fx.mu.Lock()
		fx.read = maps.Clone(fx.sent)
		fx.mu.Unlock()
		fx.send(10)
		resume()
		advance(lease)
		fx.wantAllRead(0)
	})
}

func TestReaderStopsAtOrSkipsDamagedMessages(t *testing.T) {
	aloneAndInGroup(t, 1, func(t *testing.T, fx *groupFixture, o client.ReaderOptions) {
		body := make([]byte, 20<<10)
		fx.Must(fx.random.Read(body))
		fx.produce(ordersTopic, client.Message{Body: body}, client.Message{})
		heads, err := fx.Catalog.Heads(fx.ctx, fx.Topic(ordersTopic), fx.Topic(ordersTopic).Open)
		fx.Must(err)
		fx.Must(fx.Objects.Delete(fx.ctx, heads[0].Tail[0].Object))
		fx.send(5)
		teststore.WantCode(fx.T, fx.start(ordersTopic, o, fx.record).wait(), queue.CodeCorrupt)
		skipped := 0
		o.SkipDamaged, o.StopAtEnd, o.OnError = true, true, func(error) { skipped++ }
		fx.Must(fx.start(ordersTopic, o, fx.record).wait())
		fx.wantAllRead(0)
		if skipped != 2 {
			t.Errorf("got %d skipped messages, want 2", skipped)
		}
	})
}

// The reader continues in the new topic, and misses nothing that was sent there before it noticed the change.
func TestReaderFollowsRepointedLink(t *testing.T) {
	aloneAndInGroup(t, 1, func(_ *testing.T, fx *groupFixture, o client.ReaderOptions) {
		fx.Must(fx.sdk.CreateTopic(fx.ctx, "blue", client.TopicConfig{}))
		fx.pointLink("blue")
		o.Start.Word = client.Latest
		fx.start("live", o, fx.record)
		fx.produce("blue", client.Message{Key: []byte("blue"), Body: []byte("0")})
		advance(lease)
		fx.pointLink(ordersTopic)
		fx.send(5)
		advance(lease)
		fx.sent["blue"] = 1
		fx.wantAllRead(0)
		at := client.RecordsOptions{Segment: fx.Topic(ordersTopic).Open[0].ID, TopicID: fx.IDs.Topic()}
		teststore.WantCode(fx.T, errOf(fx.sdk.ReadRecords(fx.ctx, "live", at)), queue.CodeTopicReplaced)
	})
}

// The fork shares the reader's current segment, but its copy ends before the reader's offset.
func TestReaderFollowsLinkToFork(t *testing.T) {
	aloneAndInGroup(t, 1, func(t *testing.T, fx *groupFixture, o client.ReaderOptions) {
		fx.addHistory()
		_, _, err := fx.Topics.Fork(fx.ctx, ordersTopic, "fork", topics.Start{Kind: topics.StartLatest})
		fx.Must(err)
		fx.produce("fork", client.Message{Key: []byte("fork"), Body: []byte("0")})
		fx.produce(ordersTopic, make([]client.Message, 1000)...)
		fx.pointLink(ordersTopic)
		o.MaxMessages, o.StopAtEnd, o.Lease, o.CheckpointInterval = 1, true, time.Hour, time.Hour
		p := fx.start("live", o, func(ctx context.Context, m *client.Received) error {
			if len(m.Key) == 0 {
				time.Sleep(time.Second)
				return nil
			}
			return fx.record(ctx, m)
		})
		advance(lease)
		fx.wantAllRead(0)
		fx.mu.Lock()
		clear(fx.read)
		fx.sent["fork"] = 1
		fx.mu.Unlock()
		fx.pointLink("fork")
		fx.Must(p.wait())
		fx.wantAllRead(0)
		if g, err := fx.sdk.GetReaderGroup(fx.ctx, ordersTopic, groupName); o.Group != "" && (err != nil || g.Lag < 900) {
			t.Errorf("got the parent's group %+v, %v; want a lag of at least 900", g, err)
		}
	})
}

func TestReaderContinuesAfterTruncationPastCheckpoint(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		for _, more := range []func(){func() { fx.send(10) }, fx.addHistory, func() { fx.send(10) }} {
			more()
			fx.Must(fx.Topics.Truncate(fx.ctx, ordersTopic, topics.Start{Kind: topics.StartLatest}))
			fx.read = maps.Clone(fx.sent)
			fx.send(10)
			if g, err := fx.sdk.GetReaderGroup(fx.ctx, ordersTopic, groupName); err == nil && g.Lag != 10 {
				t.Errorf("got a lag of %d, want 10", g.Lag)
			}
			fx.Must(fx.start(ordersTopic, client.ReaderOptions{Group: groupName, StopAtEnd: true}, fx.record).wait())
			fx.wantAllRead(0)
		}
	})
}

func (fx *groupFixture) pointLink(topic string) {
	fx.Must(fx.Topics.Link(fx.ctx, "live", topic))
}

// All readers end once everything is read, including those without a segment and those that start later.
func TestSealedTopicEnds(t *testing.T) {
	aloneAndInGroup(t, 1, func(t *testing.T, fx *groupFixture, o client.ReaderOptions) {
		all := []*runningReader{fx.start(ordersTopic, o, fx.record)}
		if o.Group != "" {
			all = append(all, fx.member(), fx.member())
		}
		fx.addHistory()
		fx.split(0)
		fx.send(10)
		advance(time.Second)
		fx.Must(fx.Delay.Seal(fx.ctx, ordersTopic, false))
		for i, start := range []client.Position{{Word: client.Latest}, {Time: wire.Time(queue.MillisOf(time.Now()))}} {
			o.Start, o.StopAtEnd = start, true
			if o.Group != "" {
				o.Group = fmt.Sprint("late", i)
			}
			all = append(all, fx.start(ordersTopic, o, fx.record))
		}
		for i, p := range all {
			if err := p.wait(); !errors.Is(err, client.ErrEndOfTopic) {
				t.Errorf("reader %d: got error %v, want ErrEndOfTopic", i, err)
			}
		}
		fx.wantAllRead(0)
		if o.Group != "" {
			fx.wantState("0:")
		}
	})
}

// A segment of the first epoch stays open until the seal, while later segments were archived.
func TestSealedWithUnevenHistory(t *testing.T) {
	aloneAndInGroup(t, 2, func(t *testing.T, fx *groupFixture, o client.ReaderOptions) {
		fx.addHistory()
		fx.Must(fx.Delay.Seal(fx.ctx, ordersTopic, false))
		o.Start.Word = client.Latest
		if err := fx.start(ordersTopic, o, fx.record).wait(); !errors.Is(err, client.ErrEndOfTopic) || len(fx.read) > 0 {
			t.Errorf("got error %v after reading %v, want ErrEndOfTopic and no messages", err, fx.read)
		}
	})
}

func TestRenamedTopicKeepsGroups(t *testing.T) {
	withGroupFixture(t, 2, func(_ *testing.T, fx *groupFixture) {
		fx.send(10)
		fx.member()
		fx.Must(fx.Topics.Rename(fx.ctx, ordersTopic, "renamed", true))
		fx.start("renamed", client.ReaderOptions{Group: groupName}, fx.record)
		fx.send(10)
		advance(lease)
		fx.wantBalanced(2)
		fx.wantAllRead(0)
	})
}

// With the maximum number of segments, idle members make a few requests, not one per segment.
func TestIdleMembersAreCheapWithMaxSegments_Slow(t *testing.T) {
	withGroupFixture(t, queue.MaxSegments, func(t *testing.T, fx *groupFixture) {
		fx.send(200)
		for range 3 {
			fx.member()
		}
		advance(lease * 3 / 4)
		fx.wantBalanced(3)
		fx.wantAllRead(0)
		before := fx.calls.Load()
		advance(lease / 4)
		item, err := fx.Records.Get(fx.ctx, record.ReaderGroupKey(fx.Topic(ordersTopic).ID(), groupName))
		if n := fx.calls.Load() - before; n > 6 || item.Size > 120<<10 || err != nil {
			t.Errorf("got %d requests and a group record of %d bytes, %v; want at most 6 and 120 KiB", n, item.Size, err)
		}
	})
}

// Members join and leave while segments split and merge. In odd runs members also die and requests fail; in even runs
// no message may be read twice.
func TestRandomMembershipChanges(t *testing.T) { changeMembership(t, 2, 40) }

// SPILLWAY_READER_SEEDS sets the number of runs.
func TestManyRandomMembershipChanges_Slow(t *testing.T) {
	runs, _ := strconv.ParseUint(os.Getenv("SPILLWAY_READER_SEEDS"), 10, 32)
	changeMembership(t, cmp.Or(runs, 4), 120)
}

func changeMembership(t *testing.T, runs uint64, steps int) {
	for run := range runs {
		t.Run(fmt.Sprint("run ", run), func(t *testing.T) {
			withGroupFixture(t, 2, func(_ *testing.T, fx *groupFixture) {
				w := &membershipRun{groupFixture: fx, rng: seed.Rand(fx.T), faulty: run%2 == 1}
				for range steps {
					w.step()
					advance(time.Duration(w.rng.IntN(1500)) * time.Millisecond)
				}
				w.add()
				for _, p := range w.members {
					p.cutOff.Store(false)
					p.lossy.Store(false)
				}
				advance(12 * lease)
				fx.wantBalanced(len(w.members))
				fx.wantAllRead(map[bool]int{true: math.MaxInt}[w.faulty])
				if g, err := fx.sdk.GetReaderGroup(fx.ctx, ordersTopic, groupName); err != nil || g.Lag != 0 ||
					len(g.Segments) != len(fx.Topic(ordersTopic).Open) {
					fx.T.Errorf("got group %+v, %v; want no lag, and only the open segments", g, err)
				}
			})
		})
	}
}

type membershipRun struct {
	*groupFixture
	rng     *rand.Rand
	faulty  bool
	members []*runningReader
	// busy has the keys for which a handler is running.
	busy sync.Map
}

func (w *membershipRun) add() {
	o := client.ReaderOptions{
		Group: groupName, Parallelism: 1 + w.rng.IntN(3), MaxMessages: 1 + w.rng.IntN(20), Lease: lease / time.Duration(1+w.rng.IntN(3)),
	}
	w.members = append(w.members, w.start(ordersTopic, o, func(ctx context.Context, m *client.Received) error {
		if _, twice := w.busy.LoadOrStore(string(m.Key), true); twice {
			w.T.Errorf("two handlers run at once for key %s", m.Key)
		}
		defer w.busy.Delete(string(m.Key))
		time.Sleep(70 * time.Millisecond)
		if err := ctx.Err(); err != nil {
			return err
		}
		return w.record(ctx, m)
	}))
}

func (w *membershipRun) step() {
	if len(w.members) == 0 {
		w.add()
	}
	flip := func(b *atomic.Bool) { b.Store(!b.Load()) }
	open, who := w.Topic(ordersTopic).Open, w.rng.IntN(len(w.members))
	switch n, i, p := w.rng.IntN(16), w.rng.IntN(len(open)), w.members[who]; {
	case n < 2 && open[i].Range.Len() > 1:
		w.split(i)
	case n < 4 && i > 0 && len(open) > 2:
		w.merge(i - 1)
	case n == 4:
		w.Must(w.Catalog.Archive(w.ctx, w.Topic(ordersTopic)))
	case n == 5:
		w.restartServers()
	case n == 6, n == 7:
		w.add()
	case n == 8:
		w.members = slices.Delete(w.members, who, who+1)
		if w.faulty {
			p.kill()
		} else {
			w.Must(p.stop())
		}
	case n == 9 && w.faulty:
		flip(&p.cutOff)
	case n == 10 && w.faulty:
		flip(&p.lossy)
	default:
		w.send(1 + w.rng.IntN(30))
	}
}
