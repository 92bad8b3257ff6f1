package groups_test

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

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// These tests run the SDK's Reader against the whole API.

// aloneAndInGroup runs a test for both kinds of readers.
func aloneAndInGroup(t *testing.T, segments int, test func(*testing.T, *rig, client.ReaderOptions)) {
	t.Helper()
	for _, group := range []string{"", index} {
		t.Run(cmp.Or(group, "alone"), func(t *testing.T) {
			with(t, segments, func(t *testing.T, r *rig) { test(t, r, client.ReaderOptions{Group: group}) })
		})
	}
}

// TestMembersShareEvenly: as they come and go, also more of them than segments, nothing is read twice.
func TestMembersShareEvenly(t *testing.T) {
	with(t, 7, func(_ *testing.T, r *rig) {
		var members []*process
		for len(members) < 9 {
			members = append(members, r.member())
			r.send(30)
			pass(lease)
			r.even(len(members))
		}
		for ; len(members) > 1; members = members[1:] {
			r.must(members[0].stop())
			r.send(30)
			pass(lease / 2)
			r.even(len(members) - 1)
		}
		r.complete(0)
	})
}

func TestDeadMembersAreReplaced(t *testing.T) {
	for phase := range time.Duration(10) {
		with(t, 12, func(_ *testing.T, r *rig) {
			var members []*process
			for range 4 {
				members = append(members, r.member())
				pass(phase * lease / 37)
			}
			r.send(40)
			pass(2*lease + phase*lease/40)
			members[0].kill()
			members[2].kill()
			r.send(40)
			pass(lease*3/4 - time.Millisecond)
			r.even(4)
			pass(lease * 5 / 4)
			r.even(2)
			r.complete(0)
		})
	}
}

// TestRestartAfterKill: one that stops at the end waits for the segments of a dead member, and repeats what came after its checkpoint.
func TestRestartAfterKill(t *testing.T) {
	with(t, 1, func(_ *testing.T, r *rig) {
		r.send(100)
		p := r.start(orders, client.ReaderOptions{Group: index}, func(ctx context.Context, m *client.Received) error {
			time.Sleep(99 * time.Millisecond)
			return r.note(ctx, m)
		})
		pass(2300 * time.Millisecond)
		p.kill()
		r.must(r.start(orders, client.ReaderOptions{Group: index, StopAtEnd: true}, r.note).wait())
		r.complete(4)
		r.is("0: @100")
	})
}

// TestCutOffMemberStops: it stops before another gets its segment, leaves what it had fetched, and joins again.
func TestCutOffMemberStops(t *testing.T) {
	with(t, 1, func(t *testing.T, r *rig) {
		r.send(5)
		causes := make(chan error, 5)
		a := r.start(orders, client.ReaderOptions{Group: index}, func(ctx context.Context, _ *client.Received) error {
			<-ctx.Done()
			causes <- context.Cause(ctx)
			return nil
		})
		r.member()
		a.cutOff.Store(true)
		pass(lease - time.Millisecond)
		if len(causes) != 1 || !errors.Is(<-causes, client.ErrLeaseLost) {
			t.Fatal("it has not stopped in time")
		}
		pass(lease)
		r.even(1)
		a.cutOff.Store(false)
		pass(lease)
		r.even(2)
		if r.complete(0); len(causes) != 0 {
			t.Error("it has gone on without a lease")
		}
	})
}

// TestSlowHandler: it keeps its lease, also while it hands over or stops.
func TestSlowHandler(t *testing.T) {
	with(t, 2, func(_ *testing.T, r *rig) {
		r.send(20)
		slow := r.start(orders, client.ReaderOptions{Group: index, Parallelism: 2}, func(ctx context.Context, m *client.Received) error {
			time.Sleep(5 * lease)
			return r.note(ctx, m)
		})
		r.member()
		pass(6 * lease)
		r.even(2)
		r.must(slow.stop())
		pass(lease)
		r.complete(0)
	})
}

