package consume_test

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// eachKeyedTrigger is eachKeyedKind for a subscription with a trigger.
func eachKeyedTrigger(t *testing.T, test func(*testing.T, func(*record.Subscription))) {
	eachKeyedKind(t, func(t *testing.T, change func(*record.Subscription)) {
		test(t, func(s *record.Subscription) {
			change(s)
			s.Trigger, s.MaxInFlightPerKey = &record.Trigger{ID: "trigger"}, 1 // as with batches of one message
		})
	})
}

// refill returns a request that acknowledges jobs, and claims as many.
func refill(done []consumetest.Received) consume.ClaimRequest {
	return consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: len(done), Ack: consumetest.Receipts(done)}
}

func TestDispatcherRefillsChainsConcurrently(t *testing.T) {
	eachKeyedTrigger(t, func(t *testing.T, change func(*record.Subscription)) {
		withChains(t, change, func(t *testing.T, b *contendedBacklog) {
			b.Service = processOnDynamoDB(b.Fixture, consumetest.SlowWrites{Store: b.Meta})
			consumetest.WantOffsets(t, "a job that fills the caches", b.ClaimWith(refill(b.held[5:6])), tenants+5)
			b.Advance(time.Second)
			began := time.Now()
			b.WantOps("three acks and claims", "get cursor 1, get head 1, query cursor 3, query due 1, take 3", func() {
				consumetest.WantOffsets(t, "the next jobs", b.ClaimWith(refill(b.held[:3])), tenants, tenants+1, tenants+2)
			})
			if took := time.Since(began); took != 5*time.Millisecond {
				t.Errorf("the claim took %v, want the time of one write", took)
			}
		})
	})
}

func TestDispatcherKeepsTheChainsThatItHasNotLost(t *testing.T) {
	eachKeyedTrigger(t, func(t *testing.T, change func(*record.Subscription)) {
		withChains(t, change, func(t *testing.T, b *contendedBacklog) {
			other := consume.New(b.DepsOn(b.Bare, b.Objects))
			var taken consume.Claimed
			var err error
			b.Service = processOnDynamoDB(b.Fixture, consumetest.RacedStore{Store: b.Meta, Before: sync.OnceFunc(func() {
				taken, err = other.Claim(t.Context(), refill(b.held[1:2]))
			})})
			consumetest.WantOffsets(t, "the dispatcher", b.ClaimWith(refill(b.held[:3])), tenants, tenants+2)
			b.Must(err)
			consumetest.WantOffsets(t, "the other process", consumetest.Messages(t, taken.Deliveries), tenants+1)
			b.WantClaim("afterwards", 1, "")
		})
	})
}

// refusesOnce throttles the first write.
type refusesOnce struct {
	meta.Store
	refused atomic.Bool
}

func (s *refusesOnce) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if !s.refused.Swap(true) {
		return meta.Result{}, &queue.Error{Op: "write", Kind: queue.KindThrottled}
	}
	return s.Store.Apply(ctx, op)
}

func TestDispatcherLeavesARefusedChainDue(t *testing.T) {
	eachKeyedTrigger(t, func(t *testing.T, change func(*record.Subscription)) {
		withChains(t, change, func(t *testing.T, b *contendedBacklog) {
			b.Ack("a", b.held[:3])
			b.Advance(time.Second)
			b.Service = processOnDynamoDB(b.Fixture, &refusesOnce{Store: b.Meta})
			got := b.Claim("a", 3)
			wantCount(t, "beside the refusal", got, 2)
			got = append(got, b.Claim("a", 3)...)
			slices.SortFunc(got, func(a, b consumetest.Received) int { return cmp.Compare(a.Offset, b.Offset) })
			consumetest.WantOffsets(t, "with the next claim", got, tenants, tenants+1, tenants+2)
		})
	})
}

