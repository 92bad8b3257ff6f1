package consume_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// contendedBacklog is a topic on DynamoDB whose one segment has a backlog.
type contendedBacklog struct {
	*consumetest.Fixture
	m   *catalog.Map
	seg *record.Segment
	// held has the messages that contend has claimed.
	held []consumetest.Received
}

func orderByKey(s *record.Subscription) { s.Ordering = record.OrderingKey }

func newContendedBacklog(t *testing.T, plan *fault.Plan, change func(*record.Subscription), bodies string) *contendedBacklog {
	b := &contendedBacklog{Fixture: consumetest.New(t, consumetest.Options{Plan: plan, RealTime: true, Change: onDynamoDB})}
	b.m = b.CreateTopic("a", 1, func(_ *record.Topic, s *record.Subscription) {
		if change != nil {
			change(s)
		}
	})
	b.seg = b.m.Open[0]
	b.AddKeys(b.seg, true, bodies)
	return b
}

// withDistribution runs a test after a claim has distributed the beginning of a backlog.
func withDistribution(t *testing.T, change func(*record.Subscription), bodies string, test func(*testing.T, *contendedBacklog)) {
	faketime.Test(t, func(t *testing.T) {
		b := newContendedBacklog(t, nil, change, bodies)
		b.Must(b.contend())
		if b.state() != record.DistributionWritten {
			t.Fatalf("no distribution: %+v", b.Cursor(b.m, b.seg))
		}
		test(t, b)
		b.WantValidCursors(b.m)
	})
}

// contend claims one message in a process that loses its first three updates to another, which then has eight claims.
func (b *contendedBacklog) contend() error {
	other, losses := consume.New(b.DepsOn(b.Bare, b.Objects)), 0
	claim := func(s *consume.Service) error {
		got, err := s.Claim(b.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1})
		b.held = append(b.held, consumetest.Messages(b.T, got.Deliveries)...)
		return err
	}
	for range 5 {
		b.Must(claim(other))
	}
	return claim(processOnDynamoDB(b.Fixture, consumetest.RacedStore{Store: b.Meta, Before: func() {
		if losses < 3 {
			losses++
			b.Must(claim(other))
		}
	}}))
}

func (b *contendedBacklog) state() record.DistributionState {
	if cur := b.Cursor(b.m, b.seg); cur != nil {
		return cur.Leaves.Distribution.State
	}
	return 0
}

// claimAll claims without acknowledging until several claims in a row are empty.
func (b *contendedBacklog) claimAll(size int) (all []consumetest.Received) {
	for empty := 0; empty < 3; empty++ {
		b.Advance(10 * time.Millisecond)
		if got := b.Claim("a", size); len(got) > 0 {
			all, empty = append(all, got...), 0
		}
	}
	return all
}

func wantEachOffsetOnce(t *testing.T, got []consumetest.Received, end queue.Offset) {
	t.Helper()
	if offsets := slices.Sorted(slices.Values(consumetest.Offsets(got))); !slices.Equal(offsets, consumetest.Span(0, end)) {
		t.Fatalf("claimed %d messages, want each of %d once", len(offsets), end)
	}
}

func TestDistributedBacklogIsDeliveredOnce(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*record.Subscription)
		body   string
	}{
		"unordered":    {nil, "-#"},
		"ordered":      {orderByKey, "#key"},
		"a fair flood": {func(s *record.Subscription) { s.Fair = true }, "noisy#"},
	} {
		t.Run(name, func(t *testing.T) {
			withDistribution(t, c.change, eachKey(3000, c.body), func(t *testing.T, b *contendedBacklog) {
				first := b.Cursor(b.m, b.seg).Leaves
				all := slices.Concat(b.held, b.claimAll(8))
				wantEachOffsetOnce(t, all, 3000)
				if slices.ContainsFunc(all, func(m consumetest.Received) bool { return m.Attempt != 1 }) {
					t.Error("a distribution has counted as a delivery")
				}
				if last := b.Cursor(b.m, b.seg).Leaves; last.End != 3000 || last.Distribution.At == first.Distribution.At {
					t.Errorf("the leaves went from %+v to %+v, want further distributions up to the end", first, last)
				}
				b.Restart()
				for some := range slices.Chunk(all, 100) {
					b.Ack("a", some)
				}
				b.Advance(time.Hour)
				wantCount(t, "after the acks", b.claimAll(8), 0)
				if l := b.Cursor(b.m, b.seg).Leaves; l.End != 0 || l.Distribution.State != 0 {
					t.Errorf("the finished cursor still has the leaves %+v", l)
				}
			})
		})
	}
}