func TestFailingHandler(t *testing.T) {
	with(t, 1, func(t *testing.T, r *rig) {
		r.send(5)
		broken := errors.New("broken")
		fail := func(_ context.Context, m *client.Received) error {
			return map[queue.Offset]error{3: broken}[m.ID.Offset]
		}
		for _, c := range []struct {
			flush func() error
			want  string
		}{{func() error { return broken }, "0: @0"}, {nil, "0: @3"}, {func() error { return nil }, "0: @3"}} {
			if err := r.start(orders, client.ReaderOptions{Group: index, Flush: c.flush}, fail).wait(); !errors.Is(err, broken) {
				t.Fatal(err)
			}
			r.is(c.want)
		}
	})
}

// TestOutage: when the servers are back, the first member that finds them does not remove the others.
func TestOutage(t *testing.T) {
	with(t, 4, func(t *testing.T, r *rig) {
		r.member()
		pass(time.Second)
		later := r.member()
		pass(lease)
		before := r.state()
		for i := range time.Duration(8) {
			r.down.Store(true)
			pass((3 + i) * lease)
			r.restart()
			later.cutOff.Store(true)
			r.down.Store(false)
			pass(lease / 3)
			later.cutOff.Store(false)
			pass(lease + i*lease/9)
			r.is(before)
		}
		r.send(20)
		pass(lease)
		r.complete(0)
		r.down.Store(true)
		if err := r.start(orders, client.ReaderOptions{OutageTimeout: lease}, r.note).wait(); !errors.Is(err, errNetwork) {
			t.Error(err)
		}
	})
}

func TestDeletedGroupStaysDeleted(t *testing.T) {
	with(t, 1, func(_ *testing.T, r *rig) {
		r.send(5)
		p := r.member() // whose next call is a checkpoint
		r.must(r.Readers.Delete(r.ctx, orders, index))
		r.refused(p.wait(), queue.CodeGroupNotFound)
		r.is("none")
	})
}

// history sends messages between splits and merges, and archives the segments.
func (r *rig) history() {
	for range 3 {
		r.split(0)
		r.send(10)
		r.merge(0)
		r.send(10)
	}
	r.must(r.Topics.Archive(r.ctx, r.topic()))
	pass(time.Second)
}

func TestStart(t *testing.T) {
	for _, kind := range []string{client.Earliest, client.Latest, "time", "cut"} {
		t.Run(kind, func(t *testing.T) {
			aloneAndInGroup(t, 1, func(t *testing.T, r *rig, o client.ReaderOptions) {
				r.history()
				r.read = maps.Clone(r.sent)
				now, segment := queue.MillisOf(time.Now()), r.topic().Open[0].ID
				r.send(10)
				r.history()
				switch kind {
				case client.Earliest:
					clear(r.read)
				case client.Latest:
					o.Start.Word, r.read = kind, maps.Clone(r.sent)
				case "time":
					o.Start.Time = wire.Time(now)
				default:
					o.Start.Cut = map[queue.SegmentID]queue.Offset{segment: 10}
				}
				r.start(orders, o, r.note)
				r.history()
				pass(lease)
				if r.complete(0); o.Group == "" && r.groupRecords() > 0 {
					t.Error("it has left something behind")
				}
			})
		})
	}
}

// TestStartBeyondWindow: what a cut skips stays skipped, though hundreds of segments with other slots come before it.
func TestStartBeyondWindow(t *testing.T) {
	with(t, 2, func(_ *testing.T, r *rig) {
		r.send(10)
		for range 150 {
			r.split(1)
			r.merge(1)
			r.must(r.Topics.Archive(r.ctx, r.topic()))
		}
		r.history()
		cut := r.topic().Open[0]
		skipped := 0
		o := client.ReaderOptions{Start: client.Position{Cut: map[queue.SegmentID]queue.Offset{cut.ID: 0}}, StopAtEnd: true}
		r.must(r.start(orders, o, func(_ context.Context, m *client.Received) error {
			if seg, err := r.topic().Find(r.ctx, m.ID.Segment); err != nil || seg.Sealed != 0 && seg.Range.Lo < cut.Range.Hi {
				skipped++
			}
			return nil
		}).wait())
		if skipped > 0 {
			r.t.Errorf("%d messages before the cut were read", skipped)
		}
	})
}

