package consume_test

import (
	"bytes"
	"cmp"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// failover is a system whose subscription "sub" of topic "a" finished the offsets 0 and 1 an hour ago.
type failover struct{ *testsys.System }

func simulateFailover(t *testing.T, cfg topics.SubscriptionConfig, test func(f failover)) {
	testsys.Simulate(t, system.Deps{MaxCursorBytes: 1000}, func(s *testsys.System) { // with a server's size, a few hundred keys get no leaves
		f := failover{s}
		cfg.VisibilityTimeout = 3 * time.Hour
		f.CreateTopic("a", topics.Config{})
		f.Subscribe("a", "sub", cfg)
		f.send(2)
		f.Ack("a", "sub", f.claimEach(2)...)
		f.Advance(time.Hour)
		test(f)
	})
}

func (f failover) send(n int) {
	f.Send("a", slices.Repeat([]produce.Message{{Body: []byte("m")}}, n)...)
}

// claimEach claims n messages, one at a time.
func (f failover) claimEach(n int) (receipts []queue.Receipt) {
	for range n {
		receipts = append(receipts, testsys.Receipts(f.Claim("a", "sub", 1))[0])
	}
	return receipts
}

func (f failover) sub() *record.Subscription {
	sub, err := f.Topics.Subscription(f.T.Context(), "a", "sub")
	f.Must(err)
	return sub
}

func (f failover) cursorPK() string { return record.CursorPK(f.sub().ID, f.Topic("a").Open[0].ID) }

// lose undoes what writes does to the first open segment and to other partitions, and restarts the process.
func (f failover) lose(writes func(), others ...string) {
	read := func() (items []meta.Item) {
		for _, pk := range append(others, record.HeadPK(f.Topic("a").Open[0].ID)) {
			items = append(items, f.QueryAll(pk)...)
		}
		return items
	}
	before := read()
	writes()
	for _, item := range read() {
		f.Must(f.Records.Apply(f.T.Context(), meta.Delete{Key: item.Record.Key(), Kind: item.Record.Kind()}))
	}
	for _, item := range before {
		f.PutRecord(item.Record)
	}
	f.Restart()
}

// claimLost leaves claims of n messages that the segment does not have.
func (f failover) claimLost(n int) (receipts []queue.Receipt) {
	f.lose(func() {
		f.send(n)
		receipts = f.claimEach(n)
	})
	return receipts
}

func (f failover) wantClaim(p *testsys.Process, want ...queue.Offset) []consumetest.Received {
	f.T.Helper()
	got := consumetest.Messages(f.T, p.Claim("a", "sub", 1000).Deliveries)
	consumetest.WantOffsets(f.T, "claim", got, want...)
	return got
}

func (f failover) wantLeaves() {
	f.T.Helper()
	if len(f.QueryAll(f.cursorPK())) == 1 {
		f.T.Fatal("the cursor has no leaves")
	}
}

// wantRejected checks that no action accepts any of the receipts.
func (f failover) wantRejected(receipts []queue.Receipt) {
	f.T.Helper()
	check := func(errs []error, err error) {
		f.T.Helper()
		f.Must(err)
		for i := range receipts {
			teststore.WantCode(f.T, errs[i], queue.CodeClaimLost)
		}
	}
	ctx := f.T.Context()
	check(f.Consume.Extend(ctx, "a", "sub", receipts, time.Minute))
	check(f.Consume.Expire(ctx, "a", "sub", receipts))
	check(f.Consume.Release(ctx, "a", "sub", receipts, consume.ReleaseOptions{}))
	check(f.Consume.Ack(ctx, "a", "sub", receipts))
}

func TestClaimRepairsCursorBeyondHead(t *testing.T) {
	for name, tc := range map[string]struct {
		cfg             topics.SubscriptionConfig
		leaves, atOwner bool
	}{
		"first record": {},
		"leaves":       {leaves: true},
		"chains":       {cfg: topics.SubscriptionConfig{Ordering: record.OrderingKey}, leaves: true},
		"at the owner": {atOwner: true},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFailover(t, tc.cfg, func(f failover) {
				count := 6
				if tc.leaves {
					count = 300
				}
				lost := f.claimLost(count)
				if tc.leaves {
					f.wantLeaves()
				}
				f.send(3)
				f.Ack("a", "sub", lost[0])
				f.Must(f.Consume.Release(f.T.Context(), "a", "sub", lost[1:2], consumetest.FailFor(9*time.Hour, "")))
				f.Advance(time.Hour)
				var log bytes.Buffer
				f.Restart(func(d *system.Deps) { d.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
				p := f.Process
				if tc.atOwner {
					p = newSender(f.System)
				}
				got := f.wantClaim(p, 2, 3, 4)
				f.wantRejected(lost[:6])
				f.Ack("a", "sub", consumetest.Receipts(got)...)
				f.send(count)
				f.wantClaim(p, consumetest.Span(5, queue.Offset(5+count))...)
				if strings.Count(log.String(), "end=5 redelivered_from=2") != 1 {
					f.T.Errorf("want one repair in the log:\n%s", &log)
				}
			})
		})
	}
}

func TestRepairKeepsEarlierUnfinishedMessages(t *testing.T) {
	for name, tc := range map[string]struct {
		lost int
		want []queue.Offset
	}{"first record": {2, []queue.Offset{2}}, "leaves": {100, []queue.Offset{2, 3}}} {
		t.Run(name, func(t *testing.T) {
			simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
				f.send(2)
				earlier := f.claimEach(2)
				f.Ack("a", "sub", earlier[1])
				f.Advance(time.Hour)
				f.claimLost(tc.lost)
				f.Claim("a", "sub", 10)
				f.wantRejected(earlier[:1])
				f.Advance(4 * time.Hour)
				for _, off := range tc.want { // expired claims return one message at a time
					f.wantClaim(f.Process, off)
				}
				f.wantClaim(f.Process)
			})
		})
	}
}

