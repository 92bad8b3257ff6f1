package engine

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func TestDistributedMessagesAreReady(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		m, oldest := f.Topic("orders"), f.Millis().Add(-distributedAge)
		for _, skew := range []time.Duration{0, -time.Second} {
			f.Restart(func(d *system.Deps) { d.Clock = func() time.Time { return f.Now().Add(skew) } })
			e, err := f.Backlog.Examine(t.Context(), m, f.sub, backlog.StatusReads)
			f.Must(err)
			if st := e.Status; st.Ready != distributedTotal-1 || st.Delayed+st.InFlight != 0 || st.OldestAge != distributedAge+skew {
				t.Errorf("clock skew %s: got the status %+v, want only ready messages of age %s", skew, st, distributedAge)
			}
			if p := e.Progress; p.ClaimableSince != oldest || p.Failing != 0 || p.RetryDueSince != 0 {
				t.Errorf("clock skew %s: got the progress %+v, want no failures, and messages claimable since %s", skew, p, oldest)
			}
			f.wantState(farMessage, backlog.PendingReady)
		}
		f.Restart()
		// With ordering, this leaves only newer messages in the first leaf.
		f.wantChanged(consumetest.ByID(backlog.ActionSkip, f.seg, 1, 2, 3, 4), 4)
		if b, err := f.Backlog.TotalBacklog(t.Context(), m, f.sub); b.Oldest != oldest || b.Settled || err != nil {
			t.Errorf("got the backlog %+v and error %v, want its oldest message at %s", b, err, oldest)
		}
	})
}

func TestDistributedMessagesAreRetained(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		const messageBytes = 3 // at least
		if usage, err := f.Quota.Usage(t.Context(), f.Topic("orders")); usage.Bytes < (distributedTotal-1)*messageBytes || err != nil {
			t.Errorf("got a backlog of %d bytes and error %v, want all unfinished messages to count", usage.Bytes, err)
		}
		f.collect()
		f.Audit()
		f.wantHealthy()
		f.wantDrained("orders", "billing", distributedTotal-1)
		f.collect()
		if n := f.Status("orders").Messages; n != 0 {
			t.Errorf("%d consumed messages are retained", n)
		}
		f.wantEmptyShards()
	})
}

func TestDistributedMessagesAreListed(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		list := func() (offsets []queue.Offset) {
			q := backlog.PendingQuery{Topic: "orders", Subscription: "billing", Limit: 7}
			for more := true; more; more = q.Cursor != "" {
				page, err := f.Backlog.ListPending(t.Context(), q)
				f.Must(err)
				q.Cursor = page.Next
				for _, m := range page.Messages {
					offsets = append(offsets, m.ID.Offset)
				}
			}
			slices.Sort(offsets)
			return offsets
		}
		if got := list(); len(got) > 0 {
			t.Errorf("%d messages are pending before any claim", len(got))
		}
		failed := f.failAndChain()
		if got := list(); !slices.Equal(got, failed) || len(got) < distributedEnd {
			t.Errorf("listed %d messages, want the %d that have failed", len(got), len(failed))
		}
		for _, off := range append(consumetest.Span(1, 30), farMessage) {
			f.wantState(off, backlog.PendingWaiting)
		}
	})
}

func TestDistributedMessagesAreChanged(t *testing.T) {
	eachDistributed(t, func(_ *testing.T, f *distributedFixture) {
		f.wantChanged(consumetest.ByID(backlog.ActionDeadLetter, f.seg, 0, 300, farMessage+1), 2)
		failed := len(f.failAndChain())
		f.wantChanged(consumetest.ByID(backlog.ActionSkip, f.seg, 2, 10, 11, 300, farMessage), 4)
		f.wantState(farMessage, backlog.MessageFinished)
		f.wantChanged(backlog.PendingChange{Action: backlog.ActionRetry, All: true}, failed-4)
		f.wantDrained("orders", "billing", distributedTotal-7)
		f.wantDeadLetters(2)
	})
}

func TestDistributedMessageWithoutReadableKeyIsSkipped(t *testing.T) {
	eachDistributed(t, func(_ *testing.T, f *distributedFixture) {
		for len(f.keys(meta.KindPage)) == 0 {
			f.sendKeys(0, 1)
		}
		f.damage(f.keys(meta.KindPage)[0])
		f.wantChanged(consumetest.ByID(backlog.ActionSkip, f.seg, farMessage), 1)
	})
}

// beforeLeafQuery calls a function before each query of a cursor's partitions.
type beforeLeafQuery struct {
	meta.Store
	call func()
}