// TestRetentionPassesReader: it goes on at the new start, though its segment and several after it are gone.
func TestRetentionPassesReader(t *testing.T) {
	aloneAndInGroup(t, 1, func(t *testing.T, r *rig, o client.ReaderOptions) {
		r.must(errOf(r.Topics.Update(r.ctx, orders, wire.TopicPatch{Retention: &wire.Retention{Age: new(time.Hour.Seconds())}})))
		r.send(10)
		o.Lease, o.CheckpointInterval = time.Hour, time.Hour
		first := r.topic().Open[0].ID
		held, goOn := context.WithCancel(r.ctx)
		defer goOn()
		r.start(orders, o, func(ctx context.Context, m *client.Received) error {
			if <-held.Done(); m.ID.Segment == first {
				return nil
			}
			return r.note(ctx, m)
		})
		r.history()
		r.compact(9 * 24)
		if seg, err := r.topic().Find(r.ctx, first); seg != nil || err != nil {
			t.Fatalf("the segment is still there: %v", err)
		}
		r.mu.Lock()
		r.read = maps.Clone(r.sent)
		r.mu.Unlock()
		r.send(10)
		goOn()
		pass(lease)
		r.complete(0)
	})
}

func TestDamagedMessages(t *testing.T) {
	aloneAndInGroup(t, 1, func(t *testing.T, r *rig, o client.ReaderOptions) {
		body := make([]byte, 20<<10)
		r.must(errOf(r.random.Read(body)))
		r.produce(orders, client.Message{Body: body}, client.Message{})
		heads, err := r.Topics.Heads(r.ctx, r.topic(), r.topic().Open)
		r.must(err)
		r.must(r.objects.Delete(r.ctx, heads[0].Tail[0].Object))
		r.send(5)
		r.refused(r.start(orders, o, r.note).wait(), queue.CodeCorrupt)
		skipped := 0
		o.SkipDamaged, o.StopAtEnd, o.OnError = true, true, func(error) { skipped++ }
		r.must(r.start(orders, o, r.note).wait())
		if r.complete(0); skipped != 2 {
			t.Errorf("%d were skipped", skipped)
		}
	})
}

// TestLinkIsRepointed: a reader goes on in the other topic, and misses nothing that was sent there before it has noticed.
func TestLinkIsRepointed(t *testing.T) {
	aloneAndInGroup(t, 1, func(_ *testing.T, r *rig, o client.ReaderOptions) {
		r.must(errOf(r.sdk.CreateTopic(r.ctx, "blue", client.TopicConfig{})))
		r.point("blue")
		o.Start.Word = client.Latest
		r.start("live", o, r.note)
		r.produce("blue", client.Message{Key: []byte("blue"), Body: []byte("0")})
		pass(lease)
		r.point(orders)
		r.send(5)
		pass(lease)
		r.sent["blue"] = 1
		r.complete(0)
		at := client.RecordsOptions{Segment: r.topic().Open[0].ID, TopicID: r.ids.Topic()}
		r.refused(errOf(r.sdk.ReadRecords(r.ctx, "live", at)), queue.CodeTopicReplaced)
	})
}