func TestRepairKeepsClaimsOfOtherSegments(t *testing.T) {
	simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
		f.send(2)
		held := f.claimEach(2)
		f.Ack("a", "sub", held[1])
		f.Must(f.Scale.Split(f.T.Context(), scale.SplitRequest{Topic: "a", Segment: held[0].Segment}))
		f.Restart()
		for _, seg := range f.Topic("a").Open {
			f.PutRecord(&record.Cursor{Subscription: f.sub().ID, Segment: seg.ID, Committed: 9, Next: 9})
		}
		f.send(1)
		f.wantClaim(f.Process, 0)
		f.Ack("a", "sub", held[0])
		if found := f.Fsck(); len(found) > 0 {
			f.T.Errorf("fsck found %q", found)
		}
	})
}

func TestRepairOfStartPosition(t *testing.T) {
	seekToEnd := func(f failover) {
		f.send(3)
		f.Must(f.Topics.Seek(f.T.Context(), "a", "sub", topics.Start{Kind: topics.StartLatest}))
	}
	t.Run("beyond the head", func(t *testing.T) {
		simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
			f.lose(func() { seekToEnd(f) })
			f.send(1)
			f.wantClaim(f.Process, 2)
		})
	})
	t.Run("limits the replay", func(t *testing.T) {
		simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
			seekToEnd(f)
			f.claimLost(3)
			f.send(1)
			f.wantClaim(f.Process, 5)
		})
	})
}

func TestRepairIgnoresCursorThatIsNotAhead(t *testing.T) {
	simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
		m, sub := f.Topic("a"), f.sub()
		f.WantOps("confirmation", "get cursor 1, get head 1", func() {
			if got, err := f.Topics.RepairCursors(f.T.Context(), m, sub, m.Open[0]); got.Moved || err != nil {
				f.T.Errorf("got %+v and error %v, want no repair", got, err)
			}
		})
	})
}

func TestRepairIgnoresCursorAtTruncation(t *testing.T) {
	simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
		// A repair could not help here: the next claim would follow the truncation again.
		f.lose(func() {
			f.send(3)
			f.Must(f.Delay.Purge(f.T.Context(), "a"))
		})
		id := f.sub().ID
		f.PutRecord(&record.Cursor{Subscription: id, Segment: f.Topic("a").Open[0].ID, Committed: 5, Next: 5})
		f.wantClaim(f.Process)
		if f.sub().ID != id {
			f.T.Error("the subscription was moved")
		}
	})
}

func TestLongPollRepairsCursorBeforeHandoff(t *testing.T) {
	simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
		f.claimLost(3)
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() {
			time.Sleep(time.Millisecond)
			f.send(5) // the head overtakes the old cursor
		})
		got, err := f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 10, Wait: time.Second})
		f.Must(err)
		consumetest.WantOffsets(f.T, "poll", consumetest.Messages(f.T, got.Deliveries), consumetest.Span(2, 7)...)
	})
}

func TestConcurrentRepairsMoveSubscriptionOnce(t *testing.T) {
	simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
		f.claimLost(3)
		f.send(1)
		race := sync.OnceFunc(func() { f.wantClaim(f.Process, 2) })
		f.wantClaim(f.NewProcess(testsys.WithMeta(consumetest.RacedStore{Store: f.Stores.Meta, Before: race})))
	})
}

func TestRepairSurvivesEachFault(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateFailover(t, topics.SubscriptionConfig{}, func(f failover) {
			f.Ack("a", "sub", f.claimLost(3)...)
			f.send(1)
			_, err := f.NewProcess(testsys.WithFaults(plan)).Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"})
			if err != nil && !queue.Retryable(err) {
				f.T.Errorf("got %v, want an error that can be retried", err)
			}
			f.Advance(4 * time.Hour)
			f.wantClaim(f.NewProcess(), 2)
		})
	})
}

func TestReceiptOfLostClaimDoesNotAffectNewMessage(t *testing.T) {
	for name, tc := range map[string]struct {
		cfg        topics.SubscriptionConfig
		withLeaves int
	}{
		"first record": {},
		"leaves":       {withLeaves: 100},
		"chains":       {topics.SubscriptionConfig{Ordering: record.OrderingKey}, 300},
	} {
		t.Run(name, func(t *testing.T) {
			simulateFailover(t, tc.cfg, func(f failover) {
				var lost []queue.Receipt
				f.lose(func() {
					f.send(3)
					lost = f.claimEach(3)
				}, f.cursorPK())
				count, id := cmp.Or(tc.withLeaves, 3), f.sub().ID
				f.wantRejected(lost) // beyond the head
				f.send(count)
				f.wantRejected(lost) // not claimed yet
				current := f.claimEach(count)
				if tc.withLeaves > 0 {
					f.wantLeaves()
				}
				f.wantRejected(lost) // in flight
				f.Must(f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", Ack: lost}))
				f.Must(newSender(f.System).Consume.Ack(f.T.Context(), "a", "sub", lost))
				f.Advance(time.Hour)
				f.wantClaim(f.Process)
				f.Must(f.Consume.Release(f.T.Context(), "a", "sub", current[:1], consume.ReleaseOptions{}))
				f.Advance(4 * time.Hour)
				f.wantRejected(lost) // released or expired
				if st, err := f.Backlog.Status(f.T.Context(), "a", "sub"); err != nil || st.Ready != uint64(count) || f.sub().ID != id {
					f.T.Errorf("got %+v and error %v, want %d ready messages and no repair", st, err, count)
				}
			})
		})
	}
}