func TestContentionDistributesOnlyWhereItHelps(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*record.Subscription)
		bodies string
		want   record.DistributionState
	}{
		"a short backlog":       {nil, eachKey(71, "-#"), 0},
		"just long enough":      {nil, eachKey(72, "-#"), record.DistributionWritten},
		"a low in-flight limit": {func(s *record.Subscription) { s.MaxInFlight = 100 }, eachKey(500, "-#"), 0},
		"a limit per key":       {func(s *record.Subscription) { s.MaxInFlightPerKey = 2 }, eachKey(500, "#key"), record.DistributionWritten},
		"a limit for few keys":  {func(s *record.Subscription) { s.MaxInFlightPerKey = 2 }, strings.Repeat(eachKey(5, "#key"), 50), record.DistributionUnsharded},
		"few keys":              {orderByKey, strings.Repeat(eachKey(10, "#key"), 50), record.DistributionUnsharded},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				b := newContendedBacklog(t, nil, c.change, c.bodies)
				b.Must(b.contend())
				wantCount(t, "both processes", b.held, 9)
				if got := b.state(); got != c.want {
					t.Errorf("the state of the distribution is %d, want %d", got, c.want)
				}
			})
		})
	}
}

func TestSortsContinueIfTheyAdmitManyKeys(t *testing.T) {
	const inFlight = 250
	for freeKeys, want := range map[int]record.DistributionState{20: record.DistributionUnsharded, 100: record.DistributionWritten} {
		faketime.Test(t, func(t *testing.T) {
			b := newContendedBacklog(t, nil, orderByKey, strings.Repeat(eachKey(inFlight+freeKeys, "#key"), 3))
			for range inFlight / 50 {
				wantCount(t, "the first jobs", b.Claim("a", 50), 50)
			}
			b.Must(b.contend())
			if got := b.state(); got != want {
				t.Errorf("with %d free keys, the state of the distribution is %d, want %d", freeKeys, got, want)
			}
			wantCount(t, "the free keys", slices.Concat(b.held, b.claimAll(1)), freeKeys)
			b.WantValidCursors(b.m)
		})
	}
}

func TestLargeClaimsPreventADistribution(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := newContendedBacklog(t, nil, nil, eachKey(500, "-#"))
		b.Claim("a", 65)
		b.Must(b.contend())
		if got := b.state(); got != 0 {
			t.Errorf("the state of the distribution is %d, want none", got)
		}
	})
}

func TestStoreCallsInADistribution(t *testing.T) {
	for name, change := range map[string]func(*record.Subscription){"unordered": nil, "ordered": orderByKey} {
		t.Run(name, func(t *testing.T) {
			// A leaf's last messages take further calls. Claims choose their leaves at random, so each must have enough for all of them.
			withDistribution(t, change, eachKey(600, "#key"), func(_ *testing.T, b *contendedBacklog) {
				got := b.Claim("a", 1) // caches the batch
				b.WantOps("claim", "get cursor 1, get head 1, query cursor 1, query due 1, take 1", func() { got = b.Claim("a", 1) })
				b.WantOps("claim with an ack", "get cursor 1, get head 1, query cursor 1, take 1", func() {
					got = b.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 2, Ack: consumetest.Receipts(got)})
				})
				b.WantOps("ack", "query cursor 1, settle 1", func() { b.Ack("a", got[:1]) })
				b.WantOps("release", "get cursor 1, query cursor 1, take 1", func() { b.Release("a", got[1:], consumetest.FailFor(time.Second, "")) })
			})
		})
	}
}