// TestLinkGoesToFork: the fork has the segment that the reader is in, but ends there below its offset.
func TestLinkGoesToFork(t *testing.T) {
	aloneAndInGroup(t, 1, func(t *testing.T, r *rig, o client.ReaderOptions) {
		r.history()
		_, _, err := r.Topics.Fork(r.ctx, orders, "fork", topics.Start{Kind: topics.StartLatest})
		r.must(err)
		r.produce("fork", client.Message{Key: []byte("fork"), Body: []byte("0")})
		r.produce(orders, make([]client.Message, 1000)...)
		r.point(orders)
		o.MaxMessages, o.StopAtEnd, o.Lease, o.CheckpointInterval = 1, true, time.Hour, time.Hour
		p := r.start("live", o, func(ctx context.Context, m *client.Received) error {
			if len(m.Key) == 0 {
				time.Sleep(time.Second)
				return nil
			}
			return r.note(ctx, m)
		})
		pass(lease)
		r.complete(0)
		r.mu.Lock()
		clear(r.read)
		r.sent["fork"] = 1
		r.mu.Unlock()
		r.point("fork")
		r.must(p.wait())
		r.complete(0)
		if g, err := r.sdk.GetReaderGroup(r.ctx, orders, index); o.Group != "" && (err != nil || g.Lag < 900) {
			t.Errorf("the parent's group: %+v, %v", g, err)
		}
	})
}

func TestTruncationPassesCheckpoint(t *testing.T) {
	with(t, 1, func(t *testing.T, r *rig) {
		for _, more := range []func(){func() { r.send(10) }, r.history, func() { r.send(10) }} {
			more()
			r.must(errOf(r.Topics.Truncate(r.ctx, orders, topics.Start{Kind: topics.StartLatest})))
			r.read = maps.Clone(r.sent)
			r.send(10)
			if g, err := r.sdk.GetReaderGroup(r.ctx, orders, index); err == nil && g.Lag != 10 {
				t.Errorf("a lag of %d", g.Lag)
			}
			r.must(r.start(orders, client.ReaderOptions{Group: index, StopAtEnd: true}, r.note).wait())
			r.complete(0)
		}
	})
}

func (r *rig) point(topic string) {
	_, _, err := r.Topics.Link(r.ctx, "live", topic)
	r.must(err)
}

// TestSealedTopicEnds: all readers end once all is read, also those without a segment and those that come later.
func TestSealedTopicEnds(t *testing.T) {
	aloneAndInGroup(t, 1, func(t *testing.T, r *rig, o client.ReaderOptions) {
		all := []*process{r.start(orders, o, r.note)}
		if o.Group != "" {
			all = append(all, r.member(), r.member())
		}
		r.history()
		r.split(0)
		r.send(10)
		pass(time.Second)
		r.must(errOf(r.Delay.Seal(r.ctx, orders, false)))
		for i, start := range []client.Position{{Word: client.Latest}, {Time: wire.Time(queue.MillisOf(time.Now()))}} {
			if o.Start, o.StopAtEnd = start, true; o.Group != "" {
				o.Group = fmt.Sprint("late", i)
			}
			all = append(all, r.start(orders, o, r.note))
		}
		for i, p := range all {
			if err := p.wait(); !errors.Is(err, client.ErrEndOfTopic) {
				t.Errorf("reader %d: %v", i, err)
			}
		}
		if r.complete(0); o.Group != "" {
			r.is("0:")
		}
	})
}

// TestSealedWithUnevenHistory: a segment of the first epoch has lasted to the end, while later ones were archived.
func TestSealedWithUnevenHistory(t *testing.T) {
	aloneAndInGroup(t, 2, func(t *testing.T, r *rig, o client.ReaderOptions) {
		r.history()
		r.must(errOf(r.Delay.Seal(r.ctx, orders, false)))
		o.Start.Word = client.Latest
		if err := r.start(orders, o, r.note).wait(); !errors.Is(err, client.ErrEndOfTopic) || len(r.read) > 0 {
			t.Errorf("%v after %v", err, r.read)
		}
	})
}

func TestRenamedTopicKeepsGroups(t *testing.T) {
	with(t, 2, func(_ *testing.T, r *rig) {
		r.send(10)
		r.member()
		r.must(errOf(r.Topics.Rename(r.ctx, orders, "renamed", true)))
		r.start("renamed", client.ReaderOptions{Group: index}, r.note)
		r.send(10)
		pass(lease)
		r.even(2)
		r.complete(0)
	})
}

