package engine

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// oneOfEachKey has the round-robin subscriptions whose claims take one message of each key.
func oneOfEachKey() map[string]topics.SubscriptionConfig {
	return map[string]topics.SubscriptionConfig{
		"rate":          {RateLimitPerKey: perSecond(1, 1)},
		"ordered rate":  {RateLimitPerKey: perSecond(1, 1), Ordering: record.OrderingKey},
		"both limits":   {RateLimitPerKey: perSecond(1, 1), RateLimit: perSecond(500, 500)},
		"one in flight": {MaxInFlightPerKey: 1},
	}
}

// sendToChains sends messages, and moves them to the chains of their keys, which are all due at once. It writes the records itself, so
// that the tests do not depend on when claims move keys.
func (f *rateFixture) sendToChains(keys, each int) {
	f.send(keys*each, customers(keys)...)
	ctx, store, m := f.T.Context(), f.Consume.Cursors, f.Topic("jobs")
	sub, seg := m.Subscriptions["workers"], m.Open[0]
	all := record.OffsetRange{Hi: queue.Offset(keys * each)}
	first := &record.Cursor{Subscription: sub.ID, Segment: seg.ID, Next: all.Hi, Retries: []record.Retry{{OffsetRange: all}}}
	f.PutRecord(first)
	chains := make(map[record.Chain][]record.OffsetRange)
	for off := range all.Hi {
		chain, err := store.ChainAt(ctx, cursors.LeafSearch{Map: m, Subscription: sub, Segment: seg}, off)
		f.Must(err)
		chains[chain] = append(chains[chain], record.OffsetRange{Lo: off, Hi: off + 1})
	}
	update, leaves := first.SplitKeys(chains, 4000)
	f.Must(f.Records.Apply(ctx, update))
	for _, leaf := range leaves {
		f.PutRecord(leaf)
		f.PutRecord(record.NewLeafDue(leaf, 1))
		f.PutRecord(&record.ChainMark{Subscription: sub.ID, Segment: seg.ID, Chain: leaf.Chain()})
	}
}

// beforeWrites restarts the process with a store that calls before ahead of each commit.
func (f *rateFixture) beforeWrites(before func(), options ...testsys.Option) {
	f.Restart(append(options, testsys.WithMeta(consumetest.RacedStore{Store: f.Stores.Meta, Before: before}))...)
}

// wantNoChains checks that claims have deleted all records of the cursor but the first.
func (f *rateFixture) wantNoChains() {
	m := f.Topic("jobs")
	if items := f.QueryAll(record.CursorPK(m.Subscriptions["workers"].ID, m.Open[0].ID)); len(items) != 1 {
		f.t.Errorf("the cursor has %d records, want 1", len(items))
	}
}

func TestChainsShareCommits(t *testing.T) {
	// Each entry has the commits of a claim and of its ack, for three rounds. The last round empties the chains.
	for _, tc := range []struct {
		kind string
		keys int
		want string
	}{
		{"rate", 10, "3+1 3+1 3+3"},
		{"rate", 100, "5+1 5+1 5+3"},
		{"ordered rate", 100, "5+2 5+2 5+3"},
		{"both limits", 100, "6+1 6+1 6+3"},
		{"one in flight", 100, "4+2 4+2 4+3"},
	} {
		simulateRate(t, 1, oneOfEachKey()[tc.kind], func(f *rateFixture) {
			f.sendToChains(tc.keys, 3)
			var commits atomic.Int64
			f.beforeWrites(func() { commits.Add(1) })
			var got []string
			for range 3 {
				messages := f.wantClaim(tc.kind, tc.keys)
				claim := commits.Swap(0)
				f.Ack("jobs", "workers", consumetest.Receipts(messages)...)
				got = append(got, fmt.Sprintf("%d+%d", claim, commits.Swap(0)))
				time.Sleep(time.Second)
			}
			if got := strings.Join(got, " "); got != tc.want {
				t.Errorf("%s with %d keys: got %s commits, want %s", tc.kind, tc.keys, got, tc.want)
			}
			time.Sleep(time.Minute)
			f.wantClaim("the end", 0)
			f.wantClaim("the end", 0)
			f.wantNoChains()
		})
	}
}