func TestReleaseIndexesALeafThatHasJustRunOut(t *testing.T) {
	withDistribution(t, nil, eachKey(100, "-#"), func(t *testing.T, b *contendedBacklog) {
		failed := b.Claim("a", 1)
		s := processOnDynamoDB(b.Fixture, consumetest.RacedStore{Store: b.Meta, Before: func() { b.claimAll(50) }})
		errs, err := s.Release(t.Context(), "a", "sub", consumetest.Receipts(failed), consumetest.FailFor(time.Second, ""))
		b.WantNoErrors("release", errs, err)
		b.Advance(time.Second)
		consumetest.WantOffsets(t, "the retry", b.claimAll(50), failed[0].Offset)
	})
}

func TestInFlightLimitHoldsInADistribution(t *testing.T) {
	withDistribution(t, func(s *record.Subscription) { s.MaxInFlight = 200 }, eachKey(2000, "-#"), func(t *testing.T, b *contendedBacklog) {
		for range 2 {
			for {
				b.Advance(10 * time.Millisecond)
				got, err := b.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 3})
				b.held = append(b.held, consumetest.Messages(t, got.Deliveries)...)
				if err != nil || len(b.held) > 200 {
					teststore.WantCode(t, err, queue.CodeTooManyInFlight)
					break
				}
			}
			wantCount(t, "at the limit", b.held, 200)
			b.Ack("a", b.held[:50])
			b.held = b.held[50:]
		}
	})
}

func TestFailingMessagesDoNotStarveADistributedBacklog(t *testing.T) {
	withDistribution(t, nil, eachKey(250, strings.Repeat("good ", 15)+"poison"), func(t *testing.T, b *contendedBacklog) {
		done, got := 0, b.held
		for claims := 0; done < 250*15; claims++ {
			if claims == 1500 {
				t.Fatalf("only %d healthy messages are done", done)
			}
			for i, m := range got {
				if m.Body == "poison" {
					b.Release("a", got[i:i+1], consumetest.FailFor(0, ""))
				} else {
					b.Ack("a", got[i:i+1])
					done++
				}
			}
			b.Advance(5 * time.Millisecond)
			got = b.Claim("a", 8)
		}
	})
}

func TestQuietKeyPassesADistributedFlood(t *testing.T) {
	withDistribution(t, func(s *record.Subscription) { s.Fair = true }, eachKey(3000, "noisy#"), func(t *testing.T, b *contendedBacklog) {
		b.AddKeys(b.seg, false, "quiet")
		b.Advance(100 * time.Millisecond)
		if got := b.Claim("a", 10); !slices.ContainsFunc(got, func(m consumetest.Received) bool { return m.Body == "quiet" }) {
			t.Errorf("the first claim has only the offsets %v", consumetest.Offsets(got))
		}
	})
}

func TestDistributedKeyBlocksItsLaterMessages(t *testing.T) {
	for name, addLater := range map[string]func(b *contendedBacklog, body string){
		"in the first record": func(b *contendedBacklog, body string) { b.AddKeys(b.seg, true, body+" other") },
		"in a chain":          func(b *contendedBacklog, body string) { b.AddKeys(b.seg, true, strings.Repeat(body+" ", 1100)+"other") },
		"in a successor": func(b *contendedBacklog, body string) {
			b.AddKeys(publish(b.Fixture, splitSegment(b.Fixture, b.m, b.seg)).Open[0], true, body+" other")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withDistribution(t, orderByKey, eachKey(100, "#key"), func(t *testing.T, b *contendedBacklog) {
				stuck := b.Claim("a", 1)
				b.Ack("a", slices.Concat(b.held, b.claimAll(50)))
				later := stuck[0].Body + "2"
				addLater(b, later)
				b.Advance(cursors.DistributionTime)
				b.WantClaim("beside the distributed message", 10, "other")
				wantCount(t, "behind it", b.claimAll(10), 0)
				b.Ack("a", stuck)
				b.WantClaim("after its ack", 1, later)
			})
		})
	}
}