func (s beforeLeafQuery) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if strings.HasPrefix(q.PK, "c/") {
		s.call()
	}
	return s.Store.Query(ctx, q)
}

func TestDistributedMessageIsChangedWhileItMovesToItsChain(t *testing.T) {
	for _, action := range []backlog.PendingAction{backlog.ActionSkip, backlog.ActionRetry, backlog.ActionDeadLetter} {
		for step, written := 1, false; !written; step++ { // before each query, and finally before the write
			faketime.Test(t, func(t *testing.T) {
				f := newDistributedFixture(t, topics.SubscriptionConfig{Ordering: record.OrderingKey})
				f.failAll()
				var mu sync.Mutex
				calls := 0
				race := func() {
					mu.Lock()
					defer mu.Unlock()
					calls++
					if calls == step {
						f.moveToChains(farMessage)
					}
				}
				store := consumetest.RacedStore{Store: beforeLeafQuery{f.Meta, race}, Before: func() {
					written = written || calls < step
					race()
				}}
				if n, err := f.change(f.NewProcess(testsys.WithMeta(store)), consumetest.ByID(action, f.seg, farMessage)); n != 1 || err != nil {
					t.Fatalf("%s with a move before call %d: changed %d messages with error %v, want 1", action, step, n, err)
				}
				if action == backlog.ActionRetry {
					f.wantDrained("orders", "billing", 1)
				}
				f.wantState(farMessage, backlog.MessageFinished)
			})
		}
	}
}

func TestDistributedMessagesAreSearched(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		f.failAndChain()
		f.wantChanged(consumetest.ByID(backlog.ActionSkip, f.seg, 10, 300), 2)
		for _, budget := range []int{0, 40} { // the smaller one is not enough to read all leaves
			req, found := logread.UnfinishedRequest{Topic: f.Topic("orders"), Subscription: f.sub, Budget: budget}, 0
			for more := true; more; more = req.Cursor != "" {
				page, err := f.LogRead.VisitUnfinished(t.Context(), req, func(batch.Headers, queue.Millis) bool { found++; return true })
				f.Must(err)
				req.Cursor = page.Next
			}
			if found != distributedTotal-3 {
				t.Errorf("budget %d: found %d messages, want %d", budget, found, distributedTotal-3)
			}
		}
	})
}

func TestDistributedMessagesAreRedriven(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		f.failAndChain()
		f.wantChanged(consumetest.ByID(backlog.ActionSkip, f.seg, 10), 1) // without ordering, this leaves a gap between two leaves
		f.Advance(time.Hour)
		f.Must(f.Redrive.Start(t.Context(), "orders", record.RedriveConfig{Subscription: "billing", To: "dead"}))
		f.Must(f.Redrive.Run(t.Context()))
		f.wantDeadLetters(distributedTotal - 2)
		f.wantDrained("orders", "billing", 0)
	})
}

func TestDistributedMessagesBecomeDeadLetters(t *testing.T) {
	eachDistributed(t, func(_ *testing.T, f *distributedFixture) {
		f.failAndChain()
		for range 4 { // two deliveries for each of a key's two messages
			f.Advance(time.Hour)
			f.failAll()
		}
		f.wantDeadLetters(distributedTotal - 1)
		f.wantEmptyShards()
	})
}

func TestDistributedMessagesAreTruncated(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		f.Must(f.Topics.Truncate(t.Context(), "orders", topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{f.seg.ID: 300}}))
		f.collect()
		f.wantDrained("orders", "billing", distributedTotal-300)
		f.wantEmptyShards()
	})
}

func TestDistributedMessagesSurviveCursorRepair(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		ahead := cursors.EmptyUpdate(f.firstRecord())
		ahead.To = distributedTotal + 5
		ahead.Done = []record.OffsetRange{{Lo: ahead.From, Hi: ahead.To}}
		f.Must(f.Records.Apply(t.Context(), ahead))
		f.repair(ahead.Target())
		f.Restart()
		f.wantDrained("orders", "billing", distributedTotal-1)
	})
}