// DynamoDB bills a transaction twice, so only the claims that need one for their tokens share it.
func TestChainsSaveWriteUnits(t *testing.T) {
	for kind, want := range map[string][2]string{
		"rate": {
			"delete due 20, get all 5, get cursor 1, get head 1, get payload 1, put due 20, put rate_buckets 20, " +
				"query cursor 20, query due 1, take 21, transact 2",
			"get cursor 1, query cursor 20, settle 20",
		},
		"one in flight": {
			"delete due 20, get cursor 1, get head 1, get payload 1, put due 20, query cursor 20, query due 1, take 21",
			"get cursor 1, put due 20, query cursor 20, settle 20",
		},
	} {
		simulateRate(t, 1, oneOfEachKey()[kind], func(f *rateFixture) {
			f.sendToChains(20, 3)
			f.Restart(func(d *system.Deps) { d.Profile.TuneForDynamoDB = true })
			f.Topic("jobs")
			var messages []consumetest.Received
			f.WantOps(kind+": a claim", want[0], func() { messages = f.wantClaim(kind, 20) })
			f.WantOps(kind+": an ack", want[1], func() { f.Ack("jobs", "workers", consumetest.Receipts(messages)...) })
		})
	}
}

// Four consumers compete for 1,000 keys, and each commit takes 2 ms.
func TestRateLimitOfAThousandKeysIsReached_Slow(t *testing.T) {
	const keys, seconds = 1000, 10
	limit := perSecond(1, 1)
	simulateRate(t, 1, topics.SubscriptionConfig{RateLimitPerKey: limit, VisibilityTimeout: 10 * time.Minute}, func(f *rateFixture) {
		f.sendToChains(keys, seconds+4)
		for range keys { // each key gets its tokens in another millisecond, so that no two are due together by chance
			f.Ack("jobs", "workers", consumetest.Receipts(f.claim(1))...)
			time.Sleep(time.Millisecond)
		}
		var commits atomic.Int64
		f.beforeWrites(func() { commits.Add(1); time.Sleep(2 * time.Millisecond) })
		work := func(d time.Duration) {
			end := time.Now().Add(d)
			var wg sync.WaitGroup
			for range 4 {
				wg.Go(func() {
					for time.Now().Before(end) {
						req := consume.ClaimRequest{Topic: "jobs", Subscription: "workers", MaxMessages: 100, Wait: min(time.Second, time.Until(end))}
						claimed, err := f.Consume.Claim(f.T.Context(), req)
						if err != nil {
							t.Error(err)
							return
						}
						f.note(consumetest.Messages(f.T, claimed.Deliveries))
						if len(claimed.Deliveries) > 0 {
							f.Ack("jobs", "workers", testsys.Receipts(claimed)...)
						}
					}
				})
			}
			wg.Wait()
		}
		work(time.Second)
		clear(f.deliveries)
		commits.Store(0)
		work(seconds * time.Second)
		f.wantRate("", perSecond(keys, keys), seconds*time.Second, 0)
		for _, key := range customers(keys) {
			f.wantRate(key, limit, (seconds-1)*time.Second, 20*time.Millisecond) // a key's last turn may fall just after the end
		}
		n := len(f.deliveries[""])
		t.Logf("%d deliveries, %d commits", n, commits.Load())
		if n < 10*int(commits.Load()) {
			t.Error("a commit serves fewer than ten deliveries")
		}
	})
}

// Another process takes some of the chains just before each of the first transactions of a claim.
func TestClaimOfChainsLosesARace(t *testing.T) {
	for kind, cfg := range oneOfEachKey() {
		for races := 1; races <= 3; races++ {
			simulateRate(t, 1, cfg, func(f *rateFixture) {
				f.sendToChains(20, 2)
				rival, left := f.NewProcess(), races
				f.beforeWrites(func() {
					left--
					if left >= 0 {
						f.note(consumetest.Messages(f.T, rival.Claim("jobs", "workers", 3).Deliveries))
					}
				})
				f.note(f.wantClaim(kind, 20-3*races))
				for _, key := range customers(20) {
					if n := len(f.deliveries[key]); n != 1 {
						t.Errorf("%s, %d races: %s got %d messages, want 1", kind, races, key, n)
					}
				}
			})
		}
	}
}