// TestMostSegments: idle members make a few calls, not one for each segment.
func TestMostSegments(t *testing.T) {
	with(t, queue.MaxSegments, func(t *testing.T, r *rig) {
		r.send(200)
		for range 3 {
			r.member()
		}
		pass(lease * 3 / 4)
		r.even(3)
		r.complete(0)
		before := r.calls.Load()
		pass(lease / 4)
		item, err := r.store.Get(r.ctx, record.ReaderGroupKey(r.topic().ID(), index))
		if n := r.calls.Load() - before; n > 6 || item.Size > 120<<10 || err != nil {
			t.Errorf("%d calls, a record of %d bytes, %v", n, item.Size, err)
		}
	})
}

// TestRandom has members come and go while segments change. With odd seeds they also die, and calls fail; with even ones nothing
// may be read twice. SPILLWAY_READER_SEEDS is the number of runs.
func TestRandom(t *testing.T) {
	seeds, _ := strconv.ParseUint(os.Getenv("SPILLWAY_READER_SEEDS"), 10, 32)
	for seed := range cmp.Or(seeds, 4) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			with(t, 2, func(_ *testing.T, r *rig) {
				w := &world{rig: r, dice: rand.New(rand.NewPCG(seed, 0)), rough: seed%2 == 1}
				for range 120 {
					w.step()
					pass(time.Duration(w.dice.IntN(1500)) * time.Millisecond)
				}
				w.add()
				for _, p := range w.members {
					p.cutOff.Store(false)
					p.lossy.Store(false)
				}
				pass(12 * lease)
				r.even(len(w.members))
				r.complete(map[bool]int{true: math.MaxInt}[w.rough])
				if g, err := r.sdk.GetReaderGroup(r.ctx, orders, index); err != nil || g.Lag != 0 || len(g.Segments) != len(r.topic().Open) {
					r.t.Errorf("%+v, %v", g, err)
				}
			})
		})
	}
}

type world struct {
	*rig
	dice    *rand.Rand
	rough   bool
	members []*process
	// busy has the keys that a handler is at.
	busy sync.Map
}

func (w *world) add() {
	o := client.ReaderOptions{
		Group: index, Parallelism: 1 + w.dice.IntN(3), MaxMessages: 1 + w.dice.IntN(20), Lease: lease / time.Duration(1+w.dice.IntN(3)),
	}
	w.members = append(w.members, w.start(orders, o, func(ctx context.Context, m *client.Received) error {
		if _, twice := w.busy.LoadOrStore(string(m.Key), true); twice {
			w.t.Errorf("two handlers are at key %s", m.Key)
		}
		defer w.busy.Delete(string(m.Key))
		time.Sleep(70 * time.Millisecond)
		if err := ctx.Err(); err != nil {
			return err
		}
		return w.note(ctx, m)
	}))
}

func (w *world) step() {
	if len(w.members) == 0 {
		w.add()
	}
	flip := func(b *atomic.Bool) { b.Store(!b.Load()) }
	open, who := w.topic().Open, w.dice.IntN(len(w.members))
	switch n, i, p := w.dice.IntN(16), w.dice.IntN(len(open)), w.members[who]; {
	case n < 2 && open[i].Range.Len() > 1:
		w.split(i)
	case n < 4 && i > 0 && len(open) > 2:
		w.merge(i - 1)
	case n == 4:
		w.must(w.Topics.Archive(w.ctx, w.topic()))
	case n == 5:
		w.restart()
	case n == 6, n == 7:
		w.add()
	case n == 8:
		if w.members = slices.Delete(w.members, who, who+1); w.rough {
			p.kill()
		} else {
			w.must(p.stop())
		}
	case n == 9 && w.rough:
		flip(&p.cutOff)
	case n == 10 && w.rough:
		flip(&p.lossy)
	default:
		w.send(1 + w.dice.IntN(30))
	}
}