func TestOnlyTheFirstMessageOfAKeyIsDistributed(t *testing.T) {
	withDistribution(t, orderByKey, eachKey(75, "#akey1 #bkey1 #ckey1 #dkey1 #akey2")+eachKey(75, "#bkey2 #ckey2 #dkey2"), func(t *testing.T, b *contendedBacklog) {
		for _, suffix := range []string{"1", "2"} {
			got := slices.Concat(b.held, b.claimAll(2))
			wantCount(t, "messages number "+suffix, slices.DeleteFunc(slices.Clone(got), func(m consumetest.Received) bool {
				return !strings.HasSuffix(m.Body, suffix)
			}), 300)
			wantCount(t, "all messages", got, 300)
			b.Ack("a", got)
			b.held = nil
		}
	})
}

func TestAckFollowsADistributedMessageToItsChain(t *testing.T) {
	withDistribution(t, orderByKey, eachKey(100, "#key"), func(t *testing.T, b *contendedBacklog) {
		all := b.claimAll(50)
		moved, later := all[:1], all[0].Body+"2"
		b.AddKeys(b.seg, true, strings.Repeat(later+" ", 1100)+"other")
		b.Advance(cursors.DistributionTime)
		writes := 0
		s := processOnDynamoDB(b.Fixture, consumetest.RacedStore{Store: b.Meta, Before: func() {
			writes++
			if writes == 2 { // the first goes to the first record
				b.WantClaim("the claim that creates the chain", 10, "other")
			}
		}})
		errs, err := s.Ack(t.Context(), "a", "sub", consumetest.Receipts(moved))
		b.WantNoErrors("ack", errs, err)
		b.WantClaim("after the ack", 1, later)
	})
}

func TestKeysThatKeepFailingLeaveTheDistributedLeaves(t *testing.T) {
	withDistribution(t, orderByKey, eachKey(100, "#key"), func(t *testing.T, b *contendedBacklog) {
		failed := b.Claim("a", 1)
		b.Release("a", failed, consumetest.FailFor(time.Hour, ""))
		b.Ack("a", slices.Concat(b.held, b.claimAll(50)))
		b.Advance(cursors.DistributionTime)
		b.AddKeys(b.seg, true, failed[0].Body+"2 other")
		b.Ack("a", b.WantClaim("a further claim", 10, "other"))
		if left := b.QueryAll(b.Cursor(b.m, b.seg).Key().PK + string(record.ShardAt(0))); len(left) != 0 {
			t.Errorf("%d leaves are left in the shard", len(left))
		}
		b.Advance(time.Hour)
		b.WantClaim("the retry", 10, failed[0].Body)
	})
}

func TestClaimsWaitForADistributionOnlyDuringItsLease(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := newContendedBacklog(t, nil, nil, eachKey(100, "-#"))
		b.Claim("a", 1)
		b.Must(b.Service.Cursors.SetDistribution(t.Context(), b.Cursor(b.m, b.seg), record.DistributionBegun))
		if got, err := b.Service.Claim(t.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub"}); err != nil || !got.More {
			t.Errorf("during the lease, claim = %+v, %v; want More", got, err)
		}
		if got, took := b.LongPoll("a"); len(got) == 0 || took > 2*cursors.DistributionLease {
			t.Errorf("a long poll got %d messages after %v", len(got), took)
		}
	})
}

func TestDistributionLosesNothingAfterAFault(t *testing.T) {
	for name, change := range map[string]func(*record.Subscription){"unordered": nil, "ordered": orderByKey} {
		t.Run(name, func(t *testing.T) {
			consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				b := newContendedBacklog(t, plan, change, eachKey(75, "#key"))
				_ = b.contend()
				b.WantValidCursors(b.m)
				b.UseBareProcess()
				b.Advance(time.Hour)
				wantEachOffsetOnce(t, b.claimAll(100), 75)
			})
		})
	}
}