// One receipt's claim has been taken over, and another one's is extended just before the shared update.
func TestAckOfChainsReportsEachReceipt(t *testing.T) {
	simulateRate(t, 1, topics.SubscriptionConfig{MaxInFlightPerKey: 1, VisibilityTimeout: time.Minute}, func(f *rateFixture) {
		ctx := f.T.Context()
		f.sendToChains(10, 2)
		var race func()
		f.beforeWrites(func() {
			if once := race; once != nil {
				race = nil
				once()
			}
		})
		receipts, rival := consumetest.Receipts(f.wantClaim("the first messages", 10)), f.NewProcess()
		f.Must(rival.Consume.Release(ctx, "jobs", "workers", receipts[2:3], consume.ReleaseOptions{Uncounted: true}))
		rival.Claim("jobs", "workers", 1)
		race = func() { f.Must(rival.Consume.Extend(ctx, "jobs", "workers", receipts[5:6], time.Hour)) }
		errs, err := f.Consume.Ack(ctx, "jobs", "workers", append(receipts, receipts[7]))
		f.Must(err)
		for i, err := range errs {
			if lost := queue.CodeOf(err) == queue.CodeClaimLost; lost != (i == 2) || !lost && err != nil {
				t.Errorf("receipt %d: got %v", i, err)
			}
		}
		f.wantClaim("the second messages", 9)
	})
}

// Whichever store call fails, every message is delivered, none after its ack, and no record is left over.
func TestChainsSurviveEachFault(t *testing.T) {
	for _, kind := range []string{"rate", "one in flight"} {
		t.Run(kind, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				simulateRate(t, 1, oneOfEachKey()[kind], func(f *rateFixture) { chainsUnderFaults(f, plan) })
			})
		})
	}
}

func chainsUnderFaults(f *rateFixture, plan *fault.Plan) {
	const keys, each = 3, 2
	f.sendToChains(keys, each)
	delivered, acked := make(map[queue.Offset]bool), make(map[queue.Offset]bool)
	round := func(ctx context.Context, p *testsys.Process) {
		claimed, _ := p.Consume.Claim(ctx, consume.ClaimRequest{Topic: "jobs", Subscription: "workers", MaxMessages: 10})
		messages := consumetest.Messages(f.T, claimed.Deliveries)
		if len(messages) == 0 {
			return
		}
		errs, err := p.Consume.Ack(ctx, "jobs", "workers", consumetest.Receipts(messages))
		for i, m := range messages {
			if acked[m.Offset] || slices.ContainsFunc(messages[:i], func(other consumetest.Received) bool { return other.Body == m.Body }) {
				f.t.Errorf("offset %d was delivered after its ack, or with another message of its key", m.Offset)
			}
			delivered[m.Offset], acked[m.Offset] = true, err == nil && errs[i] == nil
		}
	}
	faulty := f.NewProcess(func(d *system.Deps) { d.Meta = fault.Meta(d.Meta, plan) })
	for range each {
		round(f.T.Context(), faulty)
		time.Sleep(time.Second)
	}
	plan.Release()
	for range each + 3 {
		time.Sleep(time.Hour)
		round(f.T.Context(), f.Process)
	}
	if len(delivered) != keys*each {
		f.t.Errorf("%d messages were delivered, want %d", len(delivered), keys*each)
	}
	f.wantNoChains()
}

// The response of the shared transaction is lost. The claim finds out that it took effect, or reverts it if the caller has left.
func TestClaimOfChainsLosesItsResponse(t *testing.T) {
	for _, canceled := range []bool{false, true} {
		simulateRate(t, 1, oneOfEachKey()["one in flight"], func(f *rateFixture) {
			f.sendToChains(10, 2)
			ctx, cancel := context.WithCancel(f.T.Context())
			defer cancel()
			var writes atomic.Int64
			p := f.NewProcess(testsys.WithMeta(consumetest.RacedStore{Store: f.Stores.Meta, After: func() bool {
				if canceled {
					cancel()
				}
				return writes.Add(1) == 1
			}}))
			claimed, err := p.Consume.Claim(ctx, consume.ClaimRequest{Topic: "jobs", Subscription: "workers", MaxMessages: 100})
			messages := consumetest.Messages(f.T, claimed.Deliveries)
			if canceled && queue.Is(err, queue.KindCanceled) {
				messages, err = f.claim(100), nil
			}
			f.note(messages)
			if err != nil || len(messages) != 10 {
				t.Errorf("canceled %v: got %d messages and error %v, want 10", canceled, len(messages), err)
			}
		})
	}
}