func TestDispatcherLosesNoJobOfAChainAfterAFault(t *testing.T) {
	eachKeyedTrigger(t, func(t *testing.T, change func(*record.Subscription)) {
		consumetest.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			b := newBusyTenants(t, plan, change)
			faulty := b.Service
			deps := b.DepsOn(b.Bare, b.Objects)
			onDynamoDB(&deps)
			b.Service = consume.New(deps)
			for range 3 * tenants {
				b.WantClaim("at the limit", 1, "")
			}
			if n := b.CountLeaves(b.m, b.seg); n != tenants {
				t.Fatalf("the cursor has %d leaves, want a chain for each tenant", n)
			}
			got, _ := faulty.Claim(t.Context(), refill(b.held[:3]))
			b.WantValidCursors(b.m)

			all, running := slices.Clone(b.held), consumetest.Messages(t, got.Deliveries)
			for i, m := range b.held { // an ack that has succeeded is not repeated, so it must have made its chain due
				if i >= len(got.Acked) || got.Acked[i] != nil {
					b.Ack("a", []consumetest.Received{m})
				}
			}
			next := slices.Repeat([]queue.Offset{1}, tenants)
			for round := range 2 * jobsOfTenant {
				running = append(running, b.claimAll(1)...)
				if len(running) == 0 {
					b.Advance(time.Hour) // a claim whose outcome is unknown expires
					continue
				}
				before := slices.Clone(next)
				for _, m := range running {
					next[m.Offset%tenants]++
					if m.Offset/tenants != before[m.Offset%tenants] {
						t.Fatalf("round %d has the jobs %v", round, consumetest.Offsets(running))
					}
				}
				b.Ack("a", running)
				all, running = append(all, running...), nil
			}
			wantEachOffsetOnce(t, all, tenants*jobsOfTenant)
		})
	})
}

func TestStartInAChainIsIndexedOnlyIfItExpiresSooner(t *testing.T) {
	eachKeyedTrigger(t, func(t *testing.T, change func(*record.Subscription)) {
		withChains(t, change, func(t *testing.T, b *contendedBacklog) {
			start := func(m consumetest.Received, visibility time.Duration) error {
				req := consume.StartRequest{Topic: "a", Subscription: "sub", Receipts: []queue.Receipt{m.Receipt()}, Token: "token", Visibility: visibility}
				results, err := b.Service.Start(t.Context(), req)
				b.Must(err)
				return results[0].Err
			}
			if err := start(b.held[0], time.Hour); queue.CodeOf(err) != queue.CodeClaimLost {
				t.Errorf("while the subscription has no record, as after its deletion: got %v, want a lost claim", err)
			}
			b.Advance(cursors.DistributionTime)
			b.Put(b.m.Subscriptions["sub"])
			b.WantOps("a later expiry", "get subscription 1, query cursor 1, take 1", func() { b.Must(start(b.held[0], time.Hour)) })
			b.WantOps("an earlier expiry", "get subscription 1, put due 1, query cursor 1, take 1", func() { b.Must(start(b.held[1], time.Second)) })
			b.Advance(time.Second)
			b.WantClaim("after the earlier expiry", 1, "b0")
			b.Advance(time.Hour)
			if got := consumetest.Offsets(b.claimAll(1)); len(got) != tenants || !slices.Contains(got, 0) {
				t.Errorf("claimed %v after all claims have expired, want the first job of each tenant", got)
			}
		})
	})
}

func TestFIFOClaimMovesABlockedBacklog(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := newBusyTenants(t, nil, orderByKey)
		receive := func() []consumetest.Received {
			return b.ClaimWith(consume.ClaimRequest{Topic: "a", MaxMessages: 10, FIFO: true})
		}
		for range 3 * tenants {
			consumetest.WantOffsets(t, "while all groups are in flight", receive())
			b.Advance(200 * time.Millisecond)
		}
		b.Advance(time.Second)
		b.WantOps("poll", "get cursor 1, get head 1, query due 1", func() { receive() })
		b.Ack("a", b.held[:1])
		consumetest.WantOffsets(t, "the rest of the group", receive(), tenants, 2*tenants, 3*tenants, 4*tenants, 5*tenants)
		b.WantValidCursors(b.m)
	})
}