func TestDistributedMessagesSurviveNewLimits(t *testing.T) {
	for name, patch := range map[string]wire.SubscriptionConfig{
		"rate_limit":            {RateLimit: &wire.RateLimit{Deliveries: 1000}},
		"rate_limit_per_key":    {RateLimitPerKey: &wire.RateLimit{Deliveries: 1}},
		"max_in_flight_per_key": {MaxInFlightPerKey: new(1)},
	} {
		t.Run(name, func(t *testing.T) {
			eachDistributed(t, func(t *testing.T, f *distributedFixture) {
				held := f.probe(farMessage)
				f.Must(f.Topics.UpdateSubscription(t.Context(), "orders", "billing", patch))
				f.Advance(15 * time.Second)
				f.Restart()
				f.wantState(farMessage, backlog.PendingInFlight)
				f.Ack("orders", "billing", consumetest.Receipts(held)...)
				n, err := f.drain("orders", "billing")
				f.Must(err)
				if patch.RateLimitPerKey != nil && n >= distributedEnd {
					t.Errorf("got %d messages at once, want at most one of each key", n)
				}
				f.Advance(time.Minute)
				f.wantDrained("orders", "billing", distributedTotal-2-n)
				f.wantEmptyShards()
			})
		})
	}
}

func TestDistributedMessagesCountAsInFlight(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		f.Must(f.Topics.UpdateSubscription(t.Context(), "orders", "billing", wire.SubscriptionConfig{MaxInFlight: new(1)}))
		held := f.probe(farMessage)
		f.Restart()
		if n, err := f.drain("orders", "billing"); n != 0 || err == nil || !strings.Contains(err.Error(), "max_in_flight") {
			t.Errorf("got %d messages and error %v, want the error of the limit", n, err)
		}
		live, _, err := consume.NewTriggerService(f.Consume, f.Catalog, false).LiveClaims(t.Context(), f.Topic("orders"), f.sub)
		if live[held[0].Claim] != 1 || err != nil {
			t.Errorf("got the live claims %v and error %v, want one message", live, err)
		}
	})
}

func TestDistributedMessagesKeepSealedSegmentUndrained(t *testing.T) {
	eachDistributed(t, func(_ *testing.T, f *distributedFixture) {
		const undistributed = distributedTotal - distributedEnd
		f.wantChanged(consumetest.ByID(backlog.ActionSkip, f.seg, consumetest.Span(distributedEnd, distributedTotal)...), undistributed)
		f.SplitSegment(f.seg)
		f.Restart()
		f.failAll()
		f.Advance(time.Minute)
		f.wantDrained("orders", "billing", 0)
		f.Advance(time.Hour)
		f.wantDrained("orders", "billing", distributedEnd-1)
	})
}

// The SQS API uses CurrentReceipt for the handle of an earlier delivery.
func TestDistributedMessagesHaveCurrentReceipts(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		f.failAndChain()
		for _, off := range []queue.Offset{10, 11, 300, farMessage} {
			f.Restart()
			receipt, ok, err := f.Consume.CurrentReceipt(t.Context(), f.Topic("orders"), f.sub, f.id(off))
			if !ok || err != nil {
				t.Fatalf("message %d has no receipt: %v", off, err)
			}
			f.Must(f.Consume.Expire(t.Context(), "orders", "billing", []queue.Receipt{receipt}))
			consumetest.WantOffsets(t, "after the end of its visibility timeout", f.probe(off), off)
			receipt, _, err = f.Consume.CurrentReceipt(t.Context(), f.Topic("orders"), f.sub, f.id(off))
			f.Must(err)
			f.Ack("orders", "billing", receipt)
			f.wantState(off, backlog.MessageFinished)
		}
	})
}

func TestDistributedMessagesAreProbed(t *testing.T) {
	eachDistributed(t, func(t *testing.T, f *distributedFixture) {
		m := f.Topic("orders")
		candidates, err := consume.NewTriggerService(f.Consume, f.Catalog, false).ProbeCandidates(t.Context(), m, f.sub)
		f.Must(err)
		messages, weight, want := 0, 0, distributedTotal-1
		for _, c := range candidates {
			messages, weight = messages+c.Len(), weight+c.Weight
		}
		if f.sub.OrderedByKey() {
			want = distributedEnd // one for each key
			chain, err := f.Consume.Cursors.ChainAt(t.Context(), cursors.LeafSearch{Map: m, Subscription: f.sub, Segment: f.seg}, 300)
			f.Must(err)
			consumetest.WantOffsets(t, "a probe that excludes the key", f.probe(300, chain.Number()))
			consumetest.WantOffsets(t, "a probe of a key's second message", f.probe(distributedTotal-1))
		}
		if messages != want || weight != distributedTotal-1 {
			t.Errorf("got %d candidates of weight %d, want %d of weight %d", messages, weight, want, distributedTotal-1)
		}
		for _, off := range []queue.Offset{farMessage, 300, 5} {
			got := f.probe(off)
			consumetest.WantOffsets(t, "a probe", got, off)
			f.Ack("orders", "billing", consumetest.Receipts(got)...)
		}
		f.wantDrained("orders", "billing", distributedTotal-4)
	})
}
